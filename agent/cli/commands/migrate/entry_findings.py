"""Finds the calls that begin or cease to pass when lictor takes over Consul's configuration entries. Pure."""

from collections.abc import Iterable, Iterator
from typing import Any

from agent.cli.commands.migrate.findings import DIFFERS, MUST, Finding, read_entry
from mesh.chains import L7_PROTOCOLS, protocol_of, without_inherited_protocols
from mesh.gateways.binding import accepted_condition
from mesh.intentions import WILDCARD
from mesh.lookup import Lookup
from model.errors import RpcError
from model.go.weak_decode import WeakError
from model.structs.api_gateway import HTTPRouteConfigEntry, Route, TCPRouteConfigEntry
from model.structs.config_entries import IngressGatewayConfigEntry, ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.config_rpc import kind_of


def check_calls(rows: Iterable[dict[str, Any]], default_allow: bool) -> Iterator[Finding]:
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
        elif isinstance(entry, ServiceIntentionsConfigEntry):
            yield from _check_tokens(entry, lookup, default_allow)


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


def _check_tokens(entry: ServiceIntentionsConfigEntry, lookup: Lookup, default_allow: bool) -> Iterator[Finding]:
    sources = entry.sources or ()
    requirements = (entry.jwt, *(permission.jwt for source in sources for permission in source.permissions or ()))
    if not any(requirement and requirement.providers for requirement in requirements):
        return
    subject = f"{entry.kind}/{entry.name}"
    if entry.name != WILDCARD and protocol_of(lookup, entry.name) not in L7_PROTOCOLS:
        text = "Consul ignores the JWT for a TCP service, but lictor denies the callers that need one"
        yield Finding(MUST, subject, text, "Remove the JWT, or give the service an HTTP protocol.")
    elif default_allow and not any((source.name, source.action) == (WILDCARD, "deny") for source in sources):
        text = "lictor demands the JWT although the default policy allows; Consul may pass requests without one"
        yield Finding(DIFFERS, subject, text, "Make sure that the callers send their tokens.")
