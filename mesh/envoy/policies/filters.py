"""The filters for the policies that only mark calls: for an authorization service, for an audit, or in a dry run."""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2 as network_rbac_pb2

from mesh.envoy.extensions import ext_authz
from mesh.envoy.messages import named_config
from mesh.envoy.policies.access import mark_prefix, match_mark, policy_evaluator
from mesh.envoy.policies.formulas import named_policies
from mesh.extensions.authorization import ExtAuthz
from mesh.snapshot.requests import Authorization, Policy
from model.go.weak_decode import decode_ignoring_unknown

_DRY_RUN = "istio_dry_run_{}_"
"""The prefix of statistics and metadata that Istio's dashboards know."""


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
    evaluator = policy_evaluator(authorization, http)
    rules = {"action": action, "policies": named_policies((item.name, evaluator.is_matched(item)) for item in policies)}
    fields = {"shadow_rules": rules, "shadow_rules_stat_prefix": prefix}
    config = http_rbac_pb2.RBAC(**fields) if http else network_rbac_pb2.RBAC(stat_prefix="connect_authz", **fields)
    return named_config(f"lictor.{prefix}rbac", config)
