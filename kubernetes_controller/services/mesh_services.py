"""Which Services are in the mesh, and under which names."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.services.registrations import Registrations
from model.kinds import CONNECT_PROXY, PASSING


class _Instance(NamedTuple):
    """What a Pod's registration says about its Service: its name, and those of its other ports."""

    name: str
    ports: frozenset[str]


class MeshServices:
    """The names and ports of Services in the mesh, learned from their registrations."""

    def __init__(self) -> None:
        self._pods: dict[Key, dict[str, _Instance | None]] = {}
        """None for Pods that are not ready."""
        self._ready: dict[Key, Counter[_Instance]] = {}
        self._services: dict[Key, _Instance] = {}
        self._unproxied: dict[Key, frozenset[str]] = {}
        """The named ports of the Services that have endpoints without a proxy."""
        self._routed: frozenset[Key] = frozenset()
        self.changed = Signal[Key]()
        """Emits a Service whose name or ports have changed, or whether it `is_called`."""
        self.resolution_changed = Signal[()]()
        """Emitted when documents may now resolve to different services."""

    def update(self, key: Key, registrations: Registrations, pod: str = "") -> None:
        """Record the registrations of one Pod of a Service, which is in the mesh once one of them is ready there.

        Its name is kept while all Pods are down, so that callers do not bypass the mesh.
        """
        pods, ready = self._pods.setdefault(key, {}), self._ready.setdefault(key, Counter())
        if (old := pods.pop(pod, None)) is not None:
            ready -= Counter([old])
        if registrations:
            pods[pod] = new = next(_ready_instances(registrations), None)
            ready.update([new] if new is not None else [])
        before = self._services.get(key)
        if ready:
            ports = frozenset(port for instance in ready for port in instance.ports)
            self._services[key] = _Instance(min(instance.name for instance in ready), ports)
        elif not pods:
            del self._pods[key], self._ready[key]
            self._services.pop(key, None)
        if self._services.get(key) != before:
            self.resolution_changed.emit()
            self.changed.emit(key)

    def set_unproxied(self, key: Key, ports: frozenset[str] | None) -> None:
        """Record the named ports of a Service with endpoints that have no proxy; None if it has no such endpoints."""
        before, ports_before = self.is_called(key), self.ports(key)
        self._unproxied.pop(key, None)
        if ports is not None:
            self._unproxied[key] = ports
        if key in self._routed and (before, ports_before) != (self.is_called(key), self.ports(key)):
            self.changed.emit(key)
            if ports_before != self.ports(key):
                self.resolution_changed.emit()

    def set_routed(self, keys: frozenset[Key]) -> None:
        """Record the Services that documents name."""
        changed, self._routed = keys ^ self._routed, keys
        for key in changed & self._unproxied.keys():
            self.changed.emit(key)

    def is_unproxied(self, key: Key) -> bool:
        """Return whether a Service is outside the mesh, and has endpoints."""
        return key in self._unproxied and not self.name(key)

    def is_called(self, key: Key) -> bool:
        """Return whether proxies route the calls to a Service: it is in the mesh, or documents name it."""
        return bool(self.name(key)) or (key in self._routed and key in self._unproxied)

    def name(self, key: Key) -> str:
        """Return the mesh name of a Service; "" if it is not in the mesh."""
        return self._services[key].name if key in self._services else ""

    def ports(self, key: Key) -> frozenset[str]:
        """Return the named ports of a Service's mesh service, without the default one."""
        return self._services[key].ports if key in self._services else self._unproxied.get(key, frozenset())


def _ready_instances(registrations: Registrations) -> Iterator[_Instance]:
    for body in registrations.values():
        service = body["Service"]
        proxy = service.get("Proxy", {})
        if (service.get("Kind") == CONNECT_PROXY or "Connect" in service) and body["Check"]["Status"] == PASSING:
            ports = proxy.get("LocalServicePorts") or service.get("Ports", ())
            names = frozenset(port["Name"] for port in ports if not port["Default"])
            yield _Instance(proxy.get("DestinationServiceName") or service["Service"], names)
