"""Which Services are in the mesh, under which names, and which are subsets of such a service.

A canary has a Service of its own beside the one for all versions: `web-v2` has the selector of `web` plus one more
label. Its Pods are the service `web`, so calls to `web-v2` in the mesh go to the instances of `web` that have the
label. A second Service for all Pods stands for all instances.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, ItemsView, Iterable

from kubernetes_controller.client.objects import Service
from kubernetes_controller.services.registrations import METADATA_KEY, Registrations
from mesh.documents.names import INVALID_KIND, Part, Unresolved
from model.kinds import CONNECT_PROXY, PASSING

Key = tuple[str, str]


class MeshServices:
    """The names and ports of Services in the mesh, learned from their registrations."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        """`on_change` is called when documents may now resolve to different services."""
        self._on_change = on_change
        self._names: dict[Key, str] = {}
        self._ports: dict[Key, frozenset[str]] = {}
        self.synced = asyncio.Event()
        """Set once all Services have been registered."""

    def update(self, key: Key, registrations: Registrations) -> None:
        """Record a Service's mesh name once one of its Pods is ready in the mesh.

        The name is kept while all Pods are down, so that callers do not bypass the mesh.
        """
        proxies = [
            body["Service"]["Proxy"]
            for body in registrations.values()
            if body["Service"].get("Kind") == CONNECT_PROXY and body["Check"]["Status"] == PASSING
        ]
        before = self._names.get(key, ""), self._ports.get(key, frozenset())
        after = before if registrations else ("", frozenset[str]())
        if proxies:
            ports = (port for proxy in proxies for port in proxy.get("LocalServicePorts", ()) if not port["Default"])
            after = min(proxy["DestinationServiceName"] for proxy in proxies), frozenset(port["Name"] for port in ports)
        if after != before:
            self._names[key], self._ports[key] = after
            if not registrations:
                del self._names[key], self._ports[key]
            self._on_change()

    def name(self, key: Key) -> str:
        """Return the mesh name of a Service; "" if it is not in the mesh."""
        return self._names.get(key, "")

    def ports(self, key: Key) -> frozenset[str]:
        """Return the named ports of a Service's mesh service, without the default one."""
        return self._ports.get(key, frozenset())


Labels = ItemsView[str, str]


class SelectorIndex:
    """An index of the selectors of Services in the mesh, which finds the Services that are subsets of others."""

    def __init__(self, services: Iterable[Service], mesh_services: MeshServices) -> None:
        self._mesh_services = mesh_services
        self._by_name: dict[Key, list[Labels]] = {}
        """By namespace and name in the mesh."""
        self._by_label: dict[tuple[str, str, str], list[Service]] = {}
        """By namespace and the Service's least common selector label: some labels are shared by all Services."""
        named = [(service, name) for service in services if (name := mesh_services.name(service.metadata.key))]
        label_counts = Counter(
            (service.metadata.namespace, *label) for service, _ in named for label in service.spec.selector.items()
        )
        for service, name in named:
            namespace, labels = service.metadata.namespace, service.spec.selector.items()
            self._by_name.setdefault((namespace, name), []).append(labels)
            if labels:
                rarest = min(((namespace, *label) for label in labels), key=lambda label: label_counts[label])
                self._by_label.setdefault(rarest, []).append(service)

    def find_subset(self, service: Service) -> Part | None:
        """Return the mesh service and labels that a Service stands for; None if it is not a subset.

        Raises Unresolved for a subset that the catalog cannot express.
        """
        namespace, own_name = service.metadata.key
        selected = service.spec.selector.items()
        candidates = [candidate for label in selected for candidate in self._by_label.get((namespace, *label), ())]
        supersets = [
            candidate
            for candidate in candidates
            if candidate.spec.selector.items() <= selected and candidate is not service
        ]
        base = max(
            supersets, key=lambda candidate: (len(candidate.spec.selector), candidate.metadata.name), default=service
        ).metadata.key
        mesh_name = self._mesh_services.name(service.metadata.key) or self._mesh_services.name(base)
        if mesh_name in ("", own_name):
            return None
        common = set(selected).intersection(*self._by_name[namespace, mesh_name])
        extra_labels = {key: value for key, value in selected if (key, value) not in common}
        if unknown := [key for key in extra_labels if not METADATA_KEY.fullmatch(key)]:
            raise Unresolved(
                INVALID_KIND, f"selects part of {mesh_name!r} by the label {unknown[0]}, which is not in the catalog"
            )
        return Part(mesh_name, extra_labels)
