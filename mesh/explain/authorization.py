"""Checks whether intentions allow the call, and reports the deciding one."""

from collections.abc import Sequence

from mesh.chains import L7_PROTOCOLS
from mesh.computed_headers import Claim, parse_header
from mesh.explain.facts import Call, CallPath, Cluster, Unknown, format_pair
from mesh.explain.findings import Findings, Level
from mesh.explain.requests import ALL_REQUESTS, Request, describe_match, has_token, permission_matches
from mesh.intentions import PLAIN_CALLERS, WILDCARD, decide, destination_side, plain_intention, source_side
from mesh.policies.authorization import Permission, Rule
from mesh.policies.rules import rules_of
from mesh.requests import JwtRequirement
from mesh.snapshot.draft import request_normalization
from model.kinds import EntryKind
from model.namespaces import stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import MeshConfigEntry
from model.structs.intentions import Intention
from model.structs.jwt import JWTProviderConfigEntry


def check_intentions(
    call: Call,
    service: ServiceRef,
    cluster: Cluster,
    findings: Findings,
    default: bool | None = None,
    denies_plain: bool = False,
) -> bool:
    """Report the decision of a service's intentions; returns whether it depends on request permissions.

    `default` replaces the cluster's; it applies to callers without TLS only if it `denies_plain`.
    """
    intentions = cluster.intentions(service)
    if isinstance(intentions, Unknown):
        if intentions.why != "unasked":
            text = f"The intentions for {service} are not visible: {intentions.reason}"
            findings.hidden("not-visible", text)
        return False
    is_plain = call.source.name == PLAIN_CALLERS
    intention = (
        plain_intention(intentions, service)
        if is_plain
        else decide(intentions, call.source, service, default_allow=False, peer=call.source_peer).by
    )
    names = {**call._replace(destination=service).placeholders(), "PEER": call.source_peer}
    if intention is None and is_plain and not denies_plain:
        findings.note("allowed", f"No intention covers calls without TLS to {service}, so they are allowed")
        return False
    if intention is None:
        reason = f"No intention covers calls from {call.source} to {service}"
        undecided = None if call.source_peer else (call.source, service)
        allowed = cluster.default_allow(undecided) if default is None else default
        kind = "peer-source-denied" if call.source_peer else "default-denies"
        _check_default(reason, kind, allowed, findings, **names)
        if allowed is not False:
            _report_narrow_denial(call, service, intentions, findings)
        return False
    (rule,) = rules_of([intention])
    words = f"The intention {_describe_intention(intention)}"
    if rule.permissions:
        _check_permissions(
            call, service, rule, words, cluster, cluster.default_allow() if default is None else default, findings
        )
    elif rule.action != "allow":
        kind = "peer-source-denied" if call.source_peer else "intention-denies"
        findings.fault(kind, f"{words} denies the call", **names)
    elif check_tokens(call, rule.jwt, words, cluster, findings):
        findings.note("allowed", f"{words} allows the call")
    return bool(rule.permissions)


def _describe_intention(intention: Intention) -> str:
    return " → ".join(format_pair(source_side(intention), destination_side(intention)))


def _report_narrow_denial(call: Call, service: ServiceRef, intentions: Sequence[Intention], findings: Findings) -> None:
    """Report a denial that was written for `*`, and so covers only `default` or the destination's namespace."""
    for intention in intentions:
        is_wildcard = (intention.source_name, intention.source_peer) == (WILDCARD, call.source_peer)
        if is_wildcard and intention.action == "deny" and stored(intention.source_ns) in ("", service.namespace):
            namespace, destination = intention.source_ns, f"{intention.destination_ns}/{intention.destination_name}"
            text = (
                f"The intention {namespace}/* → {destination} denies only callers in the namespace {namespace}, "
                f"so it does not cover {call.source}"
            )
            findings.add(Level.WARNING, "denial-too-narrow", text, DST=destination)
            return


def _check_permissions(
    call: Call, service: ServiceRef, rule: Rule, words: str, cluster: Cluster, default: bool | None, findings: Findings
) -> None:
    """Check the permissions for requests, by the protocol of the called service, as its proxy applies them."""
    chain = cluster.chain(service, CallPath())
    if not isinstance(chain, Unknown) and chain.protocol not in L7_PROTOCOLS:
        text = f"{words} depends on requests, but {service} speaks {chain.protocol}, so it denies all connections"
        findings.fault("permissions-need-http", text)
    elif call.request is None:
        _check_all_requests(rule, words, default, findings)
    elif check_tokens(call, rule.jwt, words, cluster, findings):
        _check_request(call, rule, words, cluster, default, findings)


def _check_default(reason: str, fault_kind: str, allowed: bool | None, findings: Findings, **names: str) -> None:
    if allowed is None:
        findings.hidden("default-unknown", f"{reason}, and the default policy is not visible")
    elif allowed:
        findings.note("allowed", f"{reason}; the default policy allows them")
    else:
        findings.fault(fault_kind, f"{reason}, and the default policy denies them", **names)


