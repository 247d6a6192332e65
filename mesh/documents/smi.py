"""Translates the Service Mesh Interface: TrafficSplit, TrafficTarget, and the HTTPRouteGroup that both refer to."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from mesh.chains import L7_PROTOCOLS
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft, Translator, emit_policies
from mesh.documents.istio.traffic.hosts import Host, describe_host, port_protocol
from mesh.documents.names import SelectedWorkloads
from mesh.documents.policies.callers import extend_rule
from mesh.documents.policies.scope import PolicyTargets, ResolvedPolicies, select_services, spell_services
from mesh.documents.routing import Backend, Route, compose_entries
from mesh.documents.stages import Fallback, Stages
from mesh.entries.traffic import regex_problem
from mesh.intentions import WILDCARD
from mesh.policies import conditions as keys
from mesh.services.labels import ACCOUNT
from model.structs.routing import ServiceRouteHTTPMatch, ServiceRouteHTTPMatchHeader
from model.structs.workload_policy import (
    PolicyAlternative,
    PolicyAuthorization,
    PolicyCondition,
    PolicyRule,
    WorkloadPolicyConfigEntry,
    WorkloadSelector,
)

SPLIT, ACCESS, SPECS = "split.smi-spec.io", "access.smi-spec.io", "specs.smi-spec.io"
_UNTIL_WRITTEN = "as before lictor 0.9, until you change the document or create it again"
_ANY = ("*", ".*", "/*", "/.*")


def _read_spec(document: Document) -> Fields:
    """Return the fields of a document: in `spec`, or at the top level, as in early versions."""
    return document.fields.object("spec") or document.fields


def _translate_route_group(document: Document, draft: Draft) -> None:
    """Store named conditions, which have an effect where other documents refer to them."""
    group: dict[str, ServiceRouteHTTPMatch] = {}
    for item in _read_spec(document).objects("matches"):
        methods = item.strings("methods")
        group[item.string("name")] = ServiceRouteHTTPMatch(
            path_regex=_read_path(item),
            methods=None if "*" in methods else methods or None,
            header=list(_read_headers(item)) or None,
        )
    draft.request_groups[document.reference.namespace, document.reference.name] = group
    draft.unknown_fields[document.reference[1:]] = next(document.fields.unread_paths(), "")


def _read_path(match: Fields) -> str:
    """Return an expression for whole paths. SMI anchors its own only at the start."""
    path = match.string("pathRegex")
    if path in ("", *_ANY):
        return ""
    if "|" not in path and path.endswith(("$", ".*")) and not path.endswith(("\\$", "\\.*")):
        return path
    if match.document.is_earlier:
        match.document.note(match.path_of("pathRegex"), f"must match whole paths, {_UNTIL_WRITTEN}")
        return path
    # In brackets, a broken expression could become a valid one that means something else.
    return path if regex_problem(path) else f"(?:{path}).*"


def _read_headers(fields: Fields) -> Iterator[ServiceRouteHTTPMatchHeader]:
    """Yield conditions on headers by name, from an object or a list of objects."""
    is_list = isinstance(fields.peek("headers"), list)
    for headers in fields.objects("headers") if is_list else filter(None, [fields.object("headers")]):
        for name in headers.names():
            yield ServiceRouteHTTPMatchHeader(name=name.lower(), regex=headers.required(name))


def _translate_tcp_route(document: Document, draft: Draft) -> None:
    """Store the ports, which have an effect where a TrafficTarget refers to them."""
    spec, ports = _read_spec(document), dict[str, list[Any]]()
    value = spec.peek("matches")  # Values of other types stay unread.
    if isinstance(value, dict):
        matches = list(filter(None, [spec.object("matches")]))
    else:
        is_list = isinstance(value, list) and all(isinstance(item, dict) for item in value)
        matches = spec.objects("matches") if is_list else []
    for item in matches:
        listed = ports.setdefault(str(item.raw("name") or ""), [])
        if isinstance(item.peek("ports"), list):
            listed += item.raw("ports")
    draft.tcp_routes[document.reference[2:]] = ports
    draft.unknown_fields[document.reference[1:]] = next(document.fields.unread_paths(), "")


class RouteReference(NamedTuple):
    """A reference to the matches of an HTTPRouteGroup or a TCPRoute: to those that it names, or else to all."""

    field: str
    kind: str
    name: str
    matches: Sequence[str]


def _read_reference(fields: Fields, *other_kinds: str) -> RouteReference:
    fields.ignore("apiGroup")
    if (kind := fields.string("kind", "HTTPRouteGroup")) not in ("HTTPRouteGroup", *other_kinds):
        raise fields.refuse("kind", f"must be {' or '.join(('HTTPRouteGroup', *other_kinds))}")
    name = fields.required("name") if kind == "HTTPRouteGroup" else str(fields.raw("name") or "")
    return RouteReference(fields.path, kind, name, fields.strings("matches"))


def _resolve_matches(document: Document, draft: Draft, reference: RouteReference) -> list[ServiceRouteHTTPMatch]:
    """Return the conditions of a reference to a group. Raises DocumentRefused."""
    field, _, name, match_names = reference
    group = draft.request_groups.get((document.reference.namespace, name))
    if group is None:
        raise document.refuse(f"{field}.name", f"is {name!r}, and there is no such HTTPRouteGroup")
    if missing := [match_name for match_name in match_names if match_name not in group]:
        reason = f"names {missing[0]!r}, which the HTTPRouteGroup {name} does not have"
        raise document.refuse(f"{field}.matches", reason)
    if not group:  # No condition at all would mean every request.
        raise document.refuse(f"{field}.name", f"is {name!r}, and this HTTPRouteGroup has no matches")
    return [group[match_name] for match_name in match_names or group]


def _translate_traffic_split(document: Document, draft: Draft) -> None:
    spec = _read_spec(document)
    root = _read_service(spec, draft)
    service, backends = root.service, []
    for item in spec.objects("backends"):
        backend = _read_service(item, draft)
        backends.append(Backend(backend.service, weight=_read_weight(item)))
        if backend.ports and (lacking := sorted(root.ports.keys() - backend.ports.keys())):
            reason = f"lacks the port {lacking[0]} of {root.name}, but still gets its share of the calls to that port"
            document.note(item.path_of("service"), reason)
    if not sum(item.weight for item in backends):
        raise spec.refuse("backends", "must have a weight above 0")
    matches = [
        match for item in spec.objects("matches") for match in _resolve_matches(document, draft, _read_reference(item))
    ]
    routes = [Route(tuple(matches), tuple(backends))]
    if matches:
        routes.append(Route((), (Backend(service),)))
    draft.require_protocol(document, [service, *(item.service for item in backends)])
    draft.add(document, *compose_entries(service, routes, draft.protocol(service)))
    for number, port in root.ports.items():
        if port.name and (matches or port_protocol(draft, root, number) != "http"):
            why = "matches apply to the default port" if matches else "it does not declare HTTP"
            document.note("spec.service", f"is not split at the port {number}: {why}")


def _read_service(fields: Fields, draft: Draft) -> Host:
    """Read a service of a split. Its ports that declare TCP keep it, where they would inherit the split's HTTP."""
    document, name = fields.document, fields.required("service")
    host = describe_host(document, draft, name, draft.resolve_host(document, fields.path_of("service"), name))
    if host.key is not None and not draft.documented_protocol(host.service):
        for number, port in host.ports.items():
            is_tcp = draft.names.is_tcp_port(*host.key, number) and port_protocol(draft, host, number) == "tcp"
            if port.name and is_tcp:
                draft.require_protocol(document, [host.service], "tcp", port.name)
    return host


