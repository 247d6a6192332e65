"""`Store`: every replicated table, their shared journal, and the watches on it."""

import time
from collections.abc import Callable
from typing import Any

from kv.history import HISTORY_START
from kv.sessions import Sessions
from kv.store import KvStore
from model.commands import StatePart
from model.store.tables import Indexes, Journal
from model.store.watches import WatchRegistry
from model.structs.acl import ACLPolicyBatchSetRequest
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
from server.state.small_tables import Autopilot, Coordinates, Metadata
from server.state.terminating_addresses import TerminatingAddresses
from server.state.virtual_ips import VirtualIps


class Store:
    """The state of the cluster. Rows are immutable; reads within one loop iteration are consistent.

    Only `server.fsm.Fsm` changes it. A new part of the state is an attribute here and a member of `parts`: through
    that its commands reach the log and its records the snapshots. `clock` returns seconds; it is only used for lock
    delays, which are not replicated.
    """

    def __init__(self, watches: WatchRegistry | None = None, clock: Callable[[], float] = time.monotonic) -> None:
        self.journal = journal = Journal()
        self.watches = watches or WatchRegistry()
        self.indexes = indexes = Indexes(journal)
        self.clock = clock
        self.namespaces = Namespaces(journal, indexes)
        self.kv = KvStore(
            journal, indexes, lambda *session: self.sessions.exists(*session), self.namespaces.require_writable, clock
        )
        self.metadata = Metadata(journal, indexes, self.kv.history.configure)
        self.virtual_ips = VirtualIps(journal, indexes)
        self.catalog = Catalog(journal, indexes, self.virtual_ips, self._virtual_ips_enabled)
        self.sessions = Sessions(journal, indexes, self.catalog, self.kv, self.namespaces, clock)
        self.coordinates = Coordinates(journal, indexes, self.catalog.has_node)
        self.queries = Queries(journal, indexes, lambda session_id: session_id in self.sessions.rows)
        self.autopilot = Autopilot(journal)
        self.acl = Acl(journal, indexes, self.namespaces)
        self.config_entries = ConfigEntries(journal, indexes, self.namespaces, self.catalog.release)
        self.connect_ca = ConnectCa(journal, indexes)
        self.peerings = Peerings(journal, indexes)
        self.federation_states = FederationStates(journal, indexes)
        self.peerings.on_removed.append(self.catalog.forget_peer)
        self.terminating_addresses = TerminatingAddresses(  # Before the links, as it needs the old ones.
            self.catalog,
            self.config_entries,
            self.virtual_ips,
            lambda: self.metadata.value("virtual-ips-term-gateway") == "true",
            lambda gateway: self.gateways.list_services(gateway.name, None, gateway.namespace)[0],
        )
        self.routed_addresses = RoutedAddresses(
            self.catalog, self.config_entries, self.virtual_ips, self._virtual_ips_enabled
        )
        self.gateways = Gateways(journal, indexes, self.catalog, self.config_entries)
        self.namespaces.put_policy = lambda index, row: self.acl.put_policies(index, ACLPolicyBatchSetRequest([row]))
        self.kv.history.on_truncate = self._record_history_start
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
        self.unknown_records: list[tuple[int, Any]] = []
        """Records of a restored snapshot with unknown types (type, value); they are written back unchanged."""

    def _record_history_start(self, index: int) -> None:
        if self.namespaces.enabled:
            self.indexes.set(index, HISTORY_START)

    def _virtual_ips_enabled(self) -> bool:
        """Return whether services in the mesh get virtual addresses; the leader enables it."""
        return self.metadata.value("virtual-ips") == "true"
