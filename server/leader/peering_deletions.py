"""Tells the peers of deleted peerings, until they confirm it. A peer that dials learns it at its next attempt."""

import asyncio
import logging

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.tasks import Tasks
from model.errors import RpcError
from model.go.durations import SECOND
from model.store.watches import Watch
from model.structs.peer_stream import Nothing, Open, PeerMessage, encode
from model.structs.peering import ACTIVE, DELETING, TERMINATED, Peering, RemoteInfo
from rpc.grpc import client
from rpc.grpc.status import CallError, Code
from server.endpoints.peering.peers import dialling_context, mesh_gateway_addresses
from server.leader.peer_generations import find_own_number
from server.peering_port import STREAM
from server.query.context import Context
from server.query.writes import write_metadata
from server.raft.errors import RaftError
from server.state.generation import is_held
from server.state.peering_deletions import PREFIX, PeeringDeletion, list_deletions

log = logging.getLogger("lictor.peering")

MIN_PAUSE, MAX_PAUSE = 0.5, 30.0
CALL_TIMEOUT = 10.0
MAX_DAYS = 30
"""After these, a peer counts as gone for good."""
_REFUSALS = (Code.NOT_FOUND, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
_CONSULS_REFUSALS = ("unknown PeerID", "peering is marked as deleted")


class PeeringDeletions:
    """Works for one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Keep a task for each deletion, until cancelled."""
        running: dict[str, asyncio.Task[None]] = {}
        async with Tasks(log) as tasks:
            while self._context.peering_enabled:
                watch = Watch()
                due = self._list_due(watch)
                for key in running.keys() - due.keys():
                    running.pop(key).cancel()
                for key in due.keys() - running.keys():
                    running[key] = tasks.run(f"telling {due[key].name} of its deletion", self._complete(key, due[key]))
                await watch.wait(self._context.fsm.store.watches, 600.0)

    def _list_due(self, watch: Watch) -> dict[str, PeeringDeletion]:
        """Leave out those of a copy's original, and those whose peer has a peering here, as after a new token."""
        store = self._context.fsm.store
        deletions = list_deletions(store, watch)
        peerings = store.peerings.list_all(watch)[0] if deletions else []
        busy = {
            row.peer_id for row in peerings if row.state not in (DELETING, TERMINATED) and not self._has_replaced(row)
        }
        return {
            key: row for key, row in deletions.items() if row.peer_id not in busy and not is_held(store, row.secret)
        }

    def _has_replaced(self, peering: Peering) -> bool:
        """Return whether the peer has accepted a new peering's secret, and so refuses all earlier ones."""
        return peering.state == ACTIVE and PREFIX + peering.id not in self._context.fsm.store.metadata.rows

    async def _complete(self, key: str, row: PeeringDeletion) -> None:
        context, backoff = self._context, Backoff(MIN_PAUSE, MAX_PAUSE, UP_TO_HALF_LESS)
        while True:
            await asyncio.sleep(backoff.next_delay())  # At first, a stream that is still open tells the peer.
            is_too_old = context.now_nanoseconds() // SECOND > row.deleted_at + MAX_DAYS * 86400
            try:
                if is_too_old or await self._tell_peer(row):
                    await write_metadata(context, key, "")
                    break
            except (RpcError, RaftError) as error:
                log.warning("cannot complete the deletion of a peering yet: peer=%s error=%s", row.name, error)
        if is_too_old:
            log.warning("giving up on telling a peer of its deletion, after %d days: peer=%s", MAX_DAYS, row.name)

    async def _tell_peer(self, row: PeeringDeletion) -> bool:
        """Return whether the peer refuses the stream, which shows that it has ended the peering."""
        for address in (*mesh_gateway_addresses(self._context, wan=False), *row.addresses):
            try:
                async with asyncio.timeout(CALL_TIMEOUT):
                    await self._send_termination(row, address)
            except TimeoutError:
                continue
            except CallError as error:
                if error.code in _REFUSALS or any(text in error.text for text in _CONSULS_REFUSALS):
                    return True
        return False

    async def _send_termination(self, row: PeeringDeletion, address: str) -> None:
        """Open a stream only to end the peering. Raises the CallError with which the peer ends it."""
        context = self._context
        call = await client.start_call(address, dialling_context(list(row.roots)), row.server_name, STREAM)
        try:
            remote, generation = RemoteInfo(datacenter=context.datacenter), find_own_number(context)
            opening = Open(peer_id=row.peer_id, stream_secret=row.secret, remote=remote, generation=generation)
            call.send(encode(PeerMessage(open=opening)))
            await call.receive()
            call.send(encode(PeerMessage(terminated=Nothing())))
            while True:
                await call.receive()
        finally:
            call.close()
