"""Registers and deregisters nodes, services and checks, and marks what each change affects."""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import cast

import msgspec

from model.commands import Command, CommandType, Record
from model.errors import RpcError
from model.kinds import CRITICAL, PASSING, SERF_HEALTH
from model.names import SERVERS_SERVICE, NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored, stored
from model.store import topics
from model.store.row_keys import (
    check_key,
    instance_key,
    placement_key,
)
from model.store.tables import Indexes, Journal, PrefixedIndexes
from model.store.topics import Topic
from model.structs.catalog import VIRTUAL_TAG, HealthCheck, Node, NodeService, ServiceAddress, ServiceRef, Weights
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from server.compat.releases import FIRST_VERSION, VERSION, Release
from server.state.all_namespaces import AllNamespaces
from server.state.catalog_hooks import CatalogHooks
from server.state.catalog_records import CapturedCatalog, to_registration
from server.state.catalog_tables import (
    ANY_CHANGE,
    LOCAL,
    NODE_CHECKS,
    NODE_EXTINCTION,
    SERVICE_EXTINCTION,
    CatalogTables,
    Instance,
    connect_name,
    kind_name,
    node_part,
    service_part,
)
from server.state.virtual_ips import VirtualIps

_PURGE_COST = 20
"""How many keys can be deleted in the time that one instance with its checks takes."""


