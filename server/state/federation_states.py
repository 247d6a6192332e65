"""The mesh gateways of each datacenter, as the leaders there report them to the primary one."""

import msgspec

from model.codec.wire import to_wire
from model.commands import Command, CommandType, Record
from model.errors import RpcError
from model.store import topics
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.config_rpc import FederationState, FederationStateRequest

INDEX = "federation-states"


class FederationStates:
    """One row for each datacenter."""

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self.rows: Table[str, FederationState] = Table(journal, lambda row: row.datacenter)

    def commands(self) -> list[Command]:
        """The command that writes and deletes rows."""
        return [Command(CommandType.FEDERATION_STATE, FederationStateRequest, self.apply)]

    def records(self) -> list[Record]:
        """The rows, each in a request."""
        return [
            Record(
                CommandType.FEDERATION_STATE,
                FederationStateRequest,
                self.rows.snapshot,
                self._load,
                lambda row: to_wire(FederationStateRequest(op="upsert", state=row)),
            )
        ]

    def _load(self, request: FederationStateRequest) -> None:
        if request.state is not None:
            self.rows.put(request.state)
            self._indexes.raise_to(request.state.modify_index, INDEX)

    def list_all(self, watch: Watch | None = None) -> tuple[list[FederationState], int]:
        """Return all rows, sorted by datacenter, and the index to wait from."""
        if watch is not None:
            watch.track(topics.FEDERATION_STATES)
        return self.rows.rows(), self._indexes.get(INDEX)

    def apply(self, index: int, request: FederationStateRequest) -> bool:
        """Apply a command. A row from the primary datacenter carries the primary's index."""
        state = request.state
        if state is None or not state.datacenter:
            raise RpcError("missing federation state datacenter")
        if request.op == "delete":
            self.rows.delete(state.datacenter)
        elif request.op == "upsert":
            old = self.rows.get(state.datacenter)
            self.rows.put(
                msgspec.structs.replace(
                    state,
                    primary_modify_index=state.primary_modify_index or index,
                    create_index=old.create_index if old else index,
                    modify_index=index,
                )
            )
        else:
            raise RpcError(f"invalid federation state operation type: {request.op}")
        self._indexes.set(index, INDEX)
        self._journal.touch(topics.FEDERATION_STATES)
        return True