def _read_weight(fields: Fields) -> float:
    """Read a number, or a quantity such as 500m."""
    if not isinstance(fields.peek("weight"), str):
        return fields.number("weight") or 0
    text = fields.string("weight")
    digits = text.removesuffix("m")
    if not digits.isdecimal() or len(digits) > 9:
        raise fields.refuse("weight", "must be a number")
    return int(digits) / (1000 if text.endswith("m") else 1)


class TrafficTarget(NamedTuple):
    """A parsed TrafficTarget; accounts are a namespace and a name. `ports` is None for all."""

    destination: tuple[str, str]
    sources: Sequence[tuple[str, str]] = ()
    rules: Sequence[RouteReference] = ()
    ports: set[int] | None = None


class Grant(NamedTuple):
    """What a TrafficTarget allows: its `accounts` may make `requests`, or any calls, at `ports`, or at all."""

    accounts: Sequence[tuple[str, str]]
    requests: Sequence[ServiceRouteHTTPMatch]
    ports: set[int] | None


def _parse_traffic_target(document: Document, fallback: Fallback[TrafficTarget]) -> TrafficTarget:
    spec = _read_spec(document)
    destination = spec.object("destination")
    if destination is None:
        raise spec.refuse("destination", "is required")
    account = _read_account(document, destination)
    fallback.set(TrafficTarget(account), "it allows nothing")
    sources = [_read_account(document, item) for item in spec.objects("sources")]
    kinds = ("TCPRoute",) if document.is_earlier else ("TCPRoute", "UDPRoute")
    rules = [_read_reference(item, *kinds) for item in spec.objects("rules") or spec.objects("specs")]
    for rule in (rule for rule in rules if rule.kind == "UDPRoute"):
        document.note(rule.field, "has no effect: proxies do not see UDP, so all of it passes")
    if rules and not (rules := [rule for rule in rules if rule.kind != "UDPRoute"]):
        sources = []  # Without rules, the sources could make any call.
    port = destination.raw("port")
    ports = None if port is None else _read_ports(document, destination.path_of("port"), [port])
    document.reject_unknown()
    return TrafficTarget(account, sources, rules, ports)


