"""The filters for the rules that only mark calls: for an authorization service, for an audit, or in a dry run."""

import functools
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2 as network_rbac_pb2

from mesh.envoy.extensions import ext_authz
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import Message, named_config
from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.atoms import NETWORK_RBAC, mark_prefix, match_mark, translate_atom
from mesh.envoy.policies.formulas import named_policies
from mesh.extensions.authorization import ExtAuthz
from mesh.policies.authorization import Authorization, Policy
from mesh.policies.decision import INTENTIONS, NO_ALLOWANCE, Evaluator
from mesh.policies.formulas import assume
from mesh.snapshot.parts import AccessLog
from model.go.weak_decode import decode_ignoring_unknown
from model.namespaces import qualified

_DRY_RUN = "istio_dry_run_{}_"
"""The prefix of statistics and metadata that Istio's dashboards know."""
_INTENTION_DRY_RUN = "intention_dry_run_"
INTENTION_AUDIT = f"lictor.{_INTENTION_DRY_RUN}rbac"
"""The name of the filter for intentions in audit mode."""


def custom_filters(authorization: Authorization, http: bool) -> Iterator[dict[str, Any]]:
    """Yield, for each authorization service, the filter that marks calls for it and the filter that asks it."""
    enforced = [policy for policy in authorization.policies if not policy.dry_run]
    for authorizer in dict.fromkeys(policy.authorizer for policy in enforced if policy.authorizer is not None):
        config = decode_ignoring_unknown(ExtAuthz, json.loads(authorizer.arguments)).config
        if not http and config.grpc_service is None:
            continue  # Without the mark, these connections are refused.
        prefix, policies = mark_prefix(authorizer), (item for item in enforced if item.authorizer == authorizer)
        yield _shadow_filter(authorization, http, prefix, "DENY", policies)
        message = (ext_authz.http_filter if http else ext_authz.network_filter)(config, authorizer.cluster)
        message.MergeFrom(type(message)(filter_enabled_metadata=match_mark(authorizer, http)))
        yield named_config(f"lictor.{prefix}ext_authz", message)


def shadow_filters(authorization: Authorization, http: bool) -> Iterator[dict[str, Any]]:
    """Yield the filters that count and mark the calls that match audit policies, and those in a dry run."""
    groups: dict[tuple[str, str], list[Policy]] = {}
    for policy in authorization.policies:
        if policy.action == "audit":
            groups.setdefault(("audit_", "ALLOW"), []).append(policy)
        elif policy.dry_run:
            action = "ALLOW" if policy.action == "allow" else "DENY"
            groups.setdefault((_DRY_RUN.format(policy.action), action), []).append(policy)
    for (prefix, action), policies in sorted(groups.items()):
        yield _shadow_filter(authorization, http, prefix, action, policies)


def _shadow_filter(
    authorization: Authorization, http: bool, prefix: str, action: str, policies: Iterable[Policy]
) -> dict[str, Any]:
    evaluator = Evaluator(authorization, http, functools.partial(translate_atom, authorization, http))
    matches = ((item.name, assume(evaluator.matches_policy(item), item.action != "allow")) for item in policies)
    rules = {"action": action, "policies": named_policies(matches)}
    return _rbac_filter(http, prefix, rules)


def _rbac_filter(http: bool, prefix: str, rules: object) -> dict[str, Any]:
    fields = {"shadow_rules": rules, "shadow_rules_stat_prefix": prefix}
    config = http_rbac_pb2.RBAC(**fields) if http else network_rbac_pb2.RBAC(stat_prefix="connect_authz", **fields)
    return named_config(f"lictor.{prefix}rbac", config)


def intention_audit_filters(authorization: Authorization | None, http: bool) -> Iterator[dict[str, Any]]:
    """Yield the filter, if any, that marks the calls that intentions in audit mode would deny.

    It follows the access control, so it only sees calls that are allowed. For requests, its rules come with the routes.
    """
    if authorization is not None and authorization.audit_rules is not None:
        rules = None if http else access_rules(authorization.enforce_audited(), http=False)
        yield _rbac_filter(http, _INTENTION_DRY_RUN, rules)


def intention_audit_settings(authorization: Authorization) -> Message:
    """Return that filter's settings for a route table."""
    rules = access_rules(authorization.enforce_audited(), http=True)
    return http_rbac_pb2.RBACPerRoute(rbac={"shadow_rules": rules, "shadow_rules_stat_prefix": _INTENTION_DRY_RUN})


def audit_logs(authorization: Authorization | None, http: bool) -> Iterator[Message]:
    """Yield the access logs, to stderr, of the calls that intentions in audit mode or dry-run policies would deny."""
    if authorization is None:
        return
    namespace = RBAC if http else NETWORK_RBAC
    actions = {policy.action for policy in authorization.policies if policy.dry_run} - {"audit"}
    reasons = {}
    for action in sorted(actions):
        prefix = _DRY_RUN.format(action)
        matched = f"%DYNAMIC_METADATA({namespace}:{prefix}shadow_effective_policy_id)%"
        reasons[prefix] = NO_ALLOWANCE if action == "allow" else matched
    if authorization.audit_rules is not None:
        reasons[_INTENTION_DRY_RUN] = INTENTIONS
    destination = re.sub(r"[^\w./-]", "_", qualified(authorization.service, authorization.namespace), flags=re.ASCII)
    for prefix, reason in reasons.items():
        line = (
            "[%START_TIME%] a call would be denied (audit mode): source=%DOWNSTREAM_PEER_URI_SAN% "
            f"address=%DOWNSTREAM_REMOTE_ADDRESS% destination={destination} reason={reason}"
        )
        is_denied = {
            "filter": namespace,
            "path": [{"key": f"{prefix}shadow_engine_result"}],
            "value": {"string_match": {"exact": "denied"}},
        }
        (log,) = access_logs(AccessLog("stderr", text_format=line))
        log.filter.MergeFrom(
            type(log.filter)(metadata_filter={"matcher": is_denied, "match_if_key_not_found": {"value": False}})
        )
        yield log
