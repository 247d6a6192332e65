"""What a route or a setting for some callers asks about a proxy.

Proxies that give the same answers get the same parts, so they can share them.
"""

from typing import TypeVar

from mesh.policies.selection import workload_of
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.snapshot.dependencies import Dependency
from model.namespaces import Stored, spelled
from model.structs.catalog import Locality, NodeService
from model.structs.routing import CallerSelector

T_co = TypeVar("T_co", covariant=True)


def home_of(proxy: NodeService) -> str:
    """Return the namespace that a proxy counts to for external hosts: that of its Pod, or else its own."""
    return (proxy.meta or {}).get(KUBERNETES_NAMESPACE) or spelled(proxy.namespace)


class CallerFact(Dependency[T_co], frozen=True):
    """A question that the registration of a proxy answers."""

    def answer(self, proxy: NodeService, locality: Locality) -> T_co:
        """Return the answer for a proxy that runs at a locality."""
        raise NotImplementedError


class OwnNamespace(CallerFact[Stored], frozen=True):
    """The namespace of its registration."""

    def answer(self, proxy: NodeService, locality: Locality) -> Stored:
        return proxy.namespace


class OwnLocality(CallerFact[Locality], frozen=True):
    """Where it runs."""

    def answer(self, proxy: NodeService, locality: Locality) -> Locality:
        return locality


class IsHome(CallerFact[bool], frozen=True):
    """Whether a name is its `home_of`."""

    name: str

    def answer(self, proxy: NodeService, locality: Locality) -> bool:
        return self.name == home_of(proxy)


class IsAmong(CallerFact[bool], frozen=True):
    """Whether its service has one of some names."""

    names: tuple[str, ...]

    def answer(self, proxy: NodeService, locality: Locality) -> bool:
        return proxy.proxy.destination_service_name in self.names


class IsSelected(CallerFact[bool], frozen=True):
    """Whether a `CallerSelector` matches it."""

    labels: tuple[tuple[str, str], ...]
    namespaces: tuple[str, ...]

    @classmethod
    def of(cls, selector: CallerSelector) -> "IsSelected":
        """Return the question of a selector."""
        return cls(tuple((selector.labels or {}).items()), tuple(selector.namespaces or ()))

    def answer(self, proxy: NodeService, locality: Locality) -> bool:
        if (workload := workload_of(proxy)) is None or (self.namespaces and home_of(proxy) not in self.namespaces):
            return False
        return all(workload.label(name) == value for name, value in self.labels)
