"""The catalog's tables, and the reads that the catalog and health endpoints are built on.

Names of nodes and services ignore case. Every read returns the index at which its result last changed,
and tracks on the watch what it has read. Each namespace has tables of instances and checks; nodes and their own checks
are in those of `default`, and shared by all.
"""

from collections.abc import Collection, Container, Iterable
from functools import cached_property

import msgspec

from mesh.services.native import GRPC_NATIVE, is_grpc_program
from model.budget import charge
from model.kinds import CONNECT_PROXY, CRITICAL, GATEWAY_KINDS
from model.names import SERVERS_SERVICE, NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.row_keys import (
    CheckKey,
    InstanceKey,
    PlacementKey,
    check_key,
    instance_key,
    kind_and_name,
)
from model.store.tables import (
    NAMESPACE_EXTINCTION,
    Indexes,
    Journal,
    PrefixedIndexes,
    SecondaryIndex,
    Table,
    namespace_prefix,
)
from model.store.topics import Topic
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService, ServiceRef
from server.state.row_sizes import size_by_namespace

LOCAL = "peer.~:"
"""The prefix of index rows about this cluster's own nodes, as opposed to imported ones."""
SERVICE_EXTINCTION = f"{LOCAL}service_last_extinction"
NODE_EXTINCTION = f"{LOCAL}node_last_extinction"
ANY_CHANGE = f"{namespace_prefix(ANY_NAMESPACE)}catalog"
"""The index row of the last change in any namespace but `default`."""
NODE_CHECKS = NodeName("")
"""Stands for all nodes among the indexes of what namespaces share."""


def service_part(name: ServiceName) -> str:
    """Return the key of a service's index row, as Consul's snapshots have it."""
    return f"{LOCAL}service.{name}"


