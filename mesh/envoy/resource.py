"""An encoded resource, and the kinds of resources in the order in which Envoy needs changes."""

from collections.abc import Collection, Iterator, Mapping, Set
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

from model.codec.protobuf import begin_field

if TYPE_CHECKING:
    from mesh.envoy.retention.admissions import ListenerLayout

_PREFIX = "type.googleapis.com/envoy."

SECRET = _PREFIX + "extensions.transport_sockets.tls.v3.Secret"
CLUSTER = _PREFIX + "config.cluster.v3.Cluster"
ENDPOINTS = _PREFIX + "config.endpoint.v3.ClusterLoadAssignment"
LISTENER = _PREFIX + "config.listener.v3.Listener"
ROUTES = _PREFIX + "config.route.v3.RouteConfiguration"
FILTER = _PREFIX + "config.core.v3.TypedExtensionConfig"
"""The configuration of a filter, separate from its listener: changing it closes no connections."""
ROOTS = "roots"
"""The name of the secret with the mesh's CAs, and the beginning of those that have the CAs of peers."""

ORDER = (CLUSTER, ENDPOINTS, SECRET, LISTENER, FILTER, ROUTES)
"""Additions are sent in this order, so that every referenced resource exists; removals in the reverse."""


class Resource(NamedTuple):
    """One resource as it goes over the wire.

    `encoded` is a whole `envoy.service.discovery.v3.Resource`, with name, version and body: a delta response is a few
    fields around such resources, which are encoded once for all proxies. Equal versions mean equal resources. The same
    object is sent to every proxy that needs the resource, so `is` detects most of what did not change.
    """

    name: str
    version: str
    encoded: bytes
    comes_last: bool = False
    """Whether it is sent after other changes.

    A cluster that only leads to others must not replace one before those have their endpoints, a filter must not
    lose its providers while routes still need them, and a listener must not close connections before routes deny them.
    """
    problems: tuple[str, ...] = ()
    """The features that it lacks because its Envoy is too old."""
    comes_alone: bool = False
    """Whether it has a response to itself: if Envoy rejects it, it may not apply the others in that response."""
    comes_first: bool = False
    """Whether it precedes the others that come alone.

    Envoy downloads a module only while a listener waits for it, and the rejection of any filter ends that wait.
    """
    tail: bytes = b""
    """The end of the encoding, which `encoded` lacks: a module, too large to be copied or hashed. It comes alone."""
    is_placeholder: bool = False
    """Whether it is only for an Envoy that has no version yet: another agent may have given it the real one."""
    failure: str = ""
    """For a plugin, the proxy's problem while Envoy rejects this resource, or has it as a placeholder."""
    layout: "ListenerLayout | None" = None
    """That of a listener with filter chains, unless it is a custom one."""
    decides_access: bool = False
    """Whether it is a listener that admits connections itself, and does not only lead to other proxies."""

    def __repr__(self) -> str:  # It may hold a key.
        return f"Resource({self.name!r}, {self.version[:16]!r}, {len(self.encoded)} bytes)"


Resources = Mapping[str, Mapping[str, Resource]]
"""By type URL and name. Has every kind of `ORDER`, possibly empty."""
NO_RESOURCES: Mapping[str, Resource] = {}
_SERIALS = count()
_FEW = 32
"""Up to this number of lookups, it does not pay to flatten layers."""


class SharedResources(dict[str, Resource]):
    """Resources of one kind that many Envoys get. They must not change once any has them."""

    __slots__ = ("changes", "serial")

    def __init__(self, resources: Mapping[str, Resource] = NO_RESOURCES) -> None:
        super().__init__(resources)
        self.serial = next(_SERIALS)
        self.changes: dict[int, Set[str]] = {}
        """The `changed_names` since some earlier ones, by their serials."""


class Layers(Mapping[str, Resource]):
    """The resources of one kind: a proxy's own, which hide shared ones of the same name."""

    __slots__ = ("own", "shared")

    def __init__(self, own: Mapping[str, Resource], shared: SharedResources) -> None:
        self.own, self.shared = own, shared

    def __getitem__(self, name: str) -> Resource:
        return self.own.get(name) or self.shared[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self.own.get(name) or self.shared.get(name, default)

    def __contains__(self, name: object) -> bool:
        return name in self.shared or name in self.own

    def __bool__(self) -> bool:
        return bool(self.shared or self.own)

    def __iter__(self) -> Iterator[str]:
        return iter(flatten(self))

    def __len__(self) -> int:
        return len(flatten(self))


def flatten(resources: Mapping[str, Resource]) -> Mapping[str, Resource]:
    """Return resources as a dictionary, which is quicker for work on all of them."""
    return {**resources.shared, **resources.own} if type(resources) is Layers else resources


def select(resources: Mapping[str, Resource], names: Collection[str]) -> tuple[Resource, ...]:
    """Return the resources with some names, which all exist."""
    if type(resources) is Layers and not resources.own:
        resources = resources.shared
    elif len(names) > _FEW:
        resources = flatten(resources)
    return tuple(map(resources.__getitem__, names))


def with_resources(resources: Mapping[str, Resource], more: Mapping[str, Resource]) -> Mapping[str, Resource]:
    """Return resources with some that are added or replaced, without copying the shared ones."""
    if not more:
        return resources
    return Layers({**resources.own, **more}, resources.shared) if type(resources) is Layers else {**resources, **more}


def with_version(resource: Resource, version: str) -> Resource:
    """Return a resource with another version; its encoding must begin with that field."""
    earlier = begin_field(1, resource.version.encode(), 0)
    encoded = begin_field(1, version.encode(), 0) + resource.encoded.removeprefix(earlier)
    return resource._replace(version=version, encoded=encoded)


def changed_names(old: Mapping[str, Resource], new: Mapping[str, Resource]) -> Set[str]:
    """Return the names of all resources that differ, and perhaps of some that are hidden."""
    if old is new:
        return frozenset()
    if type(old) is not Layers or type(new) is not Layers:
        return _compare(flatten(old), flatten(new))
    own: Set[str] = frozenset() if old.own is new.own else _compare(old.own, new.own)
    if old.shared is new.shared:
        return own
    if (shared := new.shared.changes.get(old.shared.serial)) is None:
        shared = new.shared.changes[old.shared.serial] = _compare(old.shared, new.shared)
    return shared | own if own else shared


def _compare(old: Mapping[str, Resource], new: Mapping[str, Resource]) -> Set[str]:
    if old == new:
        return frozenset()
    return {name for name, item in new.items() if (other := old.get(name)) is not item and other != item} | (
        old.keys() - new.keys()
    )
