"""The catalog's lists across all namespaces, for reads with `ns=*`. Rows of `default` come first."""

from collections.abc import Callable, Iterable
from typing import TypeVar

from model.budget import charge
from model.names import NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE
from model.store import topics
from model.store.tables import Indexes, Journal
from model.store.topics import Topic
from model.store.watches import Watch
from model.structs.catalog import HealthCheck, ServiceRef
from server.state.catalog_tables import ANY_CHANGE, CatalogTables, Instance, tags_by_name

Row = TypeVar("Row")


class AllNamespaces(CatalogTables):
    """Has no instances of its own: only its lists find any. Their index is at least that of the last change outside
    `default`.
    """

    def __init__(self, journal: Journal, indexes: Indexes, root: CatalogTables) -> None:
        super().__init__(journal, indexes, ANY_NAMESPACE, root)

    def _join(
        self,
        of_default: tuple[list[Row], int],
        rows_of: Callable[[CatalogTables], Iterable[Row]],
        watch: Watch | None,
        *tracked: Topic,
    ) -> tuple[list[Row], int]:
        self._track(watch, *tracked)
        others = self._root.others
        charge(len(others))
        rows = [*of_default[0], *(row for name in sorted(others) for row in rows_of(others[name]))]
        return rows, max(of_default[1], self._root._indexes.get(ANY_CHANGE))

    def instances_on(self, node: str) -> list[Instance]:
        return [row for part in (self._root, *self._root.others_on(node)) for row in part.instances_on(node)]

    def checks_on(self, node: str) -> list[HealthCheck]:
        key = NodeName(node)
        return [row for part in (self._root, *self._root.others_on(node)) for row in part._checks_by_node.find(key)]

    def has_instances_on(self, node: str) -> bool:
        return self._root.has_instances_on(node) or bool(self._root.others_on(node))

    def node_index(self, node: NodeName) -> int:
        return max(self._root.node_index(node), self._root._indexes.get(ANY_CHANGE))

    def service_names(self, watch: Watch | None = None) -> tuple[dict[str, list[str]], int]:
        rows, index = self.all_instances(watch)
        return tags_by_name((row.service.service, row.service.tags) for row in rows), index

    def service_refs(self, watch: Watch | None = None) -> tuple[list[ServiceRef], int]:
        return self._join(self._root.service_refs(), lambda part: part.service_refs()[0], watch, topics.SERVICES)

    def service_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        key = ServiceName(name)
        own = self._root.service_instances(name)
        return self._join(own, lambda part: part._instances_by_name.find(key), watch, topics.service(key))

    def connect_instances(self, name: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        key = ServiceName(name)
        own = self._root.connect_instances(name)
        return self._join(own, lambda part: part._instances_by_connect_name.find(key), watch, topics.connect(key))

    def instances_of_kind(self, kind: str, watch: Watch | None = None) -> tuple[list[Instance], int]:
        own = self._root.instances_of_kind(kind)
        return self._join(own, lambda part: part._instances_by_kind.find(kind), watch, topics.service_kind(kind))

    def all_instances(self, watch: Watch | None = None) -> tuple[list[Instance], int]:
        own = self._root.all_instances(watch)
        return self._join(own, lambda part: part.instances, watch, topics.SERVICES, topics.CHECKS)

    def service_checks(self, name: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        key = ServiceName(name)
        own = self._root.service_checks(name)
        return self._join(own, lambda part: part._checks_by_service.find(key), watch, topics.service(key))

    def checks_in_state(self, state: str, watch: Watch | None = None) -> tuple[list[HealthCheck], int]:
        own = self._root.checks_in_state(state)
        return self._join(own, lambda part: part.own_checks_in_state(state), watch, topics.CHECKS)