def _resolve_traffic_target(document: Document, draft: Draft, target: TrafficTarget) -> ResolvedPolicies:
    """Resolve the rules for some callers; everything else is denied."""
    services = _find_services(document, *target.destination)
    scope = _select_account(document, *target.destination, () if document.is_earlier else services)
    grant = resolve_grant(document, draft, target)
    for service in services if document.is_earlier and grant.requests else ():
        if draft.declared_protocol(service) not in L7_PROTOCOLS:
            document.note("spec.rules", f"allow no request to {service}, which declares no HTTP, {_UNTIL_WRITTEN}")
    rules = list(_compose_rules(document, draft, grant))
    return ResolvedPolicies([(scope, WorkloadPolicyConfigEntry(PolicyAuthorization("allow", rules=rules or None)))])


def _find_services(document: Document, namespace: str, account: str) -> Sequence[str]:
    """Return the services of the Pods with an account; none outside Kubernetes."""
    if not document.names.is_applied():
        return ()
    return (document.names.selection(namespace, {ACCOUNT: account}, False) or SelectedWorkloads(())).services


def _select_account(document: Document, namespace: str, name: str, services: Sequence[str]) -> PolicyTargets:
    """Return the scope of the Pods with an account, which have these `services`. Raises DocumentRefused."""
    names = document.names
    service = names.account(namespace, name)  # It may run on hosts.
    if not names.is_applied():
        return select_services([service])
    if namespace != document.reference.namespace and not names.owns(document.reference.namespace, WILDCARD):
        raise document.refuse("spec.destination.namespace", "must be the TrafficTarget's own")
    hosts = spell_services(dict.fromkeys((*services, service)))
    selector = WorkloadSelector(hosts=hosts, kubernetes_namespace=namespace, labels={ACCOUNT: name})
    return PolicyTargets([(names.namespace(namespace), selector)], services)


