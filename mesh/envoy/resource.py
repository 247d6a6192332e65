"""An encoded resource, and the kinds of resources in the order in which Envoy needs changes."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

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
    tail: bytes = b""
    """The end of the encoding, which `encoded` lacks: a module, too large to be copied or hashed. It comes alone."""
    is_placeholder: bool = False
    """Whether it is only for an Envoy that has no version yet: another agent may have given it the real one."""
    layout: "ListenerLayout | None" = None
    """That of a listener with filter chains, unless it is a custom one."""

    def __repr__(self) -> str:  # It may hold a key.
        return f"Resource({self.name!r}, {self.version[:16]!r}, {len(self.encoded)} bytes)"


Resources = Mapping[str, Mapping[str, Resource]]
"""By type URL and name. Has every kind of `ORDER`, possibly empty."""
