"""Checks whether workload policies allow the call, and leaves the rest to the intentions."""

from collections.abc import Iterable, Sequence

from mesh.chains import L7_PROTOCOLS
from mesh.explain.authorization import check_intentions, may_have_token
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, Unknown
from mesh.explain.findings import Findings, Level
from mesh.explain.requests import normalize_path
from mesh.intentions import PLAIN_CALLERS, decide, plain_intention
from mesh.policies import calls
from mesh.policies.authorization import Policy
from mesh.policies.conditions import HOST, HTTP_KEYS, METHOD, PATH
from mesh.policies.decision import INTENTIONS, NO_ALLOWANCE, IntentionResult, evaluate, find_denials
from mesh.policies.rules import compile_policies, named_ports
from mesh.policies.selection import Policies, Workload, default_action, select, workload_of
from mesh.requests import JwtRequirement
from mesh.services.ports import find_port_number
from model.structs.catalog import NodeService, ServiceRef
from model.structs.workload_policy import WorkloadPolicyConfigEntry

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
    """Like `check_intentions` for the `deciding` service, with the policies of some instances of `service`."""
    entries = cluster.policies(service)
    if isinstance(entries, Unknown) or not entries:
        return check_intentions(call, deciding, cluster, findings)
    groups: dict[object, tuple[list[WorkloadPolicyConfigEntry], NodeService, int]] = {}
    for instance in instances or [NodeService(service=service.name, namespace=service.namespace)]:
        selected = select(entries, workload_of(instance) or Workload(service.name, service.namespace))
        proxy = instance.proxy
        number = find_port_number(proxy.local_service_ports, port) or proxy.local_service_port
        groups.setdefault((number if selected else 0, *map(id, selected)), (selected, instance, number))
    chain = cluster.chain(service, CallPath(port=port))
    is_http = isinstance(chain, Unknown) or chain.protocol in L7_PROTOCOLS
    results, needs_envoy = [Findings() for _ in groups], False
    for (selected, instance, number), result in zip(groups.values(), results, strict=True):
        policies = compile_policies(selected, named_ports(instance))
        known = _describe_call(call, _find_caller(call, cluster), selected, cluster)
        intentions = _find_intentions(call, deciding, cluster, is_http)
        is_restricted = _report_policies(policies, known, number, is_http, intentions, service, result)
        needs_envoy |= is_http and any(map(_needs_requests, policies))
        if not is_restricted and not result.has_fault:
            action = default_action(selected)
            default = action == "allow" if action else cluster.default_allow()
            needs_envoy |= check_intentions(call, deciding, cluster, result, default, action == "deny")
    for result in results:
        findings.merge(result, partly=not all(other.has_fault for other in results))
    return needs_envoy


def check_gateway(call: Call, port: int, is_http: bool, cluster: Cluster, findings: Findings) -> bool:
    """Report what policies decide about outside calls to a port of the gateway that is the source; False if denied."""
    entries, rows = cluster.policies(call.source), cluster.instances(InstanceQuery(call.source))
    if isinstance(entries, Unknown) or not entries:
        return True
    gateway = next((row.service for row in rows), None) if not isinstance(rows, Unknown) else None
    selected = select(
        entries, Workload(call.source.name, call.source.namespace, (gateway and gateway.meta) or {}, True)
    )
    known = _describe_call(call, calls.Call(), selected, cluster)
    result, default = Findings(), IntentionResult(default_action(selected) != "deny")
    _report_policies(compile_policies(selected, {}), known, port, is_http, default, call.source, result)
    findings.merge(result)
    return not result.has_fault


def _find_caller(call: Call, cluster: Cluster) -> calls.Call:
    if call.source.name == PLAIN_CALLERS:
        return calls.Call(calls.PLAIN)
    if call.source_peer:
        return calls.Call(call.source, "", peer_domain=call.source_peer)
    rows = cluster.instances(InstanceQuery(call.source))
    instances = [row.service for row in rows if row.service is not None] if not isinstance(rows, Unknown) else []
    accounts = {calls.call_from(call.source, instance).account for instance in instances}
    return calls.Call(call.source, accounts.pop() if len(accounts) == 1 else None)


def _describe_call(call: Call, caller: calls.Call, selected: Policies, cluster: Cluster) -> calls.Call:
    providers = tuple(JwtRequirement(name) for entry in selected for name in entry.jwt_providers or ())
    if (request := call.request) is None:
        return caller._replace(has_token=None if providers else False)
    attributes = {METHOD: request.method, PATH: normalize_path(request.path.partition("?")[0])}
    attributes |= {HOST: request.headers["host"]} if "host" in request.headers else {}
    has_token = None if may_have_token(request, providers, cluster) else False
    return caller._replace(attributes=attributes, headers=request.headers, has_token=has_token)


def _find_intentions(call: Call, service: ServiceRef, cluster: Cluster, is_http: bool) -> IntentionResult:
    """Return what the intentions add to allow policies; where they decide alone, `check_intentions` reports that."""
    intentions = cluster.intentions(service)
    if isinstance(intentions, Unknown):
        return IntentionResult(True)
    if call.source.name == PLAIN_CALLERS:
        intention = plain_intention(intentions, service)
    else:
        intention = decide(intentions, call.source, service, default_allow=False, peer=call.source_peer).by
    return calls.intention_result(intention, True, is_http)._replace(is_allowed=True)


def _needs_requests(policy: Policy) -> bool:
    return any(condition.attribute in HTTP_KEYS for rule in policy.rules for condition in rule.conditions)


def _report_policies(
    policies: Sequence[Policy],
    call: calls.Call,
    port: int,
    is_http: bool,
    intentions: IntentionResult,
    service: ServiceRef,
    findings: Findings,
) -> bool:
    """Report the policies that deny or may deny a call; returns whether allow policies select its port."""
    evaluator = calls.possible_evaluator(call, port, is_http)
    result = evaluate(policies, evaluator)
    allowing = [
        item for item in policies if item.action == "allow" and not item.dry_run and evaluator.covers_port(item)
    ]
    custom = {policy.name for policy in policies if policy.action == "custom"}
    denials = list(find_denials(result, intentions))
    for reason, condition in denials:
        if reason == INTENTIONS:
            findings.fault("intention-overrides", f"An intention or the default for {service} denies the caller")
        elif reason == NO_ALLOWANCE and condition is True:
            text = f"None of the policies that allow calls to {service} matches: {_list_names(allowing)}"
            if not is_http and any(map(_needs_requests, allowing)):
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
    if result.is_restricted is True and not any(reason in (INTENTIONS, NO_ALLOWANCE) for reason, _ in denials):
        granting = [policy for policy in allowing if evaluator.is_matched(policy) is True]
        subject = f"The policy {granting[0].name}" if granting else "An intention that names the caller"
        findings.note("allowed", f"{subject} allows the call")
    return result.is_restricted is True


def _list_names(policies: Iterable[Policy]) -> str:
    names = [policy.name for policy in policies]
    return ", ".join(names[:MAX_NAMES]) + (f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else "")
