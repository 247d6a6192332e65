"""Gives the services of mirrored namespaces the protocols that their Services declare.

These are no documents: each is the field `Declared` of one service-defaults entry, which applies where nothing else
sets a protocol. So a change of a Service costs one write, however many there are.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from http_client.api.protocol import ApiError
from kubernetes_controller.client.informer import Index
from kubernetes_controller.client.objects import Pod, Service
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.services.port_protocols import OPAQUE_PORTS, declared_protocol
from kubernetes_controller.services.sync import ServiceSync
from mesh.naming import service_label
from mesh.services.ports import MAX_PORTS, is_port_name
from model.kinds import EntryKind
from model.namespaces import spelled

RESYNC_INTERVAL = 60.0
"""Seconds after which deleted entries are restored."""
_PATH = f"/v1/config/{EntryKind.SERVICE_DEFAULTS}"


def declare_protocols(
    service: Service, named: Collection[str], opaque: str = "", pods: Iterable[Pod] = ()
) -> dict[str, Any]:
    """Return the protocols of a Service as the field `Declared` has them; empty if all ports are plain TCP.

    `named` are the ports that do not lead to the default one. Linkerd's opaque ports are TCP: those that the Service or
    one of its `pods` lists, or else those in its namespace's list `opaque`.
    """
    selected = [pod for pod in pods if service.spec.selector.items() <= pod.metadata.labels.items()]
    tcp_ports = (port for port in service.spec.ports if port.protocol == "TCP")
    protocols = {port.name: declared_protocol(service, port, opaque, selected) for port in tcp_ports}
    if set(protocols.values()) <= {"tcp"}:
        return {}
    defaults = {protocol for name, protocol in protocols.items() if name not in named}
    default = defaults.pop() if len(defaults) == 1 else "tcp"
    names = sorted(filter(is_port_name, named))[:MAX_PORTS]
    ports = [{"Name": name.lower(), "Protocol": protocols.get(name, "tcp")} for name in names]
    return {"Protocol": default, **({"Ports": ports} if ports else {})}


class ProtocolSync:
    """Keeps the declared protocols up to date, one Kubernetes namespace at a time."""

    def __init__(
        self, context: ControllerContext, keeper: NamespaceKeeper, identities: ServiceOwners, services: ServiceSync
    ) -> None:
        self._context = context
        self._cluster = context.cluster
        self._keeper = keeper
        self._map = keeper.map
        self._mesh_services = services.mesh_services
        self._owner_of = identities.owner_of
        self._services = Index[str, Service](lambda item: item.metadata.namespace if item.spec.selector else None)
        self._opaque_pods = Index[str, Pod](lambda pod: pod.metadata.namespace if _opaque_ports(pod) else None)
        self.refused: set[str] = set()
        """The services whose protocols contradict other entries."""
        self.changed = Signal[str]()
        """Emits a service whose protocols have changed, or cannot."""
        queue = self._queue = context.reconciler.add("declaring protocols in", self.sync, after=[services.synced.wait])
        queue.watch(context.informers.services, self._service_changed)
        queue.watch(context.informers.pods, self._pod_changed)
        queue.watch(context.informers.namespaces, lambda _, item: self._requeue(item.metadata.name) if item else None)
        queue.watch(self._mesh_services.changed, lambda service: self._requeue(service[0]))
        resync = context.reconciler.add_singleton("resyncing protocols", self._resync, resync=RESYNC_INTERVAL)
        resync.trigger_on(keeper.changed)

    def _requeue(self, namespace: str) -> None:
        if self._map.is_mirrored(namespace) or self._map.is_moving(namespace):
            self._queue.add(namespace)

    async def _resync(self) -> None:
        """Sync all namespaces, including those whose Services were deleted while no controller was running."""
        for namespace in {*self._services, *self._keeper.list_mirrored()}:
            self._requeue(namespace)

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        self._services.update(before, after)
        old, new = (item and (item.spec, _opaque_ports(item)) for item in (before, after))
        if old != new and (service := after or before):
            self._requeue(service.metadata.namespace)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        self._opaque_pods.update(before, after)
        if _opaque_ports(before) != _opaque_ports(after) and (pod := after or before):
            self._requeue(pod.metadata.namespace)

    def is_idle(self) -> bool:
        """Return whether all protocols that are known have been written."""
        return self._queue.idle.is_set()

    async def sync(self, namespace: str) -> None:
        """Write the differences for one Kubernetes namespace. Raises ApiError, also if a change is refused."""
        target = self._map.mirror(namespace)
        wanted = self._list_wanted(namespace)
        try:
            rows = await self._cluster.get(_PATH, **self._scope(target)) or ()
        except ApiError as error:
            if error.status == 400:  # Namespaces are not enabled.
                return
            raise
        present = {row["Name"]: row for row in rows}
        # A namespace's other Services are declared too: routes may lead to them before they have Pods.
        is_in_mesh = any(self._mesh_services.is_called(service.metadata.key) for service, _ in wanted.values())
        refusals = []
        for name in sorted(wanted.keys() | present.keys()):
            (service, declared), row = wanted.get(name, (None, {})), present.get(name, {})
            current = row.get("Declared") or {}
            is_ours = current.get("Source") == self._context.cluster_id if current else is_in_mesh
            declared = declared and {**declared, "Source": self._context.cluster_id}
            label = service_label(name, target)
            if not is_ours or declared == current:
                self.refused.discard(label)
                continue
            try:
                await self._write(name, target, row, declared)
            except ApiError as error:
                refusals.append(error)
                if error.status and service is not None:
                    text = f"cannot get the protocols that its ports declare: {error}"
                    await self._context.events.warn(
                        "Service", "v1", service.metadata, "NotTranslated", text, is_lasting=True
                    )
                if not (error.status and current) or label in self.refused:
                    continue
                self.refused.add(label)
            else:
                self.refused.discard(label)
            self.changed.emit(label)
        if refusals:
            raise refusals[0]

    def _scope(self, target: str) -> dict[str, str]:
        """Return the parameters for one of lictor's namespaces.

        Servers refuse `ns` until namespaces are enabled, which shows that all agents know declarations. In place of
        another mesh they do anyway, and its users expect their protocols in `default` from the start.
        """
        return {} if self._context.settings.injection.replaces and not target else {"ns": spelled(target)}

    def _list_wanted(self, namespace: str) -> Mapping[str, tuple[Service, dict[str, Any]]]:
        """Return a namespace's Services and their protocols, by the names of their services."""
        opaque = self._context.get_namespace(namespace).annotations.get(OPAQUE_PORTS, "")
        pods = self._opaque_pods.get(namespace)
        is_shared = self._map.is_shared(self._map.mirror(namespace))
        wanted = {}
        for service in sorted(self._services.get(namespace), key=lambda item: item.metadata.name):
            key = service.metadata.key
            name = self._mesh_services.name(key)
            later = [port.name for port in service.spec.ports if port.protocol == "TCP"][1:]
            named = self._mesh_services.ports(key) if name else later
            if (name or key[1] not in wanted) and not (is_shared and self._owner_of(name or key[1], namespace)):
                wanted[name or key[1]] = service, declare_protocols(service, named, opaque, pods)
        return wanted

    async def _write(self, name: str, target: str, row: Mapping[str, Any], declared: Mapping[str, Any]) -> None:
        """Replace the declaration in an entry, which is deleted if nothing else is in it."""
        params = {**self._scope(target), "cas": row.get("ModifyIndex", 0)}
        if declared or any(value for key, value in row.items() if key not in _GENERAL_FIELDS):
            entry = {**row, "Kind": EntryKind.SERVICE_DEFAULTS, "Name": name, "Declared": declared}
            is_written = await self._cluster.put("/v1/config", entry, **params)
        else:
            is_written = await self._cluster.call("DELETE", f"{_PATH}/{name}", params)
        if not is_written:
            raise ApiError(f"the entry {EntryKind.SERVICE_DEFAULTS}/{name} was changed at the same time", 0)


_GENERAL_FIELDS = ("Kind", "Name", "Namespace", "Partition", "Declared", "Hash", "CreateIndex", "ModifyIndex")


def _opaque_ports(item: Service | Pod | None) -> str | None:
    return None if item is None else item.metadata.annotations.get(OPAQUE_PORTS)