class Catalog(CatalogTables):
    """The catalog's write side. `virtual_ips_enabled` returns whether services in the mesh get addresses.

    Imports from a `peer` are in a separate catalog within this one: names there may be the same as here. So are the
    instances of each namespace but `default`, whose catalog, the `root`, passes on the writes for them.
    """

    def __init__(
        self,
        journal: Journal,
        indexes: Indexes,
        virtual_ips: VirtualIps,
        virtual_ips_enabled: Callable[[], bool],
        peer: str = "",
        namespace: Stored = "",
        root: "Catalog | None" = None,
    ) -> None:
        own_indexes = PrefixedIndexes(journal, indexes, f"peer.{peer}:", LOCAL) if peer else indexes
        super().__init__(journal, own_indexes, namespace, root)
        self.peer = peer
        self.imported: dict[str, Catalog] = {}
        self._make_catalog: Callable[..., Catalog] = partial(
            Catalog, journal, indexes, virtual_ips, virtual_ips_enabled
        )
        self._all_namespaces: AllNamespaces | None = None
        self.virtual_ips = virtual_ips
        self._virtual_ips_enabled = virtual_ips_enabled
        self.hooks: CatalogHooks = root.hooks if root is not None else CatalogHooks()

    # Namespaces

    def within(self, namespace: Stored) -> CatalogTables:
        """Return the tables of a namespace, or for "*" the lists across all. An unknown one has only the nodes."""
        if not namespace:
            return self
        if namespace != ANY_NAMESPACE:
            return self._part(namespace)
        if self.peer:  # A peer's catalog may be dropped, so it must be in no reference cycle.
            return AllNamespaces(self._journal, self._indexes, self)
        if self._all_namespaces is None:
            self._all_namespaces = AllNamespaces(self._journal, self._indexes, self)
        return self._all_namespaces

    def _part(self, namespace: Stored) -> "Catalog":
        if namespace == self.namespace:
            return self
        return cast(Catalog, self.others.get(namespace) or self._make_catalog(self.peer, namespace, self))

    def _kept_part(self, namespace: Stored) -> "Catalog":
        """Return the catalog of a namespace that is about to get a row."""
        part = self._part(namespace)
        if part is not self:
            self.others[namespace] = part
        return part

    def _parts_on(self, node: str) -> list["Catalog"]:
        return cast(list[Catalog], self.others_on(node))

    def find_check(self, node: str, check_id: str, namespace: Stored) -> HealthCheck | None:
        """Return a check in any namespace."""
        return self.within(namespace).check(node, check_id)

    def namespace_of_check(self, node: str, check_id: str, namespace: Stored) -> Stored:
        """Return where the check is stored that an ID means in a namespace, which shares the node's own checks."""
        shared = self.check(node, check_id) if namespace else None
        is_shared = shared is not None and not shared.service_id and not self.find_check(node, check_id, namespace)
        return "" if is_shared else namespace

    def purge(self, index: int, namespace: Stored, limit: int) -> int:
        """Remove some instances of a namespace, or else its tables; return how many instances."""
        part = self._part(namespace)
        rows = list(islice(part.instances, max(1, limit // _PURGE_COST)))
        for row in rows:
            part.delete_service(index, row.node, row.service.id, namespace)
        if not rows and self.others.pop(namespace, None) is not None:
            self._journal.undo.append((self.others.__setitem__, namespace, part))
        return len(rows)

    # Commands

    def commands(self) -> list[Command]:
        """The commands for registration and deregistration."""
        return [
            Command(CommandType.REGISTER, RegisterRequest, self.register),
            Command(CommandType.DEREGISTER, DeregisterRequest, self.deregister),
        ]

    def for_peer(self, peer: str) -> "Catalog":
        """Return the catalog of a peer's imports; "" is this cluster itself. An unknown peer's is empty."""
        if peer == self.peer:
            return self
        return self.imported.get(peer) or self._make_catalog(peer)

    def writable_catalog(self, peer: str) -> "Catalog":
        """Return the catalog that a command about a peer changes."""
        if peer != self.peer and peer not in self.imported:
            self.imported[peer] = self._make_catalog(peer)
        return self.for_peer(peer)

    def forget_peer(self, index: int, peer: str) -> None:
        """Remove everything that was imported from a peer."""
        catalog = self.imported.get(peer)
        for node in catalog.nodes.rows() if catalog is not None else ():
            self.writable_catalog(peer).delete_node(index, node.node)

    def register(self, index: int, request: RegisterRequest) -> None:
        """Write a node and, if given, a service and checks. Raises RpcError."""
        if request.peer_name != self.peer:
            self.writable_catalog(request.peer_name).register(index, request)
            return
        if not request.skip_node_update or not self.has_node(request.node):
            self.put_node(index, to_node(request))
        if request.service is not None:
            self.put_service(index, request.node, request.service)
        for check in list_checks(request):
            self.validate_check(request.node, check)
            self.put_check(index, check)

    def validate_check(self, node: str, check: HealthCheck) -> None:
        """Raise RpcError unless a check can be registered with a node."""
        if NodeName(check.node) != NodeName(node):
            raise RpcError(
                f"Node '{check.node}' for check '{check.check_id}' doesn't match register request node '{node}'"
            )
        if not check.check_id:
            raise RpcError(
                f'failed inserting check on node "{node}": failed health check lookup: index error: '
                "object is missing a value for this index"
            )
        if check.service_id and self.within(check.namespace).instance(node, check.service_id) is None:
            raise RpcError(f"Unknown service ID '{check.service_id}' for check ID '{check.check_id}'")

    def deregister(self, index: int, request: DeregisterRequest) -> None:
        """Remove a service with its checks, or a check, or a node with its services and checks."""
        if request.peer_name != self.peer:
            self.writable_catalog(request.peer_name).deregister(index, request)
            return
        if request.service_id:
            self.delete_service(index, request.node, request.service_id, stored(request.namespace))
        elif request.check_id:
            self.delete_check(index, request.node, request.check_id, stored(request.namespace))
        else:
            self.delete_node(index, request.node)

    # Nodes

    def put_node(self, index: int, node: Node, replaces_external: bool = False) -> None:
        """Write a node. One with a known ID and a new name is renamed: its services and checks are removed.

        Raises RpcError when another node, which is alive, has the name. With `replaces_external`, a node without an
        agent does not count as alive.
        """
        old = self.node(node.node)
        if node.id:
            same_id = self.nodes_with_id(node.id)
            registered = same_id[0] if same_id else None
            if old is not None and old.id.lower() != node.id.lower():
                self._require_free_name(node, old, registered is not None, replaces_external)
            if registered is not None and NodeName(registered.node) != NodeName(node.node):
                self.delete_node(index, registered.node)
                old = registered if old is None else old
        if old is not None:
            updated = msgspec.structs.replace(
                node,
                locality=node.locality or old.locality,  # Older agents report no locality.
                create_index=old.create_index,
                modify_index=old.modify_index,
            )
            if updated == old:
                return
            node = msgspec.structs.replace(updated, modify_index=index)
        else:
            node = msgspec.structs.replace(node, create_index=index, modify_index=index)
        self.nodes.put(node)
        self._indexes.set(index, "nodes", f"{LOCAL}nodes")
        self._journal.touch(topics.NODES, topics.node_without_checks(NodeName(node.node)))
        self._touch_node(index, node.node)
        for instance in self.instances_on(node.node):
            self._touch_service(index, instance.node, instance.service)
        self._touch_shared(index, node.node)

    def _require_free_name(self, node: Node, owner: Node, renaming: bool, replaces_external: bool) -> None:
        health = self.check(owner.node, SERF_HEALTH)
        if health is not None and health.status == CRITICAL:
            return
        if health is None and replaces_external:
            return
        if not owner.id and not renaming:
            return
        raise RpcError(
            f'failed inserting node: Error while renaming Node ID: "{node.id}": Node name {node.node} '
            f"is reserved by node {owner.id} with name {owner.node} ({owner.address})"
        )

    def delete_node(self, index: int, node: str) -> None:
        """Remove a node, if it exists, with its services, checks, sessions and coordinates."""
        key = NodeName(node)
        if key not in self.nodes:
            return
        for part in (self, *self._parts_on(node)):
            for instance in part.instances_on(node):
                part.delete_service(index, node, instance.service.id, part.namespace)
        for check in self.checks_on(node):
            self.delete_check(index, node, check.check_id)
        for hook in self.hooks.on_node_deleted:
            hook(index, node)
        self.nodes.delete(key)
        self._indexes.set(index, "nodes", f"{LOCAL}nodes", NODE_EXTINCTION)
        self._indexes.drop(node_part(key))
        self._shared_indexes.drop(key)
        self._journal.touch(topics.NODES, topics.node(key), topics.node_itself(key), topics.node_without_checks(key))
        if self.hooks.sessions is not None:
            self.hooks.sessions.destroy_for_node(index, node)

    # Services

    def put_service(self, index: int, node: str, service: NodeService) -> None:
        """Write an instance. Raises RpcError when its node is not registered."""
        if service.namespace != self.namespace:
            self.hooks.require_namespace(service.namespace)
            self._kept_part(service.namespace).put_service(index, node, service)
            return
        if not self.has_node(node):
            raise RpcError("Missing node registration")
        key = instance_key(node, service.id)
        old = self.instances.get(key)
        if service.weights is None:
            service = msgspec.structs.replace(service, weights=Weights(passing=1, warning=1))
        service = self._with_virtual_ip(index, service)
        for transform in self.hooks.service_transforms:
            service = transform(index, service)
        if old is not None:
            updated = msgspec.structs.replace(
                service, create_index=old.service.create_index, modify_index=old.service.modify_index
            )
            if updated == old.service and self.hooks.is_unchanged(old.service, updated):
                return
            service = msgspec.structs.replace(updated, modify_index=index)
        else:
            service = msgspec.structs.replace(service, create_index=index, modify_index=index)
        if not self.has_instances(service.kind, service.service):
            self._indexes.set(index, f"kind_service_names.{kind_name(service.kind)}")
        before = self._presence(service) | (self._presence(old.service) if old is not None else {})
        self.hooks.on_instance_change(index, old.service if old is not None else None, service)
        self._note_replacement(old, self._put_instance(node, service))
        self._notify_presence_change(index, before)
        if old is not None:
            self._release_references(index, node, old.service, service)
            if old.service.service != service.service:
                for check in self._checks_by_instance.find(key):
                    self.put_check(index, check)
        self._mark_services_changed(index, node)
        self._touch_service(index, node, service)
        self._notify_server_change(index, service)

    def _put_instance(self, node: str, service: NodeService) -> Instance:
        self.instances.put(row := Instance(node, service))
        self._tags.pop(ServiceName(service.service), None)
        if self.namespace:
            self._root._placements.put(placement_key(node, self.namespace))
        return row

    def _notify_server_change(self, index: int, service: NodeService) -> None:
        if service.service == SERVERS_SERVICE and not self.namespace:
            for hook in self.hooks.on_server_change:
                hook(index)

    def release(self) -> Release:
        """Return the release whose rules apply to the log now: the first release until a server is registered."""
        if self.peer or self.namespace:
            return Release.LIKE_CONSUL_1_16  # The first one had neither.
        is_known = self.has_instances("", SERVERS_SERVICE)
        return Release.LIKE_CONSUL_1_16 if is_known and not self.has_first_release else Release.LIKE_CONSUL_1_14

    @property
    def has_first_release(self) -> bool:
        """True if a server of the first release is registered."""
        servers = self.named_instances("", SERVERS_SERVICE)
        return any((row.service.meta or {}).get(VERSION) == FIRST_VERSION for row in servers)

    def _with_virtual_ip(self, index: int, service: NodeService) -> NodeService:
        service_name = connect_name(service)
        if not service_name or not self._virtual_ips_enabled():
            return service
        address = self.virtual_ips.assign(index, service_name, self.peer, self.namespace)
        if not address:
            return service
        tagged_addresses = {
            **(service.tagged_addresses or {}),
            VIRTUAL_TAG: ServiceAddress(address=address, port=service.port),
        }
        return msgspec.structs.replace(service, tagged_addresses=tagged_addresses)

    def lacks_virtual_ip(self, service: NodeService) -> bool:
        """Return whether an instance would get another virtual address now than when it was written, or a first one."""
        service_name = connect_name(service)
        if not service_name or not self._virtual_ips_enabled():
            return False
        current = (service.tagged_addresses or {}).get(VIRTUAL_TAG)
        address = self.virtual_ips.address(service_name, peer=self.peer, namespace=service.namespace)
        return current is None or current.address != address

    def keeps_virtual_ip(self, service: ServiceRef) -> bool:
        """Return whether a service has instances or is in the mesh, or something else needs its virtual address."""
        key, part = ServiceName(service.name), self._part(service.namespace)
        is_registered = key in part._instances_by_name or key in part._instances_by_connect_name
        return is_registered or any(needs_address(service) for needs_address in self.hooks.needs_virtual_ip)

    def delete_service(self, index: int, node: str, service_id: str, namespace: Stored = "") -> None:
        """Remove an instance, if it exists, with its checks."""
        if namespace != self.namespace:
            self._part(namespace).delete_service(index, node, service_id, namespace)
            return
        key = instance_key(node, service_id)
        row = self.instances.get(key)
        if row is None:
            return
        for check in self._checks_by_instance.find(key):
            self.delete_check(index, node, check.check_id, namespace)
        before = self._presence(row.service)
        self.hooks.on_instance_change(index, row.service, None)
        self.instances.delete(key)
        self._note_replacement(row, None)
        self._notify_presence_change(index, before)
        self._mark_services_changed(index, node)
        self._touch_service(index, node, row.service)
        self._release_references(index, node, row.service, None)
        self._notify_server_change(index, row.service)
        if namespace and not self.has_instances_on(node):
            self._root._placements.delete(placement_key(node, namespace))
            self._indexes.drop(node_part(NodeName(node)))
            self._indexes.set(index, NODE_EXTINCTION)

    def _presence(self, service: NodeService) -> dict[str, tuple[bool, ...]]:
        """Return for each name of an instance whether a plain service has it, and whether the mesh serves it."""
        names = (service.service if not service.kind else "", connect_name(service))
        return {name: self._presence_of(name) for name in names if name}

    def _presence_of(self, name: str) -> tuple[bool, ...]:
        return self.has_instances("", name), self.is_in_mesh(name), self.is_all_native(name)

    def _notify_presence_change(self, index: int, before: dict[str, tuple[bool, ...]]) -> None:
        for name, presence in before.items():
            if self._presence_of(name) != presence:
                for hook in self.hooks.on_service_change:
                    hook(index, ServiceRef(name, self.namespace))

    def _mark_services_changed(self, index: int, node: str) -> None:
        self._indexes.set(index, "services", f"{LOCAL}services")
        self._touch(topics.SERVICES, topics.node_without_checks(NodeName(node)))
        self._touch_node(index, node)

    def _release_references(self, index: int, node: str, old: NodeService, new: NodeService | None) -> None:
        """Drop indexes and addresses that were only there for an instance that is gone or has changed."""
        name, served_name = ServiceName(old.service), ServiceName(connect_name(old))
        self._tags.pop(name, None)
        if new is None or ServiceName(new.service) != name or new.kind != old.kind:
            self._touch_service(index, node, old)
            if not self.has_instances(old.kind, old.service):
                self._indexes.set(index, f"kind_service_names.{kind_name(old.kind)}")
        if name not in self._instances_by_name:
            self._indexes.drop(service_part(name))
            self._indexes.set(index, SERVICE_EXTINCTION)
        if served_name and (new is None or ServiceName(connect_name(new)) != served_name):
            self._connect_indexes.set(index, served_name)
            self._touch(topic := topics.connect(served_name))
            self._journal.note_row(topics.within(self.namespace, topic), instance_key(node, old.id))
            if served_name not in self._instances_by_connect_name:
                self._connect_indexes.drop(served_name)
                self._indexes.set(index, SERVICE_EXTINCTION)
        for unused in dict.fromkeys((name, served_name)):
            # The folded name is passed on purpose: an entry with capitals has never kept an address here.
            if (
                unused
                and not self.keeps_virtual_ip(ServiceRef(unused, self.namespace))
                and (unused == served_name or self.release() > Release.LIKE_CONSUL_1_14)
            ):
                self.virtual_ips.release(index, unused, self.peer, self.namespace)

    # Checks

    def put_check(self, index: int, check: HealthCheck) -> None:
        """Write a check; sessions that depend on it end when it is critical.

        Raises RpcError when its node or service is not registered.
        """
        if check.namespace != self.namespace:
            self.hooks.require_namespace(check.namespace)
            if not check.service_id:
                raise RpcError(f"Check '{check.check_id}' of a node cannot be in a namespace")
            self._part(check.namespace).put_check(index, check)
            return
        node = self.node(check.node)
        if node is None:
            raise RpcError("Missing node registration")
        check = msgspec.structs.replace(check, node=node.node, status=check.status or CRITICAL)
        if check.service_id:
            instance = self.instance(check.node, check.service_id)
            if instance is None:
                raise RpcError("Missing service registration")
            check = msgspec.structs.replace(
                check, service_name=instance.service.service, service_tags=instance.service.tags
            )
        old = self.check(check.node, check.check_id)
        if old is not None:
            updated = msgspec.structs.replace(check, create_index=old.create_index, modify_index=old.modify_index)
            if updated == old:
                return
            check = msgspec.structs.replace(updated, modify_index=index)
        else:
            check = msgspec.structs.replace(check, create_index=index, modify_index=index)
        self.checks.put(check)
        if check.status != (old.status if old else PASSING):
            self._note_replacement(old, check)
        self._mark_check_changed(index, check)
        if old is not None and (old.service_id != check.service_id or old.service_name != check.service_name):
            self._mark_check_changed(index, old)
        if check.status == CRITICAL and self.hooks.sessions is not None:
            self.hooks.sessions.destroy_for_check(index, check.node, check.check_id, self.namespace)

    def delete_check(self, index: int, node: str, check_id: str, namespace: Stored = "") -> None:
        """Remove a check, if it exists; sessions that depend on it end."""
        if namespace != self.namespace:
            self._part(namespace).delete_check(index, node, check_id, namespace)
            return
        row = self.checks.delete(check_key(node, check_id))
        if row is None:
            return
        if row.status != PASSING:
            self._note_replacement(row, None)
        self._mark_check_changed(index, row)
        if self.hooks.sessions is not None:
            self.hooks.sessions.destroy_for_check(index, node, check_id, namespace)

    def _mark_check_changed(self, index: int, check: HealthCheck) -> None:
        self._indexes.set(index, "checks", f"{LOCAL}checks")
        self._touch(topics.CHECKS)
        self._journal.note_row(topics.within(self.namespace, topics.CHECKS), check_key(check.node, check.check_id))
        self._touch_node(index, check.node)
        if check.service_id:
            instance = self.instance(check.node, check.service_id)
            instances = [instance] if instance is not None else []
        else:
            instances = self.instances_on(check.node)
            self._shared_indexes.set(index, NODE_CHECKS)
            self._journal.touch(topics.NODE_CHECKS)
            self._touch_shared(index, check.node)
        for instance in instances:
            self._touch_service(index, instance.node, instance.service, is_for_check=True)
        if check.service_name and not (instances and instances[0].service.service == check.service_name):
            name = ServiceName(check.service_name)  # Its instance is gone, or has another name now.
            self._touch(topics.service(name))
            if name in self._instances_by_name:
                self._indexes.set(index, service_part(name))

    # Change notifications

    def _note_replacement(self, old: Instance | HealthCheck | None, new: Instance | HealthCheck | None) -> None:
        if not self.peer:
            self._journal.note_replacement(old, new)

    def _touch(self, *touched: Topic) -> None:
        self._journal.touched.update(topics.touched_in(self.namespace, *touched) if self.namespace else touched)

    def _touch_node(self, index: int, node: str) -> None:
        name = NodeName(node)
        self._indexes.set(index, node_part(name))
        self._touch(topics.node(name))
        if self.namespace:
            self._root._indexes.set(index, ANY_CHANGE)

    def _touch_shared(self, index: int, node: str) -> None:
        """Mark a change of a node, or of its own checks, in the other namespaces."""
        name = NodeName(node)
        self._shared_indexes.set(index, name)
        self._journal.touch(topics.node_itself(name))
        for part in self._parts_on(node):
            self._indexes.set(index, ANY_CHANGE)
            for instance in part.instances_on(node):
                part._touch_service(index, instance.node, instance.service)

    def _touch_service(self, index: int, node: str, service: NodeService, is_for_check: bool = False) -> None:
        name, kind = ServiceName(service.service), kind_name(service.kind)
        self._indexes.set(index, service_part(name), f"{LOCAL}service_kind.{kind}", f"service_kind.{kind}")
        self._touch(topic := topics.service(name), topics.service_kind(service.kind))
        self._journal.note_row(topics.within(self.namespace, topic), key := instance_key(node, service.id))
        if not is_for_check:
            self._touch(topics.service_without_checks(name))
        served_name = ServiceName(connect_name(service))
        if served_name:
            self._connect_indexes.set(index, served_name)
            self._touch(topic := topics.connect(served_name))
            self._journal.note_row(topics.within(self.namespace, topic), key)

    # Snapshots

    def records(self) -> list[Record]:
        """Each node, followed by a record for each of its services and checks."""
        return [Record(CommandType.REGISTER, RegisterRequest, self._capture, self._load, to_registration)]

    def _capture(self) -> CapturedCatalog:
        return CapturedCatalog([*(imported for _, imported in sorted(self.imported.items())), self])

    def _load(self, request: RegisterRequest) -> None:
        if request.peer_name != self.peer:
            self.writable_catalog(request.peer_name)._load(request)
            return
        node = msgspec.structs.replace(
            to_node(request), create_index=request.create_index, modify_index=request.modify_index
        )
        key = NodeName(node.node)
        self.nodes.put(node)
        self._indexes.raise_to(node.modify_index, "nodes", f"{LOCAL}nodes", node_part(key))
        if request.service is not None:
            self._kept_part(request.service.namespace)._load_service(request.node, request.service)
        for check in list_checks(request):
            self._part(check.namespace)._load_check(request.node, check)

    def _load_check(self, node: str, check: HealthCheck) -> None:
        if (check.service_id or self.namespace) and self.instance(node, check.service_id) is None:
            raise RpcError(f"check {check.check_id!r} is of service {check.service_id!r}, which is not registered")
        self.checks.put(check)
        parts = ["checks", f"{LOCAL}checks", node_part(NodeName(node))]
        if check.service_name:
            parts.append(service_part(ServiceName(check.service_name)))
        self._indexes.raise_to(check.modify_index, *parts)

    def _load_service(self, node: str, service: NodeService) -> None:
        self._put_instance(node, service)
        name, kind = ServiceName(service.service), kind_name(service.kind)
        parts = ("services", f"{LOCAL}services", node_part(NodeName(node)), service_part(name))
        kinds = (f"{LOCAL}service_kind.{kind}", f"service_kind.{kind}", f"kind_service_names.{kind}")
        self._indexes.raise_to(service.modify_index, *parts, *kinds)


def to_node(request: RegisterRequest) -> Node:
    """Return the node of a registration."""
    return Node(
        id=request.id,
        node=request.node,
        address=request.address,
        datacenter=request.datacenter,
        tagged_addresses=request.tagged_addresses,
        meta=request.node_meta,
        locality=request.locality,
        peer_name=request.peer_name,
    )


def list_checks(request: RegisterRequest) -> list[HealthCheck]:
    """Return the checks of a registration."""
    return [*([request.check] if request.check else ()), *(request.checks or ())]
