"""Selects the rows of a reply: those that the token may read, and of these the ones that were requested.

A read that lists rows returns a `Selection`, and the query path builds the reply, always in this order: permissions,
criteria (tags, node metadata …), filter expression, distance. If any criterion were applied before the permissions,
then the reply's length, order, timing or `X-Consul-Results-Filtered-By-ACLs` would reveal the contents of hidden rows.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from model.budget import charge
from model.catalog_rows import matches_meta
from model.codec.wire import Wire
from model.errors import RpcError
from model.filter import BAD_FILTER, FilterError, compile_filter
from model.store.watches import Watch
from model.structs.base import Meta
from model.structs.catalog import HealthCheck
from model.structs.catalog_rpc import QuerySource
from model.structs.coordinate import estimate_round_trip
from server.query.authorizer import Authorizer, is_foreign, scope
from server.query.context import Context
from server.query.imported_rows import rights_for_peer
from server.state.catalog_tables import CatalogTables, Instance
from server.state.store import Store

W = TypeVar("W", bound=Wire)
NO_SOURCE = QuerySource()


class Selection(NamedTuple):
    """The rows of a reply, and how to select them.

    `can_read` returns whether the token may read a row, `is_requested` whether it meets the criteria; `convert` turns
    rows into those of the reply, to which `expression` applies (structs of the type `kind`). `reply` builds the reply
    from the selected rows; it also gets whether the token may have hidden any. `hides_name` means that the token may
    not read the requested name at all: this is reported without reading the rows, as names could otherwise be guessed.
    With `near`, rows are sorted by the distance of the node that `node_of` returns for each.
    """

    authz: Authorizer
    rows: Sequence[Any]
    can_read: Callable[[Any], bool]
    reply: Callable[[list[Any], bool], Meta]
    is_requested: Callable[[Any], bool] | None = None
    convert: Callable[[list[Any]], list[Any]] | None = None
    kind: type[Wire] | None = None
    expression: str = ""
    near: QuerySource = NO_SOURCE
    node_of: Callable[[Any], str] = str
    hides_name: bool = False

    def build_reply(self, store: Store) -> Meta:
        """Build the reply. Raises RpcError for an invalid filter expression."""
        charge(2 * len(self.rows))
        rows = list(self.rows)
        if not self.authz.allows_all:
            rows = [row for row in rows if self.can_read(row)]
        hidden = self.hides_name or len(rows) < len(self.rows)
        if self.is_requested is not None:
            rows = [row for row in rows if self.is_requested(row)]
        if self.convert is not None:
            rows = self.convert(rows)
        if self.kind is not None:
            rows = _apply_filter(self.expression, self.kind, rows)
        if self.near.node and self.authz.allowed("node", "read", self.near.node):
            rows = sort_by_distance(store, self.near, rows, [self.node_of(row) for row in rows])
        return self.reply(rows, hidden)


class CatalogArgs(Protocol):
    """The arguments of a read of the catalog, as far as they choose the tables."""

    @property
    def token(self) -> str: ...

    @property
    def namespace(self) -> str: ...

    @property
    def peer_name(self) -> str: ...


def open_catalog(
    context: Context, args: CatalogArgs, watch: Watch | None, may_be_any: bool = True
) -> tuple[CatalogTables, Authorizer]:
    """Return the tables that a read is about, and the caller's permissions for their rows. Raises RpcError."""
    namespace, authz = scope(context, args, args.namespace, may_be_any)
    store, peer = context.fsm.store, args.peer_name.lower()  # Peerings have their names in lower case.
    return store.catalog.for_peer(peer).within(namespace), rights_for_peer(store, authz, peer, watch)


def may_hide_services(catalog: CatalogTables, authz: Authorizer) -> bool:
    """Return whether a list of another's namespace counts as filtered, whatever it has: see `is_foreign`."""
    return is_foreign(catalog.namespace, authz) and not authz.allowed_every("service", "read")


def node_name(catalog: CatalogTables, row: Instance) -> str:
    """Return the name of an instance's node as replies show it; the registration may have had another case."""
    node = catalog.node(row.node)
    return node.node if node is not None else row.node


def instance_read_check(catalog: CatalogTables, authz: Authorizer) -> Callable[[Instance], bool]:
    """Return a function that checks whether a token may read an instance: both its node and its service."""

    def can_read(row: Instance) -> bool:
        own = authz.within(row.service.namespace)
        return own.node_read(node_name(catalog, row)) and own.service_read(row.service.service)

    return can_read


def can_read_check(authz: Authorizer, check: HealthCheck) -> bool:
    """Return whether a token that may read a node may also read one of the checks on it."""
    return not check.service_name or authz.within(check.namespace).service_read(check.service_name)


def _apply_filter(expression: str, cls: type[W], rows: list[W]) -> list[W]:
    """Return the rows that match a filter expression. Raises RpcError for an invalid one."""
    if not expression:
        return rows
    charge(len(rows) * len(expression) / 30)
    try:
        matches = compile_filter(expression, cls)
        return [row for row in rows if matches(row)]
    except FilterError as error:
        raise RpcError(f"{BAD_FILTER}{str(error).removeprefix(BAD_FILTER)}") from None


def node_matches_meta(catalog: CatalogTables, name: str, meta: Mapping[str, str] | None) -> bool:
    """Return whether a node has the given metadata."""
    if not meta:
        return True
    node = catalog.node(name)
    return node is not None and matches_meta(node.meta, meta)


T = TypeVar("T")


def sort_by_distance(store: Store, source: QuerySource, rows: list[T], nodes_of: Sequence[str]) -> list[T]:
    """Sort rows by their distance to `source`; those of nodes without a coordinate come last. `nodes_of` has
    each row's node.

    Coordinates of different network segments cannot be compared; the first common one counts.
    """
    if not source.node:
        return rows
    source_coordinates = {row.segment: row.coord for row in store.coordinates.list_of_node(source.node)[0]}
    if not source_coordinates:
        return rows

    def distance_to(node: str) -> float:
        minimum = float("inf")
        for row in store.coordinates.list_of_node(node)[0]:
            source_coordinate = source_coordinates.get(row.segment)
            if source_coordinate is not None and row.coord is not None:
                minimum = min(minimum, estimate_round_trip(source_coordinate, row.coord))
        return minimum

    distances: dict[str, float] = {}
    for name in nodes_of:
        if name not in distances:
            distances[name] = distance_to(name)
    order = sorted(range(len(rows)), key=lambda position: distances[nodes_of[position]])
    return [rows[position] for position in order]
