"""The queries for the services that a transparent proxy may call."""

from mesh.intentions import WILDCARD
from mesh.requests import Part
from mesh.snapshot.dependencies import Dependency
from model.structs.base import Query
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import CallerClass, IndexedServiceList, ServiceSpecificRequest, UpstreamsRequest


class AllowedUpstreams(Part, frozen=True):
    """The services that intentions allow a service to call, and the addresses of others that must be blocked."""

    services: tuple[ServiceRef, ...] = ()
    barred: tuple[str, ...] = ()
    forbidden: tuple[str, ...] = ()
    reads_catalog: bool = False
    """Whether the token may read every service and node."""
    caller_class: CallerClass | None = None
    """If set, the services and addresses are those of this class."""


def _extract(reply: IndexedServiceList) -> AllowedUpstreams:
    barred, forbidden = tuple(reply.barred or ()), tuple(reply.forbidden or ())
    return AllowedUpstreams(tuple(reply.services or ()), barred, forbidden, reply.reads_catalog)


class _Upstreams(Dependency[AllowedUpstreams], frozen=True):
    method = "Internal.IntentionUpstreams"

    def can_wait(self, earlier: AllowedUpstreams, later: AllowedUpstreams) -> bool:
        """Each list means a new listener. The called side enforces its rules, except at barred addresses."""
        return _list_urgent(earlier) == _list_urgent(later)


def _list_urgent(allowed: AllowedUpstreams) -> tuple[object, ...]:
    return allowed.reads_catalog, allowed.barred, allowed.caller_class


class IntentionUpstreams(_Upstreams, frozen=True):
    """The services that intentions allow a service to call, which its transparent proxy makes reachable."""

    service: str
    datacenter: str
    accepts_class: bool = True

    def request(self) -> Query:
        return UpstreamsRequest(service_name=self.service, datacenter=self.datacenter, accepts_class=self.accepts_class)

    def extract(self, reply: IndexedServiceList) -> AllowedUpstreams:
        if reply.caller_class is not None:
            return AllowedUpstreams(reads_catalog=True, caller_class=reply.caller_class)
        return _extract(reply)


class ClassUpstreams(_Upstreams, frozen=True):
    """The same for all callers of a class, with any token that reads the whole catalog.

    A result without `reads_catalog` is from a server that knows no classes.
    """

    datacenter: str
    caller_class: CallerClass

    def request(self) -> Query:
        return UpstreamsRequest(service_name=WILDCARD, datacenter=self.datacenter, caller_class=self.caller_class)

    def extract(self, reply: IndexedServiceList) -> AllowedUpstreams:
        return _extract(reply) if reply.caller_class == self.caller_class else AllowedUpstreams()


class IntentionDestinations(_Upstreams, frozen=True):
    """Like `IntentionUpstreams`, for services that represent addresses outside the mesh."""

    method = "Internal.IntentionUpstreamsDestination"
    is_optional = True
    service: str
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name=self.service, datacenter=self.datacenter)

    def extract(self, reply: IndexedServiceList) -> AllowedUpstreams:
        return _extract(reply)
