"""The destinations that a transparent proxy is configured for, and what happens to calls to others."""

from collections.abc import Iterable

from mesh.entries.external_hosts import covers
from mesh.policies import selection
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.hosts import home_of
from model.namespaces import spelled
from model.structs.workload_policy import PolicyEgress


class _Patterns:
    """Patterns `NAMESPACE/NAME`, of which those that begin with `~` exclude; without any, everything matches."""

    def __init__(self, patterns: Iterable[str], own: str) -> None:
        self._names: dict[tuple[bool, str], set[str]] = {}
        """By whether they exclude, and their namespace."""
        for pattern in patterns:
            namespace, _, name = pattern.removeprefix("~").partition("/")
            self._names.setdefault((pattern.startswith("~"), own if namespace == "." else namespace), set()).add(name)

    def match(self, namespace: str, name: str) -> bool:
        return not self._names or (self._has(False, namespace, name) and not self._has(True, namespace, name))

    def _has(self, excludes: bool, namespace: str, name: str) -> bool:
        groups = (self._names.get((excludes, item), ()) for item in (namespace, "*"))
        return any(name in group or any(covers(pattern, name) for pattern in group) for group in groups)


class Scope:
    """The `Egress` of a proxy's workload-policy, or the mesh's setting."""

    def __init__(self, draft: Draft) -> None:
        egress = selection.egress(draft.policies) or PolicyEgress()
        self._services = _Patterns(egress.hosts or (), spelled(draft.namespace))
        self._hosts = _Patterns(egress.external_hosts or (), home_of(draft))
        policy, is_closed = (
            selection.outbound_policy(draft.policies),
            draft.mesh.transparent_proxy.mesh_destinations_only,
        )
        if is_closed and policy == selection.ALLOW_ANY:
            draft.add_problem(f"the outbound policy {policy} has no effect, as the mesh has MeshDestinationsOnly")
        self.passes_through = not is_closed and policy != selection.REGISTRY_ONLY
        """Whether calls to other destinations go where they were dialed. A policy cannot open what the mesh closes."""

    def includes_service(self, namespace: str, name: str) -> bool:
        """Return whether the proxy is configured for a service; `namespace` is in stored form."""
        return self._services.match(spelled(namespace), name)

    def includes_host(self, owner: str, host: str) -> bool:
        """Return whether the proxy is configured for an external host."""
        return self._hosts.match(owner, host)