def _compose_rules(document: Document, draft: Draft, target: Grant) -> Iterator[PolicyRule]:
    """Yield the rule of a workload policy, unless the target allows nothing."""
    if not target.accounts or target.ports == set():
        return
    conditions = [PolicyCondition(keys.ACCOUNT, values=["/".join(account) for account in target.accounts])]
    if target.ports is not None:
        conditions.append(PolicyCondition(keys.PORT, values=[str(port) for port in sorted(target.ports)]))
    operations = [PolicyAlternative(list(_to_conditions(match))) for match in target.requests]
    if rule := extend_rule(document, draft, "spec.sources", PolicyRule(conditions, operations or None), True):
        yield rule


def _to_conditions(match: ServiceRouteHTTPMatch) -> Iterator[PolicyCondition]:
    yield PolicyCondition(keys.METHOD, values=match.methods or [WILDCARD])
    if match.path_regex:
        yield PolicyCondition(keys.PATH_REGEX, values=[match.path_regex])
    for header in match.header or ():
        yield PolicyCondition(f"{keys.HEADER_REGEX}[{header.name}]", values=[header.regex])


def resolve_grant(document: Document, draft: Draft, target: TrafficTarget) -> Grant:
    """Return what a target allows, given the routes that it refers to. Raises DocumentRefused."""
    namespace, requests, port_sets = document.reference.namespace, [], []
    for account in target.sources:
        document.names.account(*account)  # Servers of earlier releases need it.
    for rule in target.rules:
        field, subject = f"{rule.field}.name", f"is {rule.name!r}"
        if unknown := draft.unknown_fields.get((rule.kind, namespace, rule.name)):
            document.reject(field, f"{subject}, and {unknown} of this {rule.kind} is not understood")
        if rule.kind != "TCPRoute":
            requests += _resolve_matches(document, draft, rule)
            continue
        if (namespace, rule.name) not in draft.tcp_routes:
            document.reject(field, f"{subject}, and there is no such TCPRoute")
        port_sets.append(_resolve_ports(document, rule, draft.tcp_routes.get((namespace, rule.name), {})))
    ports = {port for item in port_sets for port in item or ()} if port_sets and all(port_sets) else None
    own = target.ports
    return Grant(target.sources, requests, ports if own is None else own if ports is None else own & ports)


def _resolve_ports(document: Document, rule: RouteReference, route: dict[str, list[Any]]) -> set[int] | None:
    """Return the ports of a reference to a TCPRoute."""
    if any(route) and (missing := [name for name in rule.matches if name not in route]):
        document.reject(f"{rule.field}.matches", f"names {missing[0]!r}, which the TCPRoute lacks")
    chosen = [name for name in rule.matches if name in route] or route
    return _read_ports(document, f"{rule.field}.name", [port for name in chosen for port in route[name]])


def _read_ports(document: Document, field: str, values: Sequence[Any]) -> set[int] | None:
    """Return the numbers of the ports that a field stands for; None for all ports."""
    if not all(re.fullmatch("[0-9]{1,5}", str(value)) for value in values):
        document.reject(field, "has a port that is not a number")
        return None
    return set(map(int, values)) or None


def _read_account(document: Document, fields: Fields) -> tuple[str, str]:
    """Return the namespace and name of a service account."""
    if fields.string("kind", "ServiceAccount") != "ServiceAccount":
        raise fields.refuse("kind", "must be ServiceAccount")
    return fields.string("namespace", document.reference.namespace), fields.required("name")


TRAFFIC_TARGET = Stages(_parse_traffic_target, _resolve_traffic_target, emit_policies)
KINDS: dict[tuple[str, str], Translator] = {
    (SPECS, "HTTPRouteGroup"): _translate_route_group,
    (SPECS, "TCPRoute"): _translate_tcp_route,
    (SPLIT, "TrafficSplit"): _translate_traffic_split,
    (ACCESS, "TrafficTarget"): TRAFFIC_TARGET,
}
