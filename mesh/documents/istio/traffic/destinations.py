"""Translates DestinationRule: the subsets of a service, and how callers connect to it."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from mesh.documents import names
from mesh.documents.document import Document, Fields, reporting_refusal
from mesh.documents.draft import Draft
from mesh.documents.external_hosts import is_root
from mesh.documents.istio.added_labels import read_own_labels
from mesh.documents.istio.origination import TlsScope, inherit_tls, lend_along_routes, originate_tls, strengthen_tls
from mesh.documents.istio.traffic.hosts import Host, describe_host, read_exports, select_callers
from mesh.documents.istio.traffic.policies import Policy
from mesh.entries.external_hosts import covers
from model.go.json import to_json
from model.kinds import EntryKind
from model.structs import routing
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import ExternalHost

_CLUSTER_SUFFIX = ".svc.cluster.local"


class _Rule(NamedTuple):
    """What a DestinationRule says about each of its services. The policy under "" is that of the whole service."""

    filters: dict[str, str]
    policies: dict[str, Policy]
    callers: routing.CallerSelector | None
    locality: routing.PrioritizeByLocality | None


def rule_order(document: Document) -> tuple[int, ...]:
    """Return a key that sorts the rules for single hosts first, and those for some Pods after those for all."""
    spec = document.fields.peek("spec")
    spec = spec if isinstance(spec, dict) else {}
    host = str(spec.get("host"))
    return "workloadSelector" in spec, host.startswith("*"), -len(host) * host.startswith("*")


def translate_destination_rule(document: Document, draft: Draft) -> None:
    """Translate a DestinationRule. One with a wildcard applies to the services that have no more specific rule."""
    spec = document.spec()
    name = spec.required("host")
    is_wildcard = name.startswith("*") and (name != "*" or draft.names.in_kubernetes)
    service = "" if is_wildcard else draft.resolve_host(document, "spec.host", name)
    has_selector = "workloadSelector" in spec
    rule = _read_rule(spec)
    hosts = (
        _match_hosts(document, draft, name, rule) if is_wildcard else [describe_host(document, draft, name, service)]
    )
    for host in hosts:
        if is_wildcard and host.service in draft.ruled_services and not has_selector:
            continue
        _add_rule(document, draft, host, rule)
        if not has_selector:
            draft.ruled_services.add(host.service)
    if not is_wildcard and not has_selector and draft.external.has(service) and is_root(document):
        draft.external.common_rules.append(lambda: _add_common_tls(document, draft, service, rule))
    for policy in _all_policies(rule):
        if policy.tls is not None and not any(draft.external.has(host.service) for host in hosts):
            _check_mesh_tls(policy.tls)
        elif policy.tls is not None:
            policy.tls.ignore()


def add_common_rules(draft: Draft) -> None:
    """Add the TLS that hosts get from the rules of other namespaces: their ServiceEntry's first, then the mesh's."""
    lend_along_routes(draft)
    inherit_tls(draft)
    for add_rule in draft.external.common_rules:
        with reporting_refusal():
            add_rule()
    lend_along_routes(draft)


def _add_common_tls(document: Document, draft: Draft, service: str, rule: _Rule) -> None:
    draft.names, name = document.names, draft.external.by_service[service].host
    for other, external in list(draft.external.by_service.items()):
        is_exported = rule.callers is None or external.owner in (rule.callers.namespaces or ())
        if external.host != name or not is_exported or other in draft.ruled_services or external.tls:
            continue
        if any(port.accounts for port in external.ports or ()):
            reason = f"has no effect on the calls from {external.owner}, which keep mutual TLS by their ServiceEntry"
            for policy in _all_policies(rule):
                if policy.tls is not None:
                    document.note(policy.tls.path, reason)
        else:
            _add_tls(document, draft, describe_host(document, draft, name, other), rule, "", external)


def _read_rule(spec: Fields) -> _Rule:
    def read_policy(fields: Fields) -> Policy:
        return Policy(fields.object("trafficPolicy") or Fields({}, fields.path_of("trafficPolicy"), fields.document))

    exports, selector = read_exports(spec), spec.object("workloadSelector")
    labels = read_own_labels(selector, "matchLabels") if selector is not None else {}
    own = spec.document.reference.namespace if selector is not None and spec.document.names.in_kubernetes else ""
    callers = select_callers(labels, own, exports)
    filters, policies = {}, {"": read_policy(spec)}
    for item in spec.objects("subsets"):
        name = names.subset_name(item.required("name"))
        if not name:
            raise item.refuse("name", "must have a letter or a digit")
        filters[name], policies[name] = names.label_filter(read_own_labels(item, "labels")), read_policy(item)
    return _Rule(filters, policies, callers, policies[""].read_locality_policy() if selector is None else None)


def _all_policies(rule: _Rule) -> Iterator[Policy]:
    for policy in rule.policies.values():
        yield policy
        yield from (item for _, item in policy.ports)


def _match_hosts(document: Document, draft: Draft, pattern: str, rule: _Rule) -> list[Host]:
    """Return the hosts that a wildcard matches and that the document may configure, and report any others."""
    pattern, own = pattern.lower(), document.reference.namespace
    services = {name: item.host for name, item in draft.external.by_service.items() if covers(pattern, item.host)}
    is_everywhere = _CLUSTER_SUFFIX.endswith(pattern[1:]) or pattern.startswith("*.svc.")
    namespace, name = names.service_key(own, pattern) or ("", "")
    if not is_everywhere and name != "*":
        own_service = draft.find_host(document, pattern)  # It may be a part of a ServiceEntry's wildcard.
        services |= {own_service: pattern} if own_service is not None and draft.external.has(own_service) else {}
        if not services:
            raise document.refuse("spec.host", f"is {pattern!r}, which matches no Service and no ServiceEntry")
    elif not _has_effect(rule):
        pass
    elif not draft.names.in_kubernetes:
        scope = "the cluster" if is_everywhere else namespace
        document.note("spec.host", f"has no effect: outside Kubernetes, the services in {scope} are unknown")
    else:
        for key in draft.names.services("" if is_everywhere else namespace):
            services[draft.names.service(*key)] = f"{key[1]}.{key[0]}{_CLUSTER_SUFFIX}"
    owned = {service: host for service, host in services.items() if draft.owns(document, service)}
    if len(owned) < len(services):
        document.note("spec.host", f"has no effect on services of other namespaces than {own}")
    return [describe_host(document, draft, host, service) for service, host in owned.items()]


def _has_effect(rule: _Rule) -> bool:
    return bool(rule.filters or rule.locality) or any(any(item.extensions(False)) for item in _all_policies(rule))


def _add_rule(document: Document, draft: Draft, host: Host, rule: _Rule) -> None:
    def settings(policy: Policy) -> dict[str, Any]:
        is_common = rule.callers is None
        return {"load_balancer": policy.load_balancer, "connect_timeout": policy.connect_timeout} if is_common else {}

    subsets = {
        name: routing.ServiceResolverSubset(filter=expression, **settings(rule.policies[name]))
        for name, expression in rule.filters.items()
    }
    resolver = routing.ServiceResolverConfigEntry(
        kind=EntryKind.SERVICE_RESOLVER,
        name=host.service,
        subsets=subsets or None,
        prioritize_by_locality=rule.locality,
        **settings(rule.policies[""]),
    )
    external = draft.external.by_service.get(host.service)
    for subset, policy in rule.policies.items():  # Those of subsets come last, as they override the service's.
        ports = list(_find_ports(document, host, policy))
        for extension in _compose_extensions(rule, subset, policy, ports):
            draft.add_extension(document, host.service, extension)
        if external is not None:
            _add_tls(document, draft, host, rule, subset, external)
    if resolver != routing.ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=host.service):
        draft.add(document, resolver)


def _find_ports(document: Document, host: Host, policy: Policy) -> Iterator[tuple[str, Policy]]:
    """Yield the named ports that have policies. Where ports are unknown, the first number is the default port."""
    for number, item in policy.ports:
        if number in host.ports or (not host.ports and number == policy.ports[0][0]):
            yield host.port_for(number), item
        elif not host.ports:
            document.note(item.fields.path, f"has no effect: only the default port of {host.name} is known")
        else:
            document.note(item.fields.path, f"has no effect on {host.name}, which has no port {number}")


def _compose_extensions(
    rule: _Rule, subset: str, policy: Policy, ports: Sequence[tuple[str, Policy]]
) -> Iterator[EnvoyExtension]:
    scope: dict[str, Any] = {"Subset": subset} if subset else {}
    if rule.callers is not None:
        scope["Callers"] = to_json(rule.callers)
    others = {"ExceptPorts": [name for name, _ in ports]} if ports else {}
    for name, arguments in policy.extensions(in_resolver=rule.callers is None):
        yield EnvoyExtension(name=name, arguments={**scope, **others, **arguments})
    for port, item in ports:
        for name, arguments in item.extensions(in_resolver=False, resets_balancer=policy.load_balancer is not None):
            yield EnvoyExtension(name=name, arguments={**scope, "Ports": [port], **arguments})


def _add_tls(document: Document, draft: Draft, host: Host, rule: _Rule, subset: str, earlier: ExternalHost) -> None:
    """Add the TLS that sidecars open to an external host; `earlier` is that host without the rule."""
    policy = rule.policies[subset]
    for number, item in ((0, policy), *policy.ports):
        tls = item.copy_tls()
        if tls is None and number and policy.tls is not None:  # A port's policy replaces the host's.
            tls = Fields({}, item.fields.path_of("tls"), document)
        if tls is None:
            continue
        scope = TlsScope(number, subset, rule.callers.namespaces if rule.callers is not None else None)
        if rule.callers is None or not rule.callers.labels:
            originate_tls(document, draft, host.service, tls, scope)
        elif tls.peek("mode") in (None, "DISABLE"):
            document.note(tls.path, "has no effect: lictor cannot turn TLS off for some callers only")
            continue
        elif document.is_earlier:
            until = "until you change the document or create it again"
            document.note(tls.path, f"has no effect {until}; then it applies to all callers")
            continue
        else:
            strengthen_tls(document, draft, host.service, tls, scope, earlier)
        tls.report_unread()


def _check_mesh_tls(tls: Fields) -> None:
    mode = tls.string("mode", "DISABLE")
    if mode == "DISABLE":
        reason = "proxies always call each other with mutual TLS, and call Pods without a proxy in plain text"
        tls.document.note(tls.path_of("mode"), f"has no effect: {reason}")
    elif mode != "ISTIO_MUTUAL":
        tls.document.note(tls.path_of("mode"), "has no counterpart: services of the mesh speak mutual TLS")