def node_part(name: NodeName) -> str:
    """Return the key of a node's index row, as Consul's snapshots have it."""
    return f"{LOCAL}node.{name}"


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
    """The tables of one namespace, and their reads. `root` has those of `default`."""

    def __init__(
        self, journal: Journal, indexes: Indexes, namespace: Stored = "", root: "CatalogTables | None" = None
    ) -> None:
        self.namespace = namespace
        self._other_root = root
        self._journal = journal
        self._indexes = PrefixedIndexes(journal, indexes, namespace_prefix(namespace)) if namespace else indexes
        self._connect_indexes = Indexes(journal)
        """Like the index rows of services, for the instances that serve a name in the mesh; not in snapshots."""
        self.connect_floor = 0
        """The lowest index of a result about the mesh: after a restore, older ones are unknown."""
        self._service_names: tuple[int, dict[str, list[str]]] | None = None
        """The last result of `service_names` and its index, which every change of an instance raises."""
        self._tags: dict[ServiceName, dict[str, list[str]]] = {}
        """The parts of that result for the services whose instances have not changed since."""
        if root is None:
            self.nodes: Table[NodeName, Node] = Table(journal, lambda row: NodeName(row.node))
            self._nodes_by_id = self.nodes.add_index(lambda row: (row.id.lower(),) if row.id else ())
            self._shared_indexes = Indexes(journal)
            """When each node's row or its own checks last changed; not in snapshots."""
            self.others: dict[Stored, CatalogTables] = {}
            """The tables of the other namespaces that have had instances."""
            self._placements: Table[PlacementKey, PlacementKey] = Table(journal, lambda row: row)
            """Which of these have instances on which nodes."""
            self._placements_by_node = self._placements.add_index(lambda row: (row[0],))
        else:
            self.nodes, self._nodes_by_id = root.nodes, root._nodes_by_id

        self.instances: Table[InstanceKey, Instance] = Table(
            journal, lambda row: instance_key(row.node, row.service.id)
        )
        index_instances = self.instances.add_index
        self._instances_by_node = index_instances(lambda row: (NodeName(row.node),))
        self._instances_by_name = index_instances(lambda row: (ServiceName(row.service.service),))
        self._instances_by_kind = index_instances(
            lambda row: ("", GRPC_NATIVE) if is_grpc_program(row.service) else (row.service.kind,)
        )
        self._native_instances = index_instances(lambda row: (row.service.kind,) if row.service.connect.native else ())
        self._native_instances_by_name = index_instances(
            lambda row: (kind_and_name("", row.service.service),) if row.service.connect.native else ()
        )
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
        if namespace:
            self.instances.count_sizes(lambda row: size_by_namespace(row.service))
            self.checks.count_sizes(size_by_namespace)

    @property
    def _root(self) -> "CatalogTables":
        """The tables of the default namespace; not an attribute, which would make them a reference cycle."""
        return self._other_root or self

    def _track(self, watch: Watch | None, *tracked: Topic) -> None:
        if watch is not None:
            watch.track(*(topics.tracked_in(self.namespace, *tracked) if self.namespace else tracked))

    def _track_node(self, watch: Watch | None, node: NodeName) -> None:
        self._track(watch, topics.node(node))
        if watch is not None and self.namespace:
            watch.track(topics.node_itself(node))

    def others_on(self, node: str) -> list["CatalogTables"]:
        """Return the tables of the namespaces other than `default` that have instances on a node."""
        root = self._root
        return [root.others[namespace] for _, namespace in root._placements_by_node.find(NodeName(node))]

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
        """Return a check in this namespace; a node's own are in `default`."""
        return self.checks.get(check_key(node, check_id))

    def instances_on(self, node: str) -> list[Instance]:
        """Return the instances on a node."""
        return self._instances_by_node.find(NodeName(node))

    def checks_on(self, node: str) -> list[HealthCheck]:
        """Return the checks of a node and of its instances."""
        checks = self._checks_by_node.find(NodeName(node))
        return self.instance_checks(node, "") + checks if self.namespace else checks

    def spell_check_id(self, node: str, check_id: str) -> str:
        """Return an ID as a check on a node spells it; an unknown one is returned unchanged."""
        if not check_id or self.check(node, check_id) is not None:
            return check_id
        key = check_key(node, check_id.lower())
        rows = [self.checks.get(key), *self._checks_with_capitals.find(key)]
        return next((row.check_id for row in rows if row is not None), check_id)

    def spell_service_id(self, node: str, service_id: str) -> str:
        """Like `spell_check_id`, for an instance."""
        if not service_id or self.instance(node, service_id) is not None:
            return service_id
        key = instance_key(node, service_id.lower())
        rows = [self.instances.get(key), *self._instances_with_capitals.find(key)]
        return next((row.service.id for row in rows if row is not None), service_id)

    # The writes of agents do not need these two indexes, so they are made at their first use.

    @cached_property
    def _checks_with_capitals(self) -> SecondaryIndex[CheckKey, HealthCheck]:
        return self.checks.add_index(lambda row: _fold_key(row.node, row.check_id))

    @cached_property
    def _instances_with_capitals(self) -> SecondaryIndex[InstanceKey, Instance]:
        return self.instances.add_index(lambda row: _fold_key(row.node, row.service.id))

    def instance_checks(self, node: str, service_id: str) -> list[HealthCheck]:
        """Return the checks of an instance; for the ID "", those of the node itself."""
        return (self if service_id else self._root)._checks_by_instance.find(instance_key(node, service_id))

    def is_critical(self, instance: InstanceKey) -> bool:
        """Return whether an instance or its node has a critical check."""
        for tables, key in ((self, instance), (self._root, (instance[0], ""))):
            critical = tables._checks_by_status.keys.get(CRITICAL)
            if critical and not critical.keys().isdisjoint(tables._checks_by_instance.keys.get(key, ())):
                return True
        return False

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

    def is_all_native(self, name: str) -> bool:
        """Return whether a service has instances, and all of them speak the mesh's TLS themselves."""
        key = kind_and_name("", name)
        return 0 < self._native_instances_by_name.count(key) == self._instances_by_kind_and_name.count(key)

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

    def count_mesh_instances(self) -> dict[str, int]:
        """Return the numbers of proxies, gateways and native instances, sorted by kind."""
        counts = {str(kind): self._instances_by_kind.count(kind) for kind in (CONNECT_PROXY, *GATEWAY_KINDS)}
        return dict(sorted({**counts, "connect-native": self._native_instances.count("")}.items()))

    def count_billable_instances(self) -> int:
        """Return the number of instances other than proxies, gateways and servers."""
        servers = 0 if self.namespace else self._instances_by_kind_and_name.count(kind_and_name("", SERVERS_SERVICE))
        return self._instances_by_kind.count("") - servers

    # Lists, each with its index

    def list_nodes(self, watch: Watch | None = None) -> tuple[list[Node], int]:
        """Return all nodes, sorted by name."""
        if watch is not None:
            watch.track(topics.NODES)
        return self.nodes.rows(), self._root._indexes.get("nodes")

    def service_names(self, watch: Watch | None = None) -> tuple[dict[str, list[str]], int]:
        """Return all service names in order, with their instances' tags; the caller must not change it."""
        self._track(watch, topics.SERVICES)
        index = self._indexes.get("services") or self._floor()
        if self._service_names is None or self._service_names[0] != index:
            spellings: dict[str, list[str]] = {}
            for name in self._instances_by_name.values():
                if name not in self._tags:
                    rows = self._instances_by_name.find(name)
                    charge(len(rows))
                    self._tags[name] = tags_by_name((row.service.service, row.service.tags) for row in rows)
                spellings.update(self._tags[name])
            self._service_names = index, dict(sorted(spellings.items()))
        return self._service_names[1], index

    def service_refs(self, watch: Watch | None = None) -> tuple[list[ServiceRef], int]:
        """Return all services in order."""
        names, index = self.service_names(watch)
        return [ServiceRef(name, self.namespace) for name in names], index

    def service_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances of a service."""
        key = ServiceName(name)
        self._track(watch, topics.service(key))
        return self._instances_by_name.find(key), self.service_index(key)

    def instances_without_checks(self, name: str, watch: Watch | None) -> tuple[list[Instance], int]:
        """Like `service_instances`. In `default`, a check raises the index, but does not fire the watch."""
        if self.namespace:
            return self.service_instances(name, watch)
        self._track(watch, topics.service_without_checks(ServiceName(name)))
        return self.service_instances(name)

    def connect_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all proxies for a service and its native instances."""
        key = ServiceName(name)
        self._track(watch, topics.connect(key))
        return self._instances_by_connect_name.find(key), self.connect_index(key)

    def instances_of_kind(self, kind: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances of a kind; "" is that of plain services, and `GRPC_NATIVE` finds some of those."""
        self._track(watch, topics.service_kind(kind))
        index = self._indexes.get(f"{LOCAL}service_kind.{kind_name(kind)}")
        return self._instances_by_kind.find(kind), index or self._floor()

    def count_kinds(self, kinds: Container[str]) -> int:
        """Return the number of instances of some kinds."""
        return sum(len(keys) for kind, keys in self._instances_by_kind.keys.items() if kind in kinds)

    def all_instances(self, watch: Watch | None = None) -> tuple[list[Instance], int]:
        """Return all instances, for results that include their nodes and checks."""
        self._track(watch, topics.SERVICES, topics.CHECKS)
        if watch is not None:
            watch.track(topics.NODES, topics.NODE_CHECKS)
        return self.instances.rows(), self._catalog_index()

    def node_services(self, node: str, watch: Watch | None = None) -> tuple[Node | None, list[NodeService], int]:
        """Return a node, found by name or ID, with its services."""
        row = self.find_node(node)
        self._track_node(watch, NodeName(node))
        if row is None:
            if watch is not None:
                watch.track(topics.NODES)
            return None, [], self._root._indexes.get(NODE_EXTINCTION)
        key = NodeName(row.node)
        self._track_node(watch, key)
        if watch is not None and NodeName(node) not in (key, row.id.lower()):
            watch.track(topics.NODES)  # Another ID with this prefix may appear.
        return row, [item.service for item in self.instances_on(key)], self.node_index(key)

    def node_without_checks(self, node: str, watch: Watch | None) -> tuple[Node | None, list[NodeService], int]:
        """Like `node_services`. For a name in `default`, a check raises the index, but does not fire the watch."""
        if self.namespace or not self.has_node(node):
            return self.node_services(node, watch)
        self._track(watch, topics.node_without_checks(NodeName(node)))
        return self.node_services(node)

    def node_checks(self, node: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks of a node and of its services."""
        key = NodeName(node)
        self._track_node(watch, key)
        return self.checks_on(key), self.node_index(key)

    def service_checks(self, name: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks of a service's instances."""
        key = ServiceName(name)
        self._track(watch, topics.service(key))
        return self._checks_by_service.find(key), self.service_index(key)

    def checks_in_state(self, state: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        """Return the checks with a status, or all for "any"."""
        self._track(watch, topics.CHECKS)
        rows, index = self.own_checks_in_state(state), self.checks_index()
        if not self.namespace:
            return rows, index
        if watch is not None:
            watch.track(topics.NODE_CHECKS)
        shared = (check for node in self.nodes for check in self.instance_checks(node.node, ""))
        rows = [check for check in shared if state == "any" or check.status.lower() == state.lower()] + rows
        return rows, max(index or self._floor(), self._shared_index(NODE_CHECKS))

    def own_checks_in_state(self, state: str) -> list[HealthCheck]:
        """Like `checks_in_state`, but outside `default` without the checks of nodes."""
        return self.checks.rows() if state == "any" else self._checks_by_status.find(state.lower())

    def with_checks(self, instances: Iterable[Instance]) -> list[CheckServiceNode]:
        """Return instances of any namespace with their nodes and their checks: the node's own and the instance's."""
        results = []
        get_node, find_checks, others = self.nodes.get, self._root._checks_by_instance.find, self._root.others
        for row in instances:
            node = get_node(NodeName(row.node))
            if node is not None:
                service = row.service
                find_own = others[service.namespace]._checks_by_instance.find if service.namespace else find_checks
                checks = find_checks(instance_key(row.node, "")) + find_own(instance_key(row.node, service.id))
                results.append(CheckServiceNode(node=node, service=row.service, checks=checks))
        return results

    # Keys of the rows of lists, in no order, and valid until the next command

    def known_names(self) -> set[ServiceName]:
        """Return the names that have `service_keys` or `connect_keys`."""
        return self._instances_by_name.keys.keys() | self._instances_by_connect_name.keys.keys()

    def service_keys(self, name: ServiceName) -> Collection[InstanceKey]:
        """Return the keys of `service_instances`."""
        return self._instances_by_name.keys.get(name, ())

    def connect_keys(self, name: ServiceName) -> Collection[InstanceKey]:
        """Return the keys of `connect_instances`."""
        return self._instances_by_connect_name.keys.get(name, ())

    def check_keys(self, state: str) -> Collection[CheckKey]:
        """Return the keys of `checks_in_state` in `default`."""
        return self.checks.keys() if state == "any" else self._checks_by_status.keys.get(state.lower(), ())

    # Indexes

    def checks_index(self) -> int:
        """Return the index of the last change of a check in this namespace."""
        return self._indexes.get("checks")

    def connect_index(self, name: ServiceName) -> int:
        """Return the index of the instances that serve a name in the mesh."""
        index = self._connect_indexes.get(name) or self._indexes.get(SERVICE_EXTINCTION)
        return max(index or self._catalog_index(), self._root.connect_floor)

    def service_index(self, name: ServiceName) -> int:
        """Return the index of a service; if there is none of that name, that of the last one that vanished."""
        return self._indexes.get(service_part(name)) or self._indexes.get(SERVICE_EXTINCTION) or self._catalog_index()

    def node_index(self, node: NodeName) -> int:
        """Return the index of a node with its services and checks; if it does not exist, that of the last deletion."""
        index = self._indexes.get(node_part(node)) or self._indexes.get(NODE_EXTINCTION)
        if not self.namespace:
            return index or self._catalog_index()
        is_known = node in self.nodes
        return max(index or self._floor(), self._shared_index(node) if is_known else self._root.node_index(node))

    def _catalog_index(self) -> int:
        if not self.namespace:
            return self._indexes.get("nodes", "services", "checks")
        shared = max(self._root._indexes.get("nodes"), self._shared_index(NODE_CHECKS))
        return max(self._indexes.get("services", "checks") or self._floor(), shared)

    def _shared_index(self, node: NodeName) -> int:
        return max(self._root._shared_indexes.get(node), self._root.connect_floor)

    def _floor(self) -> int:
        """Return the index of what has never changed: a namespace of the same name may have been deleted."""
        return self._root._indexes.get(NAMESPACE_EXTINCTION) if self.namespace else 0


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


def _fold_key(node: str, identifier: str) -> tuple[InstanceKey, ...]:
    """Return the key in lower case of an instance or check whose ID has capitals."""
    return (instance_key(node, identifier.lower()),) if identifier != identifier.lower() else ()
