"""Finds the rules that the called proxies have for the call, and reports the workload policies that decide."""

from collections.abc import Iterable, Sequence

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.explain.authorization import Access, may_have_token, report_intentions
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, Unknown
from mesh.explain.findings import Findings, Level
from mesh.explain.requests import normalize_path
from mesh.intentions import PLAIN_CALLERS, find_intention, plain_intention
from mesh.policies.authorization import Authorization, Policy
from mesh.policies.calls import CallFacts, call_from
from mesh.policies.conditions import HOST, HTTP_KEYS, METHOD, PATH
from mesh.policies.decision import INTENTIONS, NO_ALLOWANCE
from mesh.policies.rules import (
    for_plain_callers,
    instance_authorization,
    intention_authorization,
    with_loose_claims,
    with_policies,
)
from mesh.policies.selection import Policies, Workload, select, workload_of
from mesh.requests import JwtRequirement
from mesh.services.native import is_grpc_program
from mesh.services.ports import find_port_number
from model.feature_gates import STRICT_INTENTIONS
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import Intention, is_lockout

MAX_NAMES = 5
"""The most policies that a finding lists."""


def check_access(
    call: Call,
    service: ServiceRef,
    deciding: ServiceRef,
    instances: Sequence[NodeService],
    port: str,
    cluster: Cluster,
    findings: Findings,
) -> bool:
    """Report what decides at some instances of `service`, where the intentions of the `deciding` service apply.

    Returns whether that depends on requests, which only Envoy can read.
    """
    entries, intentions = cluster.policies(service), cluster.intentions(deciding)
    entries = () if isinstance(entries, Unknown) else entries
    intention, default = _find_intention(call, deciding, intentions, entries, cluster)
    base = intention_authorization(deciding, intention, bool(default))
    if _has_tokens(base) and cluster.has_gate(STRICT_INTENTIONS) is False:
        base = msgspec.structs.replace(base, rules=with_loose_claims(base.rules))
    caller = _find_caller(call, cluster) if entries else CallFacts(call.source, peer=call.source_peer)
    cases = _list_cases(base, service, instances, port, entries, cluster)
    results, needs_envoy = [Findings() for _ in cases], False
    for (rules, is_http), result in zip(cases, results, strict=True):
        rules = for_plain_callers(rules) if call.source.name == PLAIN_CALLERS else rules
        access = Access(call, cluster, rules, is_http, _describe_call(call, caller, rules, cluster))
        needs_envoy |= is_http and (rules.has_condition(*HTTP_KEYS) or bool(rules.policy_providers))
        if intention is not None and is_lockout(intention):
            text = f"A deletion has written the intention that denies {call.source} => {deciding}"
            result.fault("locked-out", text, **call._replace(destination=deciding).placeholders())
            continue
        if _report_policies(access, service, result) or result.has_fault:
            continue
        if not isinstance(intentions, Unknown):
            report_intentions(access, deciding, intentions, default is not None or bool(rules.default_action), result)
            needs_envoy |= any(rule.permissions or (rule.jwt and is_http) for rule in rules.rules)
        elif intentions.why != "unasked":
            result.hidden("not-visible", f"The intentions for {deciding} are not visible: {intentions.reason}")
    for result in results:
        findings.merge(result, partly=not all(other.has_fault for other in results))
    return needs_envoy


def _has_tokens(authorization: Authorization) -> bool:
    return any(rule.jwt or any(item.jwt for item in rule.permissions) for rule in authorization.rules)


def check_gateway(call: Call, port: int, is_http: bool, cluster: Cluster, findings: Findings) -> bool:
    """Report what policies decide about outside calls to a port of the gateway that is the source; False if denied."""
    entries, rows = cluster.policies(call.source), cluster.instances(InstanceQuery(call.source))
    if isinstance(entries, Unknown) or not entries:
        return True
    gateway = next((row.service for row in rows), None) if not isinstance(rows, Unknown) else None
    workload = Workload(call.source.name, call.source.namespace, (gateway and gateway.meta) or {}, True)
    rules = with_policies(Authorization(workload.name, "", port=port), select(entries, workload), {})
    access = Access(call, cluster, rules, is_http, _describe_call(call, CallFacts(), rules, cluster))
    result = Findings()
    _report_policies(access, call.source, result, has_intentions=False)
    findings.merge(result)
    return not result.has_fault


