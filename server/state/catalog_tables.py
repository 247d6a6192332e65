"""The catalog's tables, and the reads that the catalog and health endpoints are built on.

Names of nodes and services ignore case. Every read returns the index at which its result last changed,
and tracks on the watch what it has read.
"""

from collections.abc import Iterable

import msgspec

from model.kinds import CONNECT_PROXY
from model.names import NodeName, ServiceName
from model.store import topics
from model.store.row_keys import (
    CheckKey,
    InstanceKey,
    check_key,
    instance_key,
    kind_and_name,
)
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService, ServiceNode, Weights

LOCAL = "peer.~:"
"""The prefix of index rows about this cluster's own nodes, as opposed to imported ones."""
SERVICE_EXTINCTION = f"{LOCAL}service_last_extinction"
NODE_EXTINCTION = f"{LOCAL}node_last_extinction"


def service_part(name: ServiceName) -> str:
    """Return the key of a service's index row, as Consul's snapshots have it."""
    return f"{LOCAL}service.{name}"


def node_part(name: NodeName) -> str:
    """Return the key of a node's index row, as Consul's snapshots have it."""
    return f"{LOCAL}node.{name}"


class PeerIndexes(Indexes):
    """The index rows of a peer's imports: stored among all others, as `peer.<name>:…`."""

    def __init__(self, journal: Journal, all_indexes: Indexes, peer: str) -> None:
        super().__init__(journal)
        self._all_indexes = all_indexes
        self._prefix = f"peer.{peer}:"

    def _with_prefix(self, names: tuple[str, ...]) -> list[str]:
        return [self._prefix + name.removeprefix(LOCAL) for name in names]

    def get(self, *names: str) -> int:
        """Return the highest index of these parts."""
        return self._all_indexes.get(*self._with_prefix(names))

    def has(self, name: str) -> bool:
        """Return whether the part has an index."""
        return self._all_indexes.has(*self._with_prefix((name,)))

    def set(self, index: int, *names: str) -> None:
        """Set the index of these parts."""
        self._all_indexes.set(index, *dict.fromkeys(self._with_prefix(names)))

    def raise_to(self, index: int, *names: str) -> None:
        """Raise the index of these parts, unless it is higher already."""
        self._all_indexes.raise_to(index, *dict.fromkeys(self._with_prefix(names)))

    def drop(self, name: str) -> None:
        """Remove the index of a part."""
        self._all_indexes.drop(*self._with_prefix((name,)))


class Instance(msgspec.Struct, frozen=True):
    """A service on a node, as the table stores it."""

    node: str
    service: NodeService


def connect_name(service: NodeService) -> str:
    """Return the service that an instance serves in the mesh: a proxy's destination, a native's own name, or ""."""
    if service.kind == CONNECT_PROXY:
        return service.proxy.destination_service_name
    return service.service if service.connect.native else ""


