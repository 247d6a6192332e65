"""The destinations that a transparent proxy is configured for, and what happens to calls to others."""

import functools
from collections.abc import Callable, Iterable

import msgspec

from mesh.policies import selection
from mesh.snapshot.calls.allowed_upstreams import AllowedUpstreams
from model.budget import charge
from model.namespaces import Stored, spelled
from model.structs.config_entries import ExternalHost, ExternalPort, MeshConfigEntry
from model.structs.workload_policy import PolicyEgress


class _Patterns:
    """Patterns `NAMESPACE/NAME`, of which those that begin with `~` exclude; without any, everything matches."""

    def __init__(self, patterns: Iterable[str], is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own
        self._names: dict[tuple[bool, str], set[str]] = {}
        """By whether they exclude, and their namespace."""
        for pattern in patterns:
            namespace, _, name = pattern.removeprefix("~").partition("/")
            self._names.setdefault((pattern.startswith("~"), namespace), set()).add(name)

    def match(self, namespace: str, name: str) -> bool:
        return not self._names or (self._has(False, namespace, name) and not self._has(True, namespace, name))

    def names(self, namespace: str, name: str) -> bool:
        """Return whether a pattern has a name without any wildcard for it."""
        return bool(self._names) and any(name in self._names.get((False, x), ()) for x in (namespace, "*", "."))

    def _has(self, excludes: bool, namespace: str, name: str) -> bool:
        for item in (namespace, "*", "."):
            names = self._names.get((excludes, item))
            if names and not names.isdisjoint(_list_patterns(name)) and (item != "." or self._is_own(namespace)):
                return True
        return False


@functools.lru_cache(16_384)
def _list_patterns(name: str) -> tuple[str, ...]:
    labels = name.split(".")
    return name, "*", *(".".join(("*", *labels[start:])) for start in range(1, len(labels)))


def effective_egress(policies: selection.Policies) -> PolicyEgress:
    """Return the `Egress` of a proxy's most specific workload-policy, with the outbound policy that applies."""
    egress = selection.egress(policies) or PolicyEgress()
    return msgspec.structs.replace(egress, outbound_policy=selection.outbound_policy(policies))


@functools.lru_cache(256)
def narrow_upstreams(allowed: AllowedUpstreams, hosts: tuple[str, ...], namespace: Stored) -> AllowedUpstreams:
    """Return those that the `hosts` of an `Egress` include. Equal lists become one object, which compares quickly."""
    if not hosts:
        return allowed
    charge(len(allowed.services))
    patterns = _Patterns(hosts, spelled(namespace).__eq__)
    services = tuple(item for item in allowed.services if patterns.match(spelled(item.namespace), item.name))
    return msgspec.structs.replace(allowed, services=services)


class EgressFilter:
    """The `effective_egress` of a proxy, or the mesh's setting. The functions tell its namespace and its home."""

    def __init__(
        self, egress: PolicyEgress, is_own: Callable[[str], bool], is_home: Callable[[str], bool], mesh: MeshConfigEntry
    ) -> None:
        self._is_home = is_home
        self._services = _Patterns(egress.hosts or (), is_own)
        self._hosts = _Patterns(egress.external_hosts or (), is_home)
        policy, is_closed = egress.outbound_policy, mesh.transparent_proxy.mesh_destinations_only
        self.passes_through = not is_closed and policy != selection.REGISTRY_ONLY
        """Whether calls to other destinations go where they were dialed."""
        self.is_registry_only = not is_closed and policy == selection.REGISTRY_ONLY
        """Whether only calls to Kubernetes' other Services do."""
        self.is_overruled = is_closed and policy == selection.ALLOW_ANY
        """Whether the policy would open what the mesh closes."""

    def includes_service(self, namespace: Stored, name: str) -> bool:
        """Return whether the proxy is configured for a service."""
        return self._services.match(spelled(namespace), name)

    def names_service(self, namespace: Stored, name: str) -> bool:
        """Return whether one of the included services is listed by its name."""
        return self._services.names(spelled(namespace), name)

    def includes_host(self, namespace: str, host: str) -> bool:
        """Return whether the proxy is configured for a host name that a Kubernetes namespace defines."""
        return self._hosts.match(namespace, host)

    def visible_ports(self, external: ExternalHost) -> list[ExternalPort]:
        """Return the ports of an external host that the proxy is configured for."""
        is_included = self.includes_host(external.source or external.owner, external.host)
        ports = external.ports if is_included else None
        return [port for port in ports or () if not port.export_to or any(map(self._is_home, port.export_to))]
