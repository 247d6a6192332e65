"""`Store`: every replicated table, their shared journal, and the watches on it."""

import sys
import time
from collections import Counter
from collections.abc import Callable
from enum import Enum
from typing import Any

from msgspec import Struct

from eventloop.memory import dismantle
from kv.history import HISTORY_START
from kv.sessions import Sessions
from kv.store import KvStore
from model.commands import StatePart
from model.store.tables import Indexes, Journal, Table
from model.store.watches import WatchRegistry
from model.structs.acl import ACLPolicyBatchSetRequest
from model.structs.free_form import has_same_booleans
from server.compat.releases import EXACT_BOOLEANS
from server.state.acl import Acl
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries
from server.state.connect_ca import ConnectCa
from server.state.federation_states import FederationStates
from server.state.gateways import Gateways
from server.state.namespaces import Namespaces
from server.state.peerings import Peerings
from server.state.prepared_queries import Queries
from server.state.routed_addresses import RoutedAddresses
from server.state.row_sizes import size_by_namespace, size_of
from server.state.small_tables import Autopilot, Coordinates, Metadata
from server.state.terminating_addresses import TerminatingAddresses
from server.state.upstream_inputs import UpstreamInputs
from server.state.virtual_ips import VirtualIps


class Store:
    """The state of the cluster. Rows are immutable; reads within one loop iteration are consistent.

    Only `server.fsm.Fsm` changes it. A new part of the state is an attribute here and a member of `parts`: through
    that its commands reach the log and its records the snapshots. `clock` returns seconds; it is only used for lock
    delays, which are not replicated.

    No part refers to the store itself, so it is dropped as soon as it is unused.
    """

    is_dismantled_when_dropped = False
    """Whether its parts end with it. They form cycles, which an agent's garbage collector would never visit."""

    def __init__(self, watches: WatchRegistry | None = None, clock: Callable[[], float] = time.monotonic) -> None:
        self.journal = journal = Journal()
        self.watches = watches or WatchRegistry()
        self.indexes = indexes = Indexes(journal)
        self.clock = clock
        self.namespaces = namespaces = Namespaces(journal, indexes)
        self.kv = KvStore(
            journal, indexes, lambda *session: sessions.exists(*session), self.namespaces.require_writable, clock
        )
        self.metadata = metadata = Metadata(journal, indexes, self.kv.history.configure)

        def virtual_ips_enabled() -> bool:
            """Return whether services in the mesh get virtual addresses; the leader enables it."""
            return metadata.value("virtual-ips") == "true"

        def is_unchanged(old: object, equal: object) -> bool:
            return has_same_booleans(old, equal) or not metadata.value(EXACT_BOOLEANS)

        def record_history_start(index: int) -> None:
            if namespaces.enabled:
                indexes.set(index, HISTORY_START)

        self.virtual_ips = VirtualIps(journal, indexes)
        self.catalog = Catalog(journal, indexes, self.virtual_ips, virtual_ips_enabled)
        self.sessions = sessions = Sessions(journal, indexes, self.catalog, self.kv, self.namespaces, clock)
        self.coordinates = Coordinates(journal, indexes, self.catalog.has_node)
        self.queries = Queries(journal, indexes, lambda session_id: session_id in sessions.rows)
        self.autopilot = Autopilot(journal)
        self.acl = acl = Acl(journal, indexes, self.namespaces)
        self.config_entries = ConfigEntries(journal, indexes, self.namespaces, self.catalog.release)
        self.config_entries.is_unchanged = self.catalog.hooks.is_unchanged = is_unchanged
        self.connect_ca = ConnectCa(journal, indexes)
        self.peerings = Peerings(journal, indexes)
        self.federation_states = FederationStates(journal, indexes)
        self.peerings.on_removed.append(self.catalog.forget_peer)
        self.terminating_addresses = TerminatingAddresses(  # Before the links, as it needs the old ones.
            self.catalog,
            self.config_entries,
            self.virtual_ips,
            lambda: metadata.value("virtual-ips-term-gateway") == "true",
            lambda gateway: gateways.list_services(gateway)[0],
        )
        self.routed_addresses = RoutedAddresses(
            self.catalog, self.config_entries, self.virtual_ips, virtual_ips_enabled
        )
        self.gateways = gateways = Gateways(journal, indexes, self.catalog, self.config_entries)
        self.upstream_inputs = UpstreamInputs(journal, self.catalog, self.config_entries)
        self.namespaces.put_policy = lambda index, row: acl.put_policies(index, ACLPolicyBatchSetRequest([row]))
        self.kv.history.on_truncate = record_history_start
        self.catalog.hooks.sessions = self.sessions
        self.catalog.hooks.require_namespace = self.namespaces.require_writable
        self.catalog.hooks.on_node_deleted.append(self.coordinates.delete_node)
        self.sessions.on_destroy.append(self.queries.delete_of_session)
        self.namespaces.purges += [self.sessions.purge, self.catalog.purge, self.kv.purge, self.config_entries.purge]
        self.parts: tuple[StatePart, ...] = (
            *(self.virtual_ips, self.catalog, self.coordinates, self.sessions, self.kv, self.queries, self.autopilot),
            *(self.connect_ca, self.config_entries, self.metadata, self.acl, self.peerings, self.federation_states),
            self.namespaces,
        )
        self.sized_tables: tuple[Table[Any, Any], ...] = (
            *(acl.tokens, acl.policies, acl.roles, acl.methods, acl.rules),
            *(sessions.rows, self.config_entries.rows),
        )
        """The tables with the rows of all namespaces, whose `sizes` are by namespace."""
        for table in self.sized_tables:
            table.count_sizes(size_by_namespace)
        self.queries.rows.count_sizes(lambda row: (row.session, size_of(row)))
        self.reserved_bytes = Counter[str]()
        """By namespace, what this server's proposals are about to add; not replicated."""
        self.unknown_records: list[tuple[int, Any]] = []
        """Records of a restored snapshot with unknown types (type, value); they are written back unchanged."""

    def __del__(self) -> None:
        if self.is_dismantled_when_dropped and not sys.is_finalizing():
            dismantle(list(vars(self).values()), _is_part)


def _is_part(value: object) -> bool:
    """Return whether an object belongs to one store, unlike rows, which others may hold."""
    return type(value).__module__.startswith(("server.state.", "kv.", "model.store.")) and not isinstance(
        value, (Struct, tuple, Enum, WatchRegistry)
    )
