"""The leader's connections to peers: those that it dials, and those that arrive at its gRPC port with TLS.

Only the leader talks to peers, since it writes what they export. Peers try all of our servers until they find it.
"""

import asyncio
import contextlib
import hmac
import logging
from typing import Any

import msgspec

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.tasks import Tasks, race
from model.codec.protobuf import ProtobufError
from model.commands import CommandType
from model.errors import RpcError
from model.store.watches import Watch
from model.structs.peer_stream import Nothing, Open, PeerMessage, decode, encode
from model.structs.peering import (
    ACTIVE,
    DELETING,
    PENDING,
    TERMINATED,
    Peering,
    PeeringDelete,
    PeeringWrite,
    RemoteInfo,
)
from rpc.grpc import client
from rpc.grpc.server import Call, Handler
from rpc.grpc.status import CallError, Code
from server.endpoints.peering.peers import HELD_BY_COPY, dialling_context, mesh_gateway_addresses, trusted_roots
from server.leader.imports import remove_all_but, remove_empty_nodes
from server.leader.peer_generations import find_own_number, follow_peer_generation
from server.leader.peer_stream import PeerStream, Terminated, apply_changes, change_peering
from server.peering_port import STREAM
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError
from server.state.generation import is_held
from server.state.store import Store

log = logging.getLogger("lictor.peering")

MIN_PAUSE, MAX_PAUSE = 0.5, 30.0
MAX_MISROUTED = 10
"""Consecutive attempts without backoff while servers only respond that they are not the leader."""
MAX_REMOTE_INFO = 512
"""Maximum length of a peer's datacenter and partition."""
OPEN_TIMEOUT = 10.0
"""Seconds for a peer's first message."""
CLOSE_TIMEOUT = 5.0
"""Seconds for a peer to end a stream after it was notified that the peering was deleted."""


