"""Chooses the registrations that a Pod's Envoy serves, and the main one among them. Pure."""

from collections.abc import Sequence

from mesh.services.labels import MAIN_SERVICE, POD_UID, pod_key
from mesh.services.native import is_grpc_program
from mesh.snapshot.draft import PodServices
from model.acl.authorizer import Authorizer
from model.kinds import CONNECT_PROXY
from model.scoped_ids import ScopedID, service_key
from model.structs.catalog import NodeService, ServiceRef

GRACE_PERIOD = 5.0
"""Seconds for which a removed registration is still served: callers learn of the removal later than the Pod."""


def find_pod_key(service: NodeService) -> str:
    """Return the `pod_key` of a Pod's sidecar, or with the port 0 of its gRPC program; "" for any other service."""
    uid = (service.meta or {}).get(POD_UID) if service.kind == CONNECT_PROXY or is_grpc_program(service) else None
    return pod_key(uid, service.port if service.kind else 0) if uid else ""


def may_serve(authorizer: Authorizer, proxy: NodeService) -> bool:
    """Return whether a token may run a sidecar."""
    return authorizer.within(proxy.namespace).allowed("service", "write", proxy.destination.name)


class PodMembers:
    """The registrations of one Envoy with one token; `first` is the one that it was started with."""

    def __init__(self, first: ScopedID) -> None:
        self._first = first
        self._main = first
        self._registered: dict[ScopedID, NodeService] = {}
        self._removed: dict[ScopedID, tuple[NodeService, float]] = {}
        """Each with the end of its grace period."""
        self.services: PodServices | None = None
        """None while the Pod has no registration that the token may write."""
        self.granted: set[ServiceRef] = set()
        """The services that the token could write while the Pod had them: it keeps its configuration without any."""

    @property
    def next_expiry(self) -> float | None:
        """When `update` has to be called again."""
        return min((end for _, end in self._removed.values()), default=None)

    def update(self, candidates: Sequence[NodeService], authorizer: Authorizer, now: float) -> None:
        """Choose from the Pod's registrations in the catalog."""
        allowed = {service_key(proxy): proxy for proxy in candidates if may_serve(authorizer, proxy)}
        listed = set(map(service_key, candidates))
        removed = self._removed | {key: (proxy, now + GRACE_PERIOD) for key, proxy in self._registered.items()}
        self._removed = {key: item for key, item in removed.items() if key not in listed and item[1] > now}
        self._registered = allowed
        if not allowed:
            self.services = None
            if candidates:
                self.granted.clear()
            return
        self.granted.update(proxy.destination for proxy in allowed.values())
        # While the mark moves, two registrations have it, or none.
        marked = [key for key, proxy in allowed.items() if (proxy.meta or {}).get(MAIN_SERVICE) == "true"]
        self._main = min(marked or allowed, key=lambda key: (key != self._main, key))
        further = [proxy for key, proxy in sorted(allowed.items()) if key != self._main]
        further += (proxy for proxy, _ in self._removed.values())
        self.services = PodServices(self._first, allowed[self._main], tuple(further))
