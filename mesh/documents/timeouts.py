"""Gives requests the time that their documents allow, beyond Envoy's default of 15 seconds in each proxy.

In Istio a route without a timeout has none, and the called sidecar never ends a request. This runs after all documents
are translated, so that limits set by other documents or manual entries are kept.
"""

from collections.abc import Iterator

import msgspec

from mesh.chains import declared_protocol
from mesh.documents.consul import is_of_other_mesh
from mesh.documents.document import Document
from mesh.documents.draft import Draft, SharedState
from mesh.snapshot.calls.limits import UNLIMITED
from mesh.snapshot.settings import Settings
from model.go.durations import MILLISECOND, SECOND, format_duration
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.api_gateway import HTTPRouteConfigEntry, HTTPRouteRule, TimeoutFilter
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteMatch,
    ServiceRouterConfigEntry,
    ServiceSplitterConfigEntry,
)

ENVOY_TIMEOUT = 15 * SECOND
LIFTED_TIMEOUT_MS = int(UNLIMITED * 1000)
"""The `LocalRequestTimeoutMs` for slow services, since that field cannot express an unlimited timeout."""
_NO_TIMEOUT = -1
_Routes = ServiceRouterConfigEntry | HTTPRouteConfigEntry


class Timeouts:
    """The last step of a translation."""

    def __init__(self, draft: Draft, state: SharedState) -> None:
        self._draft = draft
        self._state = state

    def finish(self) -> None:
        """Remove the default timeout from Istio's routes, and lift that of the services behind slow routes."""
        parts = self._state.parts
        for service, document in self._state.sole_routers.items():
            key = EntryKey(EntryKind.SERVICE_ROUTER, service)
            if _is_istio(document) and key not in parts and key not in self._state.baseline.entries:
                self._draft.add(document, ServiceRouterConfigEntry(kind=EntryKind.SERVICE_ROUTER, name=service))
        for key, part in list(parts.items()):
            documents = [item for item in part.documents if is_of_other_mesh(item.reference)]
            if not documents or not isinstance(part.entry, _Routes):
                continue
            is_istio = all(map(_is_istio, documents))
            entry = self._without_default(part.entry) if is_istio else part.entry
            parts[key] = part._replace(entry=entry)
            for service, timeout in dict.fromkeys(self._list_slow_services(entry)):
                self._lift(documents, service, timeout)

    def _has_own_timeout(self, service: str) -> bool:
        resolvers = (
            self._draft.find_versions(ServiceResolverConfigEntry, name)
            for name in (service, *self._list_targets(service))
        )
        return any(entry.request_timeout for entries in resolvers for entry in entries)

    def _list_targets(self, service: str) -> list[str]:
        """Return the services with instances that get the requests for a service."""
        splitters = self._draft.find_versions(ServiceSplitterConfigEntry, service)
        names = [split.service or service for split in splitters[0].splits or ()] if splitters else [service]
        return [self._draft.main_service(name) for name in names]

    def _without_default(self, entry: _Routes) -> _Routes:
        """Return an entry in which the routes that have no timeout have no limit."""
        if isinstance(entry, HTTPRouteConfigEntry):
            return msgspec.structs.replace(entry, rules=[self._unlimited_rule(rule) for rule in entry.rules or ()])
        routes = list(entry.routes or ())
        matches = [route.match or ServiceRouteMatch() for route in routes]
        # A router that is only for named ports must stay so: the default port may speak TCP.
        if not routes or (ServiceRouteMatch() not in matches and not all(match.port for match in matches)):
            routes.append(ServiceRoute())
        return msgspec.structs.replace(entry, routes=[self._unlimited_route(entry.name, route) for route in routes])

    def _unlimited_rule(self, rule: HTTPRouteRule) -> HTTPRouteRule:
        names = [service.name for service in rule.services or ()]
        if rule.filters.timeout_filter is not None or not names or any(map(self._has_own_timeout, names)):
            return rule
        return msgspec.structs.replace(
            rule, filters=msgspec.structs.replace(rule.filters, timeout_filter=TimeoutFilter())
        )

    def _unlimited_route(self, service: str, route: ServiceRoute) -> ServiceRoute:
        how = route.destination or ServiceRouteDestination()
        if how.request_timeout or how.responds_directly or self._has_own_timeout(how.service or service):
            return route
        return msgspec.structs.replace(route, destination=msgspec.structs.replace(how, request_timeout=_NO_TIMEOUT))

    def _list_slow_services(self, entry: _Routes) -> Iterator[tuple[str, int]]:
        """Yield the services whose requests may take longer than Envoy's default, each with that time."""
        if isinstance(entry, HTTPRouteConfigEntry):
            timeouts = [
                (service.name, rule.filters.timeout_filter.request_timeout or _NO_TIMEOUT)
                for rule in entry.rules or ()
                for service in rule.services or ()
                if rule.filters.timeout_filter is not None and service.name and not service.outside
            ]
        else:
            destinations = filter(None, (route.destination for route in entry.routes or ()))
            timeouts = [
                (how.service or entry.name, how.request_timeout) for how in destinations if not how.responds_directly
            ]
        for service, timeout in timeouts:
            if not 0 <= timeout <= ENVOY_TIMEOUT:
                yield from ((target, timeout) for target in self._list_targets(service))

    def _lift(self, documents: list[Document], service: str, timeout: int) -> None:
        """Lift the limit of a service's own sidecars, or report a timeout that their limit cuts short."""
        limit = self._find_limit(service)
        part = self._state.parts.get(EntryKey(EntryKind.SERVICE_DEFAULTS, service))
        # Documents configure neither the services of other namespaces nor terminating gateways.
        is_settable = part is not None and isinstance(part.entry, ServiceConfigEntry) and part.entry.destination is None
        owners = [document for document in documents if part and is_settable and document in part.documents]
        if limit is None and owners:
            limit = LIFTED_TIMEOUT_MS * MILLISECOND
            lifted = ServiceConfigEntry(
                kind=EntryKind.SERVICE_DEFAULTS, name=service, local_request_timeout_ms=LIFTED_TIMEOUT_MS
            )
            self._draft.add(owners[0], lifted)
        limit = ENVOY_TIMEOUT if limit is None else limit
        if 0 < limit < timeout:
            reason = f"the proxy in front of {service} ends requests after {format_duration(limit)}"
            documents[0].note("", f"has a timeout of {format_duration(timeout)}, but {reason} (LocalRequestTimeoutMs)")

    def _find_limit(self, service: str) -> int | None:
        """Return the nanoseconds that entries give the sidecars of a service, 0 for no limit; None if they do not."""
        own = [entry.local_request_timeout_ms for entry in self._draft.find_versions(ServiceConfigEntry, service)]
        configs = (entry.config or {} for entry in self._draft.find_versions(ProxyConfigEntry, "global"))
        common = (Settings(config, "", lambda _: None).milliseconds("local_request_timeout_ms") for config in configs)
        seconds: list[float] = [
            *(value / 1000 for value in own if value),
            *(value for value in common if value is not None),
        ]
        if seconds:
            return round(seconds[0] * SECOND)
        declared = map(declared_protocol, self._draft.find_versions(ServiceConfigEntry, service))
        return 0 if self._draft.protocol(service) in declared else None


def _is_istio(document: Document) -> bool:
    return document.reference.kind == "VirtualService"