def _list_cases(
    base: Authorization,
    service: ServiceRef,
    instances: Sequence[NodeService],
    port: str,
    entries: Policies,
    cluster: Cluster,
) -> list[tuple[Authorization, bool]]:
    """Return the different rules that some instances have at a named port, and whether they read requests there."""
    chain, cases = cluster.chain(service, CallPath(port=port)), {}
    for instance in instances or [NodeService(service=service.name, namespace=service.namespace)]:
        selected = select(entries, workload_of(instance) or Workload(service.name, service.namespace))
        number = find_port_number(instance.proxy.local_service_ports, port) or instance.proxy.local_service_port
        own_protocol = "" if port else str((instance.proxy.config or {}).get("protocol") or "").lower()
        is_http = isinstance(chain, Unknown) or (own_protocol or chain.protocol) in L7_PROTOCOLS
        if is_grpc_program(instance):
            number, is_http = find_port_number(instance.ports, port) or instance.port, True
        if (key := (number if selected else 0, is_http, *map(id, selected))) not in cases:
            cases[key] = instance_authorization(base, instance, number, selected), is_http
    return list(cases.values())


def _find_intention(
    call: Call, service: ServiceRef, intentions: Sequence[Intention] | Unknown, entries: Policies, cluster: Cluster
) -> tuple[Intention | None, bool | None]:
    """Return the first intention for the caller, and the cluster's default if it is visible."""
    if isinstance(intentions, Unknown):
        return None, None
    if call.source.name == PLAIN_CALLERS:
        return plain_intention(intentions, service), cluster.default_allow()
    intention = find_intention(intentions, call.source, service, call.source_peer)
    is_undecided = not (intention or call.source_peer or any(entry.authorization for entry in entries))
    return intention, cluster.default_allow((call.source, service) if is_undecided else None)


def _find_caller(call: Call, cluster: Cluster) -> CallFacts:
    if call.source_peer or call.source.name == PLAIN_CALLERS:
        return CallFacts(call.source, "", call.source_peer)
    rows = cluster.instances(InstanceQuery(call.source))
    instances = [row.service for row in rows if row.service is not None] if not isinstance(rows, Unknown) else []
    accounts = {call_from(call.source, instance).account for instance in instances}
    return CallFacts(call.source, accounts.pop() if len(accounts) == 1 else None)


def _describe_call(call: Call, caller: CallFacts, rules: Authorization, cluster: Cluster) -> CallFacts:
    if (request := call.request) is None:
        return caller
    attributes = {METHOD: request.method, PATH: normalize_path(request.path.partition("?")[0])}
    attributes |= {HOST: request.headers["host"]} if "host" in request.headers else {}
    has_token = None if may_have_token(request, tuple(map(JwtRequirement, rules.policy_providers)), cluster) else False
    return caller._replace(attributes=attributes, headers=request.headers, has_token=has_token)


def _needs_requests(policy: Policy) -> bool:
    return any(condition.attribute in HTTP_KEYS for rule in policy.rules for condition in rule.conditions)


def _report_policies(access: Access, service: ServiceRef, findings: Findings, has_intentions: bool = True) -> bool:
    """Report the policies that deny or may deny a call; returns whether allow policies select its port."""
    decision = access.decide()
    allowing, is_restricted = [policy for policy, _ in decision.grants], decision.is_restricted is True
    custom = {policy.name for policy in access.authorization.policies if policy.action == "custom"}
    for reason, condition in decision.denials:
        if reason == INTENTIONS:
            if is_restricted or not has_intentions:
                findings.fault("intention-overrides", f"An intention or the default for {service} denies the caller")
        elif reason == NO_ALLOWANCE and condition is True:
            text = f"None of the policies that allow calls to {service} matches: {_list_names(allowing)}"
            if not access.is_http and any(map(_needs_requests, allowing)):
                text += ". The port carries TCP, where rules about requests allow nothing"
            findings.fault("no-policy-allows", text)
        elif reason == NO_ALLOWANCE:
            text = f"Only some calls match the policies that allow calls to {service}: {_list_names(allowing)}"
            findings.add(Level.PARTIAL, "policies-decide", text)
        elif reason in custom:
            findings.hidden("extension-decides", f"The policy {reason} asks an authorization service about the call")
        elif condition is True:
            findings.fault("policy-denies", f"The policy {reason} denies the call")
        else:
            findings.add(Level.PARTIAL, "policies-decide", f"The policy {reason} denies some calls")
    if decision.is_allowed is None and access.known.depends_on_account(access.authorization, access.is_http):
        text = f"That depends on the service account of {access.call.source}, which differs by instance or is not known"
        findings.note("account-unknown", text)
    if is_restricted and not any(reason in (INTENTIONS, NO_ALLOWANCE) for reason, _ in decision.denials):
        granting = [policy for policy, is_match in decision.grants if is_match is True]
        subject = f"The policy {granting[0].name}" if granting else "An intention that names the caller"
        findings.note("allowed", f"{subject} allows the call")
    return is_restricted


def _list_names(policies: Iterable[Policy]) -> str:
    names = [policy.name for policy in policies]
    return ", ".join(names[:MAX_NAMES]) + (f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else "")