class PeerStreams:
    """All peer streams of one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._dial_tasks: dict[str, tuple[object, asyncio.Task[None]]] = {}
        """By peering ID, with the secrets that the peering had when the task started."""
        self._deleting: set[str] = set()
        self._accepted: dict[str, _InboundStream] = {}
        self._ending = Tasks(log)

    async def run(self) -> None:
        """Accept and dial streams until cancelled."""
        context = self._context
        if not context.peering_enabled:
            return
        port = context.peer_port
        try:
            port.methods[STREAM] = self._accept
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._reconcile(tasks))
        finally:
            port.methods.pop(STREAM, None)
            await self._ending.close()
            for stream in list(self._accepted.values()):
                stream.call.finish(Code.UNAVAILABLE, "this server is no longer the leader")
            context.peer_streams.clear()
            context.ended_peer_streams.clear()

    async def _reconcile(self, tasks: asyncio.TaskGroup) -> None:
        """Start and stop streams according to the peerings."""
        context = self._context
        while True:
            store, watch = context.fsm.store, Watch()
            rows = {row.id: row for row in store.peerings.list_all(watch)[0]}
            for peering_id in context.ended_peer_streams.keys() - rows:
                del context.ended_peer_streams[peering_id]
            active = {row.id for row in rows.values() if row.state not in (DELETING, TERMINATED)}
            for peering_id, (secrets, task) in list(self._dial_tasks.items()):
                if peering_id not in active or secrets != store.peerings.secrets.get(peering_id):  # By a new token.
                    task.cancel()
                    del self._dial_tasks[peering_id]
            for peering_id in self._accepted.keys() - rows.keys():
                self._accepted[peering_id].terminate()
            for row in rows.values():
                has_leftovers = row.state == TERMINATED and len(store.catalog.for_peer(row.name).nodes) > 0
                if (has_leftovers or row.state == DELETING) and row.id not in self._deleting:
                    self._deleting.add(row.id)
                    tasks.create_task(self._delete_imports(row))
                elif row.id in active and _can_dial(store, row, watch) and row.id not in self._dial_tasks:
                    self._dial_tasks[row.id] = store.peerings.secrets.get(row.id), tasks.create_task(self._dial(row.id))
            await watch.wait(store.watches, 60.0)

    async def _delete_imports(self, row: Peering) -> None:
        """Remove a peer's imports in batches, then the peering, if it is to be deleted."""
        while True:
            try:
                await self._delete_catalog(row)
                current = self._context.fsm.store.peerings.rows.get(row.id)
                if current is not None and current.state == DELETING:
                    await propose(self._context, CommandType.PEERING_DELETE, PeeringDelete(id=row.id))
                self._deleting.discard(row.id)
                return
            except (RpcError, RaftError) as error:
                log.warning("cannot delete a peering yet: peer=%s error=%s", row.name, error)
                await asyncio.sleep(MIN_PAUSE)

    async def _delete_catalog(self, row: Peering) -> None:
        if row.id in self._accepted:
            self._accepted[row.id].terminate()
        catalog = self._context.fsm.store.catalog.for_peer(row.name)
        await apply_changes(self._context, remove_all_but(catalog, row.name, ()))
        await apply_changes(self._context, remove_empty_nodes(catalog, row.name))

    def _mark_terminated(self, peering_id: str) -> None:
        """Mark a peering as ended by the peer: the row stays until it is deleted, and the imports are removed.
        That is written by a task of its own, since the peer closes the connection at once, and with it its
        stream.
        """
        row = self._context.fsm.store.peerings.rows.get(peering_id)
        if row is not None and row.state != DELETING:
            log.info("a peer has ended the peering: peer=%s", row.name)
            marking = change_peering(self._context, row, state=TERMINATED)
            self._ending.run(f"ending the peering with {row.name}", marking)

    # Outbound streams

    async def _dial(self, peering_id: str) -> None:
        """Keep a stream to a peer open until the peering ends."""
        context, failures, backoff = self._context, 0, Backoff(MIN_PAUSE, MAX_PAUSE, UP_TO_HALF_LESS)
        while True:
            row = context.fsm.store.peerings.rows.get(peering_id)
            if row is None or row.state in (DELETING, TERMINATED):
                return
            started, problems, is_misrouted = asyncio.get_running_loop().time(), [], False
            for address in (*mesh_gateway_addresses(context, wan=False), *(row.addresses_to_dial or ())):
                try:
                    await self._run_stream(row, address)
                except Terminated:
                    self._mark_terminated(peering_id)
                    return
                except (CallError, RpcError, RaftError) as error:
                    problems.append(f"{address}: {error}")  # Only the leader among the servers accepts streams.
                    is_misrouted = is_misrouted or (
                        isinstance(error, CallError) and error.code is Code.FAILED_PRECONDITION
                    )
                except Exception as error:  # Otherwise the streams of all other peers would end, too.
                    log.exception("the stream with a peer failed: peer=%s", row.name)
                    problems.append(f"{address}: {type(error).__name__}")
                finally:
                    self._record_end(peering_id)
            was_stable = asyncio.get_running_loop().time() - started > MAX_PAUSE
            failures = 0 if was_stable else failures + 1
            level = logging.WARNING if was_stable or failures == 1 else logging.DEBUG
            log.log(level, "cannot connect to a peer: peer=%s error=%s", row.name, "; ".join(problems))
            # A gateway may choose another server the next time; but a cluster may also be without a leader for hours.
            delayed_failures = max(0, failures - MAX_MISROUTED) if is_misrouted else failures
            await asyncio.sleep(backoff.delay_after(delayed_failures))

    async def _run_stream(self, row: Peering, address: str) -> None:
        """Run one stream, from its opening to its end. Raises the error that ended it."""
        context = self._context
        secrets = context.fsm.store.peerings.secrets.get(row.id)
        tls = dialling_context(trusted_roots(context.fsm.store.peerings, row))
        call = await client.start_call(address, tls, row.peer_server_name, STREAM)
        try:
            opening = Open(
                peer_id=row.peer_id,
                stream_secret=secrets.active if secrets is not None else "",
                remote=RemoteInfo(datacenter=context.datacenter),
                generation=find_own_number(context),
            )
            call.send(encode(PeerMessage(open=opening)))
            first = await _receive_within(OPEN_TIMEOUT, call.receive())
            await follow_peer_generation(context, row.id, opening.stream_secret, _read_generation(first))
            stream = PeerStream(context, row, call, address)
            stream.receive(first)

            async def listen() -> None:
                while True:
                    stream.receive(await call.receive())

            try:
                if row.state != ACTIVE:
                    await change_peering(context, row, state=ACTIVE)
                log.info("connected to a peer: peer=%s address=%s", row.name, address)
                await race(stream.run(), listen())
            except CallError:
                if stream.is_terminated:
                    raise Terminated from None
                raise
            finally:
                current = context.fsm.store.peerings.rows.get(row.id)
                if current is None or current.state == DELETING:
                    stream.send(PeerMessage(terminated=Nothing()))
                    await _wait_for_end(call)
        except CallError as error:
            if error.code is Code.NOT_FOUND:
                raise Terminated from None
            raise
        finally:
            call.close()

    # Inbound streams

    def _accept(self, call: Call) -> Handler:
        return _InboundStream(self, call)

    async def authenticate(self, opening: Open, stream: "_InboundStream") -> Peering:
        """Authenticate a peer that opens a stream. Raises CallError unless its secret is right; the first use
        activates a new one.
        """
        context = self._context
        peerings = context.fsm.store.peerings
        row, secrets = peerings.rows.get(opening.peer_id), peerings.secrets.get(opening.peer_id)
        if context.generations.is_copy and (row is None or is_held(context.fsm.store, opening.stream_secret)):
            raise CallError(Code.UNAVAILABLE, HELD_BY_COPY)  # The peer would end a peering that is not found.
        if row is None or row.state == DELETING:
            raise CallError(Code.NOT_FOUND, "there is no such peering")
        given_secret = opening.stream_secret.encode("utf-8", "replace")
        valid_secrets = (
            [secret for secret in (secrets.pending, secrets.active) if secret] if secrets is not None else []
        )
        matching = [secret for secret in valid_secrets if hmac.compare_digest(secret.encode(), given_secret)]
        if secrets is None or not matching or row.state == TERMINATED:
            raise CallError(Code.UNAUTHENTICATED, "the secret of the stream is wrong")
        if matching[0] == secrets.pending:
            secrets = msgspec.structs.replace(secrets, pending="", active=matching[0])
        remote = opening.remote or RemoteInfo()
        if len(remote.datacenter) + len(remote.partition) > MAX_REMOTE_INFO:
            raise CallError(Code.INVALID_ARGUMENT, "the name of the datacenter is too long")
        row = msgspec.structs.replace(row, state=ACTIVE, remote=remote)
        if row != peerings.rows.get(row.id) or secrets != peerings.secrets.get(row.id):
            await propose(context, CommandType.PEERING, PeeringWrite(peering=row, secrets=secrets))
        await follow_peer_generation(context, row.id, opening.stream_secret, opening.generation)
        before = self._accepted.get(row.id)
        if before is not None:
            before.call.finish(Code.ABORTED, "the peer has opened another stream")
        self._accepted[row.id] = stream
        log.info("a peer has connected: peer=%s address=%s", row.name, client_address(stream))
        return row

    async def serve(self, opening: Open, stream: "_InboundStream") -> None:
        """Run the stream of a peer that has dialled. Raises CallError."""
        try:
            row = await self.authenticate(opening, stream)
        except (RpcError, RaftError) as error:
            raise CallError(Code.ABORTED, str(error)) from None
        peer_stream = PeerStream(self._context, row, stream.call)
        try:
            with contextlib.suppress(Terminated):
                await stream.start(peer_stream)
        except (RpcError, RaftError) as error:
            raise CallError(Code.ABORTED, str(error)) from None
        finally:
            if peer_stream.is_terminated:
                self._mark_terminated(row.id)
            if self._accepted.get(row.id) is stream:
                del self._accepted[row.id]
                self._record_end(row.id)

    def _record_end(self, peering_id: str) -> None:
        if (status := self._context.peer_streams.pop(peering_id, None)) is not None:
            self._context.ended_peer_streams[peering_id] = status