def _check_request(
    call: Call, rule: Rule, words: str, cluster: Cluster, default: bool | None, findings: Findings
) -> None:
    """Report the first permission that matches the request. One with a JWT only matches requests with a token."""
    request = call.request
    assert request is not None
    description = f"{request.method} {request.path}"
    mesh = cluster.entry(EntryKind.MESH, "mesh")
    config = request_normalization(mesh) if isinstance(mesh, MeshConfigEntry) else None
    normalizes = config is None or not config.insecure_disable_path_normalization
    matching = [permission for permission in rule.permissions if permission_matches(permission, request, normalizes)]
    computed = {permission: _meets_computed(permission, request, cluster) for permission in matching}
    matching = [permission for permission in matching if computed[permission] is not False]
    applicable = [
        permission for permission in matching if not permission.jwt or may_have_token(request, permission.jwt, cluster)
    ]
    while applicable and computed[applicable[0]] is None and applicable[0].action == "deny":
        text = f"{words} denies {_describe_permission(applicable.pop(0))}, which only the proxy can check"
        findings.add(Level.PARTIAL, "permissions-decide", text)
    decisive = applicable[0] if applicable else None
    allowed = decisive.action == "allow" if decisive is not None else default
    earlier = matching[: matching.index(decisive)] if decisive is not None else matching
    with_token = next((permission for permission in earlier if permission.action == "allow"), None)
    if allowed is False and with_token is not None:
        check_tokens(call, with_token.jwt, f"{words} for {_describe_permission(with_token)}", cluster, findings)
    elif decisive is None:
        reason = f"No permission of the{words[3:]} matches {description}"
        _check_default(reason, "no-permission-matches", allowed, findings)
    elif not allowed:
        findings.fault(
            "permission-denies", f"{words} denies {description}: its permission for {_describe_permission(decisive)}"
        )
    elif check_tokens(call, decisive.jwt, f"{words} for {_describe_permission(decisive)}", cluster, findings):
        findings.note("allowed", f"{words} allows {description}: its permission for {_describe_permission(decisive)}")


def _meets_computed(permission: Permission, request: Request, cluster: Cluster) -> bool | None:
    """Return whether a request meets the conditions on claims and ports; None if only the proxy can determine that."""
    result: bool | None = True
    for condition, holds in filter(None, map(parse_header, permission.match.headers)):
        if not isinstance(condition, Claim) or may_have_token(request, (JwtRequirement(condition.provider),), cluster):
            result = None
        elif holds and not permission.jwt:  # A missing token that is required gets a finding of its own.
            return False
    return result


def _check_all_requests(rule: Rule, words: str, default: bool | None, findings: Findings) -> None:
    """Report whether all requests have the same outcome, and the permissions if not."""
    outcomes = {permission.action for permission in rule.permissions}
    if not any(_describe_permission(permission) == ALL_REQUESTS for permission in rule.permissions):
        outcomes.add("allow" if default else "deny")
    listed = "; ".join(f"{permission.action} {_describe_permission(permission)}" for permission in rule.permissions)
    if outcomes == {"allow"}:
        findings.note("allowed", f"{words} allows all requests")
    elif outcomes == {"deny"}:
        findings.fault("permission-denies", f"{words} denies all requests: {listed}")
    else:
        findings.add(Level.PARTIAL, "permissions-decide", f"{words} depends on the request: {listed}")


def _describe_permission(permission: Permission) -> str:
    return describe_match(permission.match)


def may_have_token(request: Request, requirements: tuple[JwtRequirement, ...], cluster: Cluster) -> bool:
    """Return whether a request may have a token from one of the providers; only the proxy verifies it."""
    providers = [cluster.entry(EntryKind.JWT_PROVIDER, item.provider) for item in requirements]
    configured = [item for item in providers if isinstance(item, JWTProviderConfigEntry)]
    return any(has_token(request, item.locations or ()) for item in configured) or any(
        isinstance(item, Unknown) and has_token(request, ()) for item in providers
    )


def check_tokens(
    call: Call, requirements: tuple[JwtRequirement, ...], words: str, cluster: Cluster, findings: Findings
) -> bool:
    """Return whether a call passes the JWT requirements; any one of them is enough."""
    if not requirements:
        return True
    names = sorted({requirement.provider for requirement in requirements})
    listed = " or ".join(names)
    if all(cluster.entry(EntryKind.JWT_PROVIDER, name) is None for name in names):
        findings.fault("jwt-provider-missing", f"{words} requires a token from {listed}, which is not configured")
        return False
    if call.request is not None and not may_have_token(call.request, requirements, cluster):
        findings.fault("token-required", f"{words} requires a token from {listed}, and the request has none")
        return False
    findings.note("token-judged-by-proxy", f"{words} requires a token from {listed}, which the proxy verifies")
    return True
