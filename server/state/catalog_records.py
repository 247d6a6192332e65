"""The catalog in a snapshot: each node, followed by a registration for each of its services and checks."""

from collections.abc import Iterable, Iterator
from itertools import chain

from model.codec.wire import to_wire
from model.names import NodeName
from model.structs.catalog import HealthCheck, Node, NodeService
from model.structs.catalog_rpc import RegisterRequest
from server.state.catalog_tables import CatalogTables

Row = tuple[Node, NodeService | None, HealthCheck | None]


class CapturedCatalog:
    """The rows of the catalogs of some clusters. They are put in order when they are read, which may be in a thread."""

    def __init__(self, clusters: Iterable[CatalogTables]) -> None:
        self._clusters = [_CapturedCluster(root) for root in clusters]

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(self._clusters)


class _CapturedCluster:
    def __init__(self, root: CatalogTables) -> None:
        parts = [root, *(part for _, part in sorted(root.others.items()))]
        self._nodes = root.nodes.snapshot()
        self._instances = [part.instances.snapshot() for part in parts]
        self._checks = [part.checks.snapshot() for part in parts]

    def __iter__(self) -> Iterator[Row]:
        parts: dict[NodeName, list[tuple[NodeService | None, HealthCheck | None]]] = {}
        for instance in chain.from_iterable(self._instances):
            parts.setdefault(NodeName(instance.node), []).append((instance.service, None))
        for check in chain.from_iterable(self._checks):
            parts.setdefault(NodeName(check.node), []).append((None, check))
        for node in self._nodes:
            yield node, None, None
            for service, node_check in parts.pop(NodeName(node.node), ()):
                yield node, service, node_check


def to_registration(row: Row) -> object:
    """Return the record of a row."""
    node, service, check = row
    return to_wire(
        RegisterRequest(
            id=node.id,
            node=node.node,
            datacenter=node.datacenter,
            address=node.address,
            tagged_addresses=node.tagged_addresses,
            node_meta=node.meta,
            locality=node.locality,
            peer_name=node.peer_name,
            service=service,
            check=check,
            create_index=node.create_index,
            modify_index=node.modify_index,
        )
    )