def _can_dial(store: Store, row: Peering, watch: Watch) -> bool:
    """Return whether this side opens the stream, and has a secret for it that is not its original's.

    A pending peering has its earlier secret if a leader was lost while it was being established again.
    """
    secrets = store.peerings.secrets.get(row.id)
    if secrets is not None and is_held(store, secrets.active, watch):
        return False
    return bool(row.peer_id) and (row.state != PENDING or (secrets is not None and bool(secrets.active)))


def _read_generation(first_message: bytes) -> int:
    """Return the generation in the first subscription of the peer that was dialled; 0 for none."""
    with contextlib.suppress(ProtobufError):  # The stream reports that.
        if (request := decode(PeerMessage, first_message).request) is not None:
            return request.generation
    return 0


def client_address(stream: "_InboundStream") -> str:
    """Return the address of a stream's peer."""
    return stream.call.client


async def _receive_within(seconds: float, awaitable: Any) -> bytes:
    try:
        async with asyncio.timeout(seconds):
            return bytes(await awaitable)
    except TimeoutError:
        raise CallError(Code.DEADLINE_EXCEEDED, "the peer is not responding") from None


async def _wait_for_end(call: client.ClientCall) -> None:
    """Let the peer end a call: if we closed it first, a busy peer would lose the messages that it has not read."""
    call.resume_reading()
    with contextlib.suppress(CallError, TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT):
            while True:
                await call.receive()


