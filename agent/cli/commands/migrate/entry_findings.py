"""Finds the calls that begin or cease to pass when lictor takes over Consul's configuration entries. Pure."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from agent.cli.commands.migrate.findings import DIFFERS, MUST, Finding, read_entry
from mesh.chains import L7_PROTOCOLS, common_protocol, protocol_of, without_inherited_protocols
from mesh.gateways.binding import accepted_condition
from mesh.intentions import WILDCARD
from mesh.lookup import Lookup
from model.errors import RpcError
from model.go.weak_decode import WeakError
from model.names import find_spelling
from model.structs.api_gateway import HTTPRouteConfigEntry, Route, TCPRouteConfigEntry
from model.structs.config_entries import IngressGatewayConfigEntry, ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.config_rpc import kind_of

ListProxies = Callable[[str], Iterable[dict[str, Any]]]
"""Returns the `Proxy` of each registered sidecar of a service, or of all services for `*`."""


def check_calls(rows: Iterable[dict[str, Any]], default_allow: bool, list_proxies: ListProxies) -> Iterator[Finding]:
    """Check all entries together; those that lictor would refuse are left out."""
    entries: dict[tuple[str, str], Any] = {}
    accepted_by_consul: dict[tuple[str, str], bool] = {}
    for raw in rows:
        try:
            entry = read_entry(raw)
        except (WeakError, RpcError):
            continue
        key = kind_of(entry), str(raw.get("Name"))
        entries[key] = entry
        for condition in (raw.get("Status") or {}).get("Conditions") or ():
            if condition.get("Type") == "Accepted":
                accepted_by_consul[key] = condition.get("Status") == "True"

    def lookup(kind: str, name: str, namespace: str = "") -> Any:
        return entries.get((kind, name))

    services = [entry.name for entry in entries.values() if isinstance(entry, ServiceConfigEntry)]
    for key, entry in entries.items():
        if isinstance(entry, HTTPRouteConfigEntry | TCPRouteConfigEntry) and key in accepted_by_consul:
            yield from _check_route(entry, accepted_by_consul[key], lookup)
        elif isinstance(entry, IngressGatewayConfigEntry):
            yield from _check_wildcards(entry, services, lookup)
        elif isinstance(entry, ServiceIntentionsConfigEntry) and _needs_tokens(entry):
            yield from _check_tokens(
                entry, _find_tcp_services(entry.name, services, lookup, list_proxies), default_allow
            )


def _check_route(route: Route, is_accepted: bool, lookup: Lookup) -> Iterator[Finding]:
    subject, condition = f"{route.kind}/{route.name}", accepted_condition(route, lookup)
    if condition.status == "True" and not is_accepted:
        text = "Consul has not accepted this route, but lictor would, and its gateway would pass calls on"
        yield Finding(MUST, subject, text, "Delete it, and write it again after the move if you want that.")
    elif condition.status != "True" and is_accepted:
        text = f"lictor would not accept this route: {condition.message}"
        yield Finding(MUST, subject, text, "Give all its services the route's protocol.")


def _check_wildcards(gateway: IngressGatewayConfigEntry, services: list[str], lookup: Lookup) -> Iterator[Finding]:
    as_in_consul = without_inherited_protocols(lookup)
    for listener in gateway.listeners or ():
        named = {service.name for service in listener.services or ()}
        for name in services if WILDCARD in named else ():
            if name not in named and protocol_of(lookup, name) == listener.protocol != protocol_of(as_in_consul, name):
                text = f"the wildcard at port {listener.port} would also lead to {name}, which inherits its protocol"
                advice = "Set a Protocol in its service-defaults, or list the gateway's services by name."
                yield Finding(MUST, f"{gateway.kind}/{gateway.name}", text, advice)


def _needs_tokens(entry: ServiceIntentionsConfigEntry) -> bool:
    permissions = (permission for source in entry.sources or () for permission in source.permissions or ())
    return any(token and token.providers for token in (entry.jwt, *(permission.jwt for permission in permissions)))


def _find_tcp_services(name: str, services: list[str], lookup: Lookup, list_proxies: ListProxies) -> list[str]:
    """Return the services with a name, or all for `*`, whose defaults or sidecars do not have an HTTP protocol."""
    names = services if name == WILDCARD else [name]
    found = {service for service in names if protocol_of(lookup, service) not in L7_PROTOCOLS}
    for proxy in list_proxies(name):
        config = proxy.get("Config") or {}
        protocol = str(config.get(find_spelling("protocol", config)) or "").lower()
        if protocol and protocol not in L7_PROTOCOLS:
            found.add(str(proxy.get("DestinationServiceName")))
    is_usual = name == WILDCARD and common_protocol(lookup) not in L7_PROTOCOLS
    return [*sorted(found), *(["those without a protocol"] if is_usual else [])]


def _check_tokens(
    entry: ServiceIntentionsConfigEntry, tcp_services: list[str], default_allow: bool
) -> Iterator[Finding]:
    subject = f"{entry.kind}/{entry.name}"
    if tcp_services:
        text = f"Consul ignores the JWT for TCP services, but lictor denies their callers: {', '.join(tcp_services)}"
        yield Finding(MUST, subject, text, "Require the JWT only for services with an HTTP protocol.")
    elif default_allow and not any(
        (source.name, source.action) == (WILDCARD, "deny") for source in entry.sources or ()
    ):
        text = "lictor demands the JWT although the default policy allows; Consul may pass requests without one"
        yield Finding(DIFFERS, subject, text, "Make sure that the callers send their tokens.")