class CatalogTables:
    """The tables of nodes, instances and checks, and their reads."""

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self._connect_indexes = Indexes(journal)
        """Like the index rows of services, for the instances that serve a name in the mesh; not in snapshots."""
        self.connect_floor = 0
        """The lowest index of a result about the mesh: after a restore, older ones are unknown."""
        self._service_names: tuple[int, dict[str, list[str]]] | None = None
        """The last result of `service_names` and its index, which every change of an instance raises."""
        self.nodes: Table[NodeName, Node] = Table(journal, lambda row: NodeName(row.node))
        self._nodes_by_id = self.nodes.add_index(lambda row: (row.id.lower(),) if row.id else ())

        self.instances: Table[InstanceKey, Instance] = Table(
            journal, lambda row: instance_key(row.node, row.service.id)
        )
        index_instances = self.instances.add_index
        self._instances_by_node = index_instances(lambda row: (NodeName(row.node),))
        self._instances_by_name = index_instances(lambda row: (ServiceName(row.service.service),))
        self._instances_by_kind = index_instances(lambda row: (row.service.kind,))
        self._instances_by_kind_and_name = index_instances(
            lambda row: (kind_and_name(row.service.kind, row.service.service),)
        )
        self._instances_by_connect_name = index_instances(
            lambda row: (ServiceName(name),) if (name := connect_name(row.service)) else ()
        )

        self.checks: Table[CheckKey, HealthCheck] = Table(journal, lambda row: check_key(row.node, row.check_id))
        index_checks = self.checks.add_index
        self._checks_by_node = index_checks(lambda row: (NodeName(row.node),))
        self._checks_by_service = index_checks(lambda row: (ServiceName(row.service_name),) if row.service_name else ())
        self._checks_by_instance = index_checks(lambda row: (instance_key(row.node, row.service_id),))
        self._checks_by_status = index_checks(lambda row: (row.status.lower(),))
        self.checks_by_session = index_checks(lambda row: (name,) if (name := row.definition.session_name) else ())

    # Rows by name, without an index or a watch

    def has_node(self, name: str) -> bool:
        """Return whether the node is registered."""
        return self.nodes.get(NodeName(name)) is not None

    def node(self, name: str) -> Node | None:
        """Return a node by its name."""
        return self.nodes.get(NodeName(name))

    def nodes_with_id(self, node_id: str) -> list[Node]:
        """Return the nodes with an ID, in any case of letters; none for an empty one."""
        return self._nodes_by_id.find(node_id.lower())

    def find_node(self, name_or_id: str) -> Node | None:
        """Return a node by its name, its ID, or a unique prefix of its ID."""
        row = self.node(name_or_id)
        if row is not None:
            return row
        matches = self.nodes_with_id(name_or_id)
        if not matches and (digits := id_prefix(name_or_id.lower())):
            matches = [node for node in self.nodes.rows() if node.id.replace("-", "").lower().startswith(digits)]
        return matches[0] if len(matches) == 1 else None

    def instance(self, node: str, service_id: str) -> Instance | None:
        """Return an instance of a node."""
        return self.instances.get(instance_key(node, service_id))

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        """Return a check of a node."""
        return self.checks.get(check_key(node, check_id))

    def instances_on(self, node: str) -> list[Instance]:
        """Return the instances on a node."""
        return self._instances_by_node.find(NodeName(node))

    def checks_on(self, node: str) -> list[HealthCheck]:
        """Return the checks of a node and of its instances."""
        return self._checks_by_node.find(NodeName(node))

    def instance_checks(self, node: str, service_id: str) -> list[HealthCheck]:
        """Return the checks of an instance; for the ID "", those of the node itself."""
        return self._checks_by_instance.find(instance_key(node, service_id))

    def named_instances(self, kind: str, name: str) -> list[Instance]:
        """Return a service's instances of one kind; "" is that of plain services."""
        return self._instances_by_kind_and_name.find(kind_and_name(kind, name))

    def has_instances(self, kind: str, name: str) -> bool:
        """Return whether a service has instances of a kind."""
        return kind_and_name(kind, name) in self._instances_by_kind_and_name.keys

    def has_instances_on(self, node: str) -> bool:
        """Return whether any instance is on a node."""
        return NodeName(node) in self._instances_by_node.keys

    def is_in_mesh(self, name: str) -> bool:
        """Return whether a service has proxies or native instances."""
        return ServiceName(name) in self._instances_by_connect_name.keys

    def service_spelling(self, name: str) -> str:
        """Return a service's name as its instances spell it; unchanged if any has this spelling, or there are none."""
        key = ServiceName(name)
        first = self._instances_by_name.first(key)
        if first is None or first.service.service == name:
            return name
        is_used = any(row.service.service == name for row in self._instances_by_name.find(key))
        return name if is_used else first.service.service

    @property
    def service_count(self) -> int:
        """The number of services with instances."""
        return len(self._instances_by_name)

    # Lists, each with its index

    def list_nodes(self, watch: Watch | None = None) -> tuple[list[Node], int]:
        """Return all nodes, sorted by name."""
        if watch is not None:
            watch.track(topics.NODES)
        return self.nodes.rows(), self._indexes.get("nodes")

    def service_names(self, watch: Watch | None = None) -> tuple[dict[str, list[str]], int]:
        """Return all service names in order, with their instances' tags; the caller must not change it."""
        if watch is not None:
            watch.track(topics.SERVICES)
        index = self._indexes.get("services")
        if self._service_names is None or self._service_names[0] != index:
            services = ((row.service.service, row.service.tags) for row in self.instances)
            self._service_names = index, tags_by_name(services)
        return self._service_names[1], index

    def service_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances of a service."""
        key = ServiceName(name)
        if watch is not None:
            watch.track(topics.service(key))
        return self._instances_by_name.find(key), self.service_index(key)

    def connect_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all proxies for a service and its native instances."""
        key = ServiceName(name)
        if watch is not None:
            watch.track(topics.connect(key))
        index = self._connect_indexes.get(key) or self._indexes.get(SERVICE_EXTINCTION)
        return self._instances_by_connect_name.find(key), max(index or self._catalog_index(), self.connect_floor)

    def instances_of_kind(self, kind: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances of a kind; "" is that of plain services."""
        if watch is not None:
            watch.track(topics.service_kind(kind))
        return self._instances_by_kind.find(kind), self._indexes.get(f"{LOCAL}service_kind.{kind_name(kind)}")

    def all_instances(self, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances, for results that include their nodes and checks."""
        if watch is not None:
            watch.track(topics.NODES, topics.SERVICES, topics.CHECKS)
        return self.instances.rows(), self._catalog_index()

    def node_services(self, node: str, watch: Watch | None = None) -> tuple[Node | None, list[NodeService], int]:
        """Return a node, found by name or ID, with its services."""
        row = self.find_node(node)
        if row is None:
            if watch is not None:
                watch.track(topics.node(NodeName(node)), topics.NODES)
            return None, [], self._indexes.get(NODE_EXTINCTION) or self._catalog_index()
        key = NodeName(row.node)
        if watch is not None:
            watch.track(topics.node(key), topics.node(NodeName(node)))
            if NodeName(node) not in (key, row.id.lower()):
                watch.track(topics.NODES)  # Another ID with this prefix may appear.
        return row, [item.service for item in self._instances_by_node.find(key)], self.node_index(key)

    def node_checks(self, node: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks of a node and of its services."""
        key = NodeName(node)
        if watch is not None:
            watch.track(topics.node(key))
        return self._checks_by_node.find(key), self.node_index(key)

    def service_checks(self, name: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks of a service's instances."""
        key = ServiceName(name)
        if watch is not None:
            watch.track(topics.service(key))
        return self._checks_by_service.find(key), self.service_index(key)

    def checks_in_state(self, state: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks with a status, or all for "any"."""
        if watch is not None:
            watch.track(topics.CHECKS)
        rows = self.checks.rows() if state == "any" else self._checks_by_status.find(state.lower())
        return rows, self._indexes.get("checks")

    def with_checks(self, instances: Iterable[Instance]) -> list[CheckServiceNode]:
        """Return instances with their nodes and their checks: the node's own and the instance's."""
        results = []
        get_node, find_checks = self.nodes.get, self._checks_by_instance.find
        for row in instances:
            node = get_node(NodeName(row.node))
            if node is not None:
                checks = find_checks(instance_key(row.node, "")) + find_checks(instance_key(row.node, row.service.id))
                results.append(CheckServiceNode(node=node, service=row.service, checks=checks))
        return results

    # Indexes

    def service_index(self, name: ServiceName) -> int:
        """Return the index of a service; if there is none of that name, that of the last one that vanished."""
        return self._indexes.get(service_part(name)) or self._indexes.get(SERVICE_EXTINCTION) or self._catalog_index()

    def node_index(self, node: NodeName) -> int:
        """Return the index of a node with its services and checks; if it does not exist, that of the last deletion."""
        return self._indexes.get(node_part(node)) or self._indexes.get(NODE_EXTINCTION) or self._catalog_index()

    def _catalog_index(self) -> int:
        return self._indexes.get("nodes", "services", "checks")


def id_prefix(text: str) -> str:
    """Return the hexadecimal digits of a possible prefix of an ID, an even number of them; "" for other strings.

    If the text has an odd length, counting hyphens at any position, its last character is ignored.
    """
    if not 2 <= len(text) <= 37 or text.count("-") > 4:
        return ""
    digits = text[: len(text) // 2 * 2].replace("-", "")
    return digits if digits and len(digits) % 2 == 0 and not digits.strip("0123456789abcdef") else ""


def kind_name(kind: str) -> str:
    """Return the name of a kind in index rows."""
    return kind or "typical"


def tags_by_name(instances: Iterable[tuple[str, Iterable[str] | None]]) -> dict[str, list[str]]:
    """Return service names in order, each with the tags of all its instances; instances are given as name and tags."""
    tags_of: dict[str, dict[str, None]] = {}
    for name, tags in instances:
        tags_of.setdefault(name, {}).update(dict.fromkeys(tags or ()))
    return {name: list(tags_of[name]) for name in sorted(tags_of)}


def flatten(node: Node, service: NodeService) -> ServiceNode:
    """Return a node and one of its services as one row, the form of the catalog's results."""
    return ServiceNode(
        id=node.id,
        node=node.node,
        address=node.address,
        datacenter=node.datacenter,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        service_kind=service.kind,
        service_id=service.id,
        service_name=service.service,
        service_address=service.address,
        service_tagged_addresses=service.tagged_addresses,
        service_tags=service.tags,
        service_meta=service.meta or {},
        service_port=service.port,
        service_ports=service.ports,
        service_socket_path=service.socket_path,
        service_weights=service.weights or Weights(passing=1, warning=1),
        service_enable_tag_override=service.enable_tag_override,
        service_proxy=service.proxy,
        service_connect=service.connect,
        service_locality=service.locality,
        create_index=service.create_index,
        modify_index=service.modify_index,
    )