class _InboundStream:
    """A stream that a peer has opened, as the gRPC server sees it."""

    def __init__(self, peers: PeerStreams, call: Call) -> None:
        self._peers = peers
        self.call = call
        self.stream: PeerStream | None = None
        self._buffered: list[bytes] = []
        """Messages that came before the peer was authenticated: Consul does not wait for that."""
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        self._timeout = asyncio.get_running_loop().call_later(
            OPEN_TIMEOUT, call.finish, Code.DEADLINE_EXCEEDED, "the peer does not identify itself"
        )

    def on_message(self, message: bytes) -> None:
        """Handle a message; the first one identifies the peer."""
        if self.stream is not None:
            self.stream.receive(message)
            return
        if self._task is not None:
            self._buffered.append(message)
            return
        try:
            opening = decode(PeerMessage, message).open
        except ProtobufError as error:
            raise CallError(Code.INVALID_ARGUMENT, f"not a message between peers: {error}") from None
        if opening is None:
            raise CallError(Code.INVALID_ARGUMENT, "a stream must begin with the name of the peering")
        self._timeout.cancel()
        self.call.pause_reading()
        self._task = self._tasks.run("a stream with a peer", self._run(opening))

    async def start(self, stream: PeerStream) -> None:
        """Run a stream whose peer has been authenticated."""
        self.call.resume_reading()
        for message in self._buffered:
            stream.receive(message)
        self._buffered.clear()
        self.stream = stream
        await stream.run()

    async def _run(self, opening: Open) -> None:
        code, text = Code.OK, ""
        try:
            await self._peers.serve(opening, self)
        except CallError as error:
            code, text = error.code, error.text
        except ConnectionError:
            return
        except Exception:
            log.exception("a stream with a peer failed")
            code, text = Code.INTERNAL, "internal error"
        self._task = None
        self.call.finish(code, text)

    def terminate(self) -> None:
        """Notify the peer that the peering was deleted, and let it end the stream.

        Otherwise a Consul peer that is busy sending misses the last message, and keeps dialling.
        """
        if self.stream is None:
            self.call.finish(Code.NOT_FOUND, "the peering was deleted")
        elif self._task is not None:
            self.stream.send(PeerMessage(terminated=Nothing()))
            self._task.cancel()
            self._task = None
            loop = asyncio.get_running_loop()
            self._timeout = loop.call_later(CLOSE_TIMEOUT, self.call.finish, Code.NOT_FOUND, "the peering was deleted")

    def on_half_close(self) -> None:
        """End the stream: the peer will send nothing more."""
        self.call.finish(Code.OK)

    def on_close(self) -> None:
        """Clean up after the stream has ended."""
        self._timeout.cancel()
        if self._task is not None:
            self._task.cancel()
