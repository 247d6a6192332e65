"""Translates the Service Mesh Interface: TrafficSplit, TrafficTarget, and the HTTPRouteGroup that both refer to."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.computed_headers import Computed, Port, compose_header
from mesh.documents.access import WILDCARD, AccessRule, compose_permission
from mesh.documents.document import Document, DocumentRefused, Fields
from mesh.documents.draft import Draft
from mesh.documents.names import SelectedWorkloads
from mesh.documents.policies.callers import extend_rule
from mesh.documents.policies.scope import PolicyTargets, select_services, spell_services
from mesh.documents.routing import Backend, Route, compose_entries
from mesh.entries.permissions import check_permissions
from mesh.policies import conditions as keys
from mesh.services.labels import ACCOUNT
from model.errors import RpcError
from model.structs.intentions import IntentionHTTPHeaderPermission, IntentionHTTPPermission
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
_ANY = ("*", ".*", "/*", "/.*")


def _read_spec(document: Document) -> Fields:
    """Return the fields of a document: in `spec`, or at the top level, as in early versions."""
    return document.fields.object("spec") or document.fields


def _translate_route_group(document: Document, draft: Draft) -> None:
    """Store named conditions, which have an effect where other documents refer to them."""
    group: dict[str, ServiceRouteHTTPMatch] = {}
    for item in _read_spec(document).objects("matches"):
        methods, path = item.strings("methods"), item.string("pathRegex")
        group[item.string("name")] = ServiceRouteHTTPMatch(
            path_regex="" if path in _ANY else path,
            methods=None if "*" in methods else methods or None,
            header=list(_read_headers(item)) or None,
        )
    draft.request_groups[document.reference.namespace, document.reference.name] = group
    draft.unknown_fields[document.reference[1:]] = next(document.fields.unread_paths(), "")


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


def _resolve_matches(draft: Draft, reference: Fields, namespace: str) -> list[ServiceRouteHTTPMatch]:
    """Return the conditions of a reference to a group: all of them, or those that it names."""
    name = reference.required("name")
    group = draft.request_groups.get((namespace, name))
    if group is None:
        raise reference.refuse("name", f"is {name!r}, and there is no such HTTPRouteGroup")
    match_names = reference.strings("matches")
    missing = [match_name for match_name in match_names if match_name not in group]
    if missing:
        raise reference.refuse("matches", f"names {missing[0]!r}, which the HTTPRouteGroup {name} does not have")
    if not group:  # No condition at all would mean every request.
        raise reference.refuse("name", f"is {name!r}, and this HTTPRouteGroup has no matches")
    return [group[match_name] for match_name in match_names or group]


def _translate_traffic_split(document: Document, draft: Draft) -> None:
    spec, namespace = _read_spec(document), document.reference.namespace
    service = draft.resolve_host(document, spec.path_of("service"), spec.required("service"))
    backends = []
    for item in spec.objects("backends"):
        name = item.required("service")
        backends.append(Backend(draft.resolve_host(document, item.path_of("service"), name), weight=_read_weight(item)))
    if not sum(item.weight for item in backends):
        raise spec.refuse("backends", "must have a weight above 0")
    matches = [
        match for item in spec.objects("matches") for match in _resolve_matches(draft, _check_kind(item), namespace)
    ]
    routes = [Route(tuple(matches), tuple(backends))]
    if matches:
        routes.append(Route((), (Backend(service),)))
    draft.require_protocol(document, [service, *(item.service for item in backends)])
    draft.add(document, *compose_entries(service, routes, draft.protocol(service)))


def _check_kind(fields: Fields) -> Fields:
    fields.ignore("apiGroup")
    if fields.string("kind", "HTTPRouteGroup") != "HTTPRouteGroup":
        raise fields.refuse("kind", "must be HTTPRouteGroup")
    return fields


def _read_weight(fields: Fields) -> float:
    """Read a number, or a quantity such as 500m."""
    if not isinstance(fields.peek("weight"), str):
        return fields.number("weight") or 0
    text = fields.string("weight")
    digits = text.removesuffix("m")
    if not digits.isdecimal() or len(digits) > 9:
        raise fields.refuse("weight", "must be a number")
    return int(digits) / (1000 if text.endswith("m") else 1)


class _Target(NamedTuple):
    """What a TrafficTarget allows: its `accounts` may make `requests`, or any calls, at `ports`, or at all."""

    accounts: Sequence[tuple[str, str]]
    requests: Sequence[ServiceRouteHTTPMatch]
    ports: set[int] | None


def _translate_traffic_target(document: Document, draft: Draft) -> None:
    """Translate the rules for some callers; everything else is denied."""
    spec = _read_spec(document)
    destination = spec.object("destination")
    if destination is None:
        raise spec.refuse("destination", "is required")
    document.mark_restricting()
    scope = _select_account(document, destination)
    try:
        target = _read_target(document, draft, spec)
        if (port := destination.raw("port")) is not None:
            own, ports = _read_ports(destination, "port", [port]), target.ports
            target = target._replace(ports=ports if own is None else own if ports is None else own & ports)
        document.reject_unknown()
        is_spare = scope.is_exact and _add_intentions(document, draft, scope.services[0], target)
        rules = list(_compose_rules(document, draft, target))
        content = WorkloadPolicyConfigEntry(PolicyAuthorization("allow", rules=rules or None))
        draft.add_policy(document, scope, content, is_spare)
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "it allows nothing")
        draft.add_policy(document, scope, WorkloadPolicyConfigEntry(PolicyAuthorization("allow")))


def _select_account(document: Document, destination: Fields) -> PolicyTargets:
    """Return the scope of the Pods with an account. Raises DocumentRefused."""
    names, (namespace, name) = document.names, _read_account(document, destination)
    if not document.is_applied:
        return select_services(document, [names.account(namespace, name)])
    if namespace != document.reference.namespace and not names.owns(document.reference.namespace, WILDCARD):
        raise destination.refuse("namespace", "must be the TrafficTarget's own")
    services = (names.selection(namespace, {ACCOUNT: name}, False) or SelectedWorkloads(())).services
    service = names.account(namespace, name)  # It may run on hosts.
    hosts = spell_services(dict.fromkeys((*services, service)))
    selector = WorkloadSelector(hosts=hosts, kubernetes_namespace=namespace, labels={ACCOUNT: name})
    return PolicyTargets([(names.namespace(namespace), selector)], services)


def _compose_rules(document: Document, draft: Draft, target: _Target) -> Iterator[PolicyRule]:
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


def _read_target(document: Document, draft: Draft, spec: Fields) -> _Target:
    namespace = document.reference.namespace
    accounts = [_read_account(document, item) for item in spec.objects("sources")]
    requests, port_sets = [], []
    for item in spec.objects("rules") or spec.objects("specs"):
        kind = "TCPRoute" if item.peek("kind") == "TCPRoute" else "HTTPRouteGroup"
        name = str(item.peek("name") or "")
        if unknown := draft.unknown_fields.get((kind, namespace, name)):
            document.reject(item.path_of("name"), f"is {name!r}, and {unknown} of this {kind} is not understood")
        if kind == "TCPRoute":
            if (namespace, name) not in draft.tcp_routes:
                document.reject(item.path_of("name"), f"is {name!r}, and there is no such TCPRoute")
            port_sets.append(_resolve_ports(item, draft.tcp_routes.get((namespace, name), {})))
            item.ignore("kind", "name", "apiGroup")
            continue
        requests += _resolve_matches(draft, _check_kind(item), namespace)
    ports = {port for item in port_sets for port in item or ()} if port_sets and all(port_sets) else None
    return _Target(accounts, requests, ports)


def _resolve_ports(reference: Fields, route: dict[str, list[Any]]) -> set[int] | None:
    """Return the ports of a reference to a TCPRoute: those of all its matches, or of those that it names."""
    names = reference.strings("matches")
    if any(route) and (missing := [name for name in names if name not in route]):
        reference.document.reject(reference.path_of("matches"), f"names {missing[0]!r}, which the TCPRoute lacks")
    chosen = [name for name in names if name in route] or route
    return _read_ports(reference, "name", [port for name in chosen for port in route[name]])


def _read_ports(fields: Fields, name: str, values: Sequence[Any]) -> set[int] | None:
    """Return the numbers of the ports that a field stands for; None for all ports."""
    if not all(re.fullmatch("[0-9]{1,5}", str(value)) for value in values):
        fields.document.reject(fields.path_of(name), "has a port that is not a number")
        return None
    return set(map(int, values)) or None


def _add_intentions(document: Document, draft: Draft, service: str, target: _Target) -> bool:
    """Add a target as an access rule if that says the same, and return whether it does. Raises DocumentRefused."""
    matches = list(map(_to_permission, target.requests))
    if target.ports and (matches or draft.names.protocol(service) in L7_PROTOCOLS):
        header = compose_header(Computed(Port(tuple(sorted(target.ports))), True), assumed=False)
        matches = matches or [IntentionHTTPPermission(path_prefix="/")]
        matches = [msgspec.structs.replace(http, header=[*(http.header or ()), header]) for http in matches]
    elif target.ports and not document.names.in_kubernetes:
        return False
    permissions = [compose_permission(True, http) for http in matches]
    try:
        check_permissions("", "", permissions)
    except RpcError as error:
        reason = f"generate an invalid permission: {error.text.partition('].')[2]}"
        raise document.refuse("spec.rules", reason) from None
    callers = () if target.ports == set() else tuple(document.names.account(*item) for item in target.accounts)
    draft.add_rules(document, [service], [AccessRule(True, callers, tuple(permissions) if callers else ())])
    return True


def _read_account(document: Document, fields: Fields) -> tuple[str, str]:
    """Return the namespace and name of a service account."""
    if fields.string("kind", "ServiceAccount") != "ServiceAccount":
        raise fields.refuse("kind", "must be ServiceAccount")
    account = fields.string("namespace", document.reference.namespace), fields.required("name")
    document.names.account(*account)  # Servers of earlier releases need it.
    return account


def _to_permission(match: ServiceRouteHTTPMatch) -> IntentionHTTPPermission:
    headers = [IntentionHTTPHeaderPermission(name=header.name, regex=header.regex) for header in match.header or ()]
    if not (match.path_regex or match.methods or headers):
        return IntentionHTTPPermission(path_prefix="/")
    return IntentionHTTPPermission(path_regex=match.path_regex, methods=match.methods, header=headers or None)


KINDS = {
    (SPECS, "HTTPRouteGroup"): _translate_route_group,
    (SPECS, "TCPRoute"): _translate_tcp_route,
    (SPLIT, "TrafficSplit"): _translate_traffic_split,
    (ACCESS, "TrafficTarget"): _translate_traffic_target,
}
