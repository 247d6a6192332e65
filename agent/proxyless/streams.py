"""The two kinds of streams of a program: its libraries' xDS, and its command's credentials."""

import asyncio
import itertools
import logging
import random
from collections.abc import Callable

import msgspec
from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf.message import DecodeError

from agent.proxies.xds_stream import refusal_code
from agent.proxyless.listeners import ListenerKey
from agent.proxyless.program import GrpcProgram, WatchedListener
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from mesh.envoy.messages import Message
from mesh.identity.certificates import to_pkcs8
from mesh.proxyless.bootstrap import (
    MAX_REQUEST_BYTES,
    PEERS,
    READING_TIME,
    SERVER_PREFIX,
    WRITTEN_ROOTS,
    ProgramCredentials,
)
from mesh.proxyless.compose import compose_credentials
from mesh.proxyless.resources import ResourceKey
from mesh.proxyless.stream import WorldStream, parse_revocations
from mesh.snapshot.parts import Snapshot
from model.errors import RpcError
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.agent.grpc")

MAX_NAMES, MAX_NAME = 4096, 1024
MAX_SHOWN_PROBLEMS = 200


def decode_request(message: bytes) -> Message:
    """Return a `DiscoveryRequest`. Raises CallError."""
    if len(message) > MAX_REQUEST_BYTES:
        raise CallError(Code.RESOURCE_EXHAUSTED, f"a request must not exceed {MAX_REQUEST_BYTES} bytes")
    try:
        request = discovery_pb2.DiscoveryRequest.FromString(message)
    except DecodeError:
        raise CallError(Code.INVALID_ARGUMENT, "not a DiscoveryRequest") from None
    if len(names := request.resource_names) > MAX_NAMES or any(len(name) > MAX_NAME for name in names):
        raise CallError(Code.RESOURCE_EXHAUSTED, f"resource_names: at most {MAX_NAMES}, of {MAX_NAME} characters")
    return request


class _ProgramHandler:
    """A `rpc.grpc.server.Handler`, and an `agent.proxyless.program.ProgramStream`."""

    def __init__(self, program: GrpcProgram, call: Call, on_close: Callable[[], None]) -> None:
        self._program, self._call, self._on_close = program, call, on_close
        self.rejections: dict[ResourceKey, str] = {}
        self.is_over_limit = False
        self._is_due = asyncio.Event()
        self._tasks = Tasks(log)
        self._tasks.run("serving a gRPC program", self._serve())
        program.streams.add(self)

    @property
    def is_delivered(self) -> bool:
        return True

    def wake(self) -> None:
        self._is_due.set()

    def refuse(self, error: RpcError) -> None:
        self._call.finish(refusal_code(error), error.text)

    async def _serve(self) -> None:
        try:
            while True:
                await self._is_due.wait()
                await self._call.drain()
                self._is_due.clear()
                await self._send_changes()
        except ConnectionError:
            pass
        except Exception:
            log.exception("cannot serve a gRPC program: address=%s", self._call.client)
            self._call.finish(Code.INTERNAL, "internal error")

    async def _send_changes(self) -> None:
        raise NotImplementedError

    def on_half_close(self) -> None:
        self._call.finish()

    def on_close(self) -> None:
        self._tasks.cancel()
        self._program.streams.remove(self)
        self._on_close()


class DiscoveryStream(_ProgramHandler):
    """The xDS stream of a gRPC library."""

    def __init__(self, program: GrpcProgram, call: Call, on_close: Callable[[], None]) -> None:
        super().__init__(program, call, on_close)
        self._world = WorldStream(random.getrandbits(48))
        self._process: ListenerKey | None = None
        self._watched: dict[ListenerKey, WatchedListener] = {}
        self._written_revocations: int | None = None
        """Those in the program's files; a command of 0.8 does not report them."""
        self._read_revocations: int | None = None
        """Those for which this stream has last drained its servers."""
        self._is_draining = False
        self._is_acknowledged = asyncio.Event()

    @property
    def is_delivered(self) -> bool:
        """See `ProgramStream`."""
        return self._world.is_acknowledged and not self._is_due.is_set()

    def on_message(self, message: bytes) -> None:
        """Handle a request."""
        request = decode_request(message)
        if request.type_url == WRITTEN_ROOTS:
            self._written_revocations = parse_revocations(request.version_info)
            self.wake()
            return
        if self._process is None:
            peers = frozenset(request.node.metadata.fields[PEERS].string_value.split(",", MAX_NAMES))
            self._process = ListenerKey("", peers, f"{request.node.user_agent_name} {request.node.user_agent_version}")
        self._world.receive(request)
        if self._world.is_acknowledged:
            self._is_acknowledged.set()
        self._program.answers += 1
        self.wake()

    def _make_key(self, process: ListenerKey, name: str) -> ListenerKey:
        if not name.startswith(SERVER_PREFIX):
            return process._replace(name=name)
        if self._read_revocations is None:
            return process._replace(name=name, revocations=self._world.find_cached_revocations(name))
        return process._replace(name=name, revocations=self._read_revocations)

    def _follow_revocations(self) -> None:
        """Start to drain the servers if their program has other roots than their listeners say."""
        servers = [item for item in self._watched.values() if item.is_server]
        if any(item.resources is None for item in servers):
            return
        read = [item.read_revocations for item in servers if item.read_revocations is not None]
        if not read:
            return
        self._world.revocations = min(read)
        revocations = self._written_revocations
        if revocations is None:
            revocations = max(item.latest_revocations or 0 for item in servers)
        if set(read) != {revocations} and not self._is_draining:
            self._is_draining = True
            self._tasks.run("draining a gRPC program's servers", self._drain_servers(revocations))

    async def _drain_servers(self, revocations: int) -> None:
        """A caller with a stolen key reconnects at once, so the library must have read the new roots first.

        It does not report that, and it or its command may be stalled. An answer shows that both are running.
        """
        await asyncio.sleep(READING_TIME)
        self._is_acknowledged.clear()
        self._world.repeat_listeners()
        self.wake()
        await self._is_acknowledged.wait()
        await asyncio.sleep(READING_TIME)
        self._read_revocations, self._is_draining = revocations, False
        self.wake()

    async def _send_changes(self) -> None:
        keys = [self._make_key(self._process, name) for name in self._world.listeners] if self._process else []
        for key in self._watched.keys() - keys:
            del self._watched[key]
            self._program.unwatch(key, self)
        for key in itertools.filterfalse(self._watched.__contains__, keys):
            await checkpoint()
            if (listener := self._program.watch(key, self)) is not None:
                self._watched[key] = listener
        self._follow_revocations()
        for response in list(self._world.responses({key.name: x.resources for key, x in self._watched.items()})):
            self._call.send(response)
            await self._call.drain()
        state = self._world.rejections, len(self._watched) < len(keys)
        if state != (self.rejections, self.is_over_limit):
            self.rejections, self.is_over_limit = state
            self._program.problem_changes.advance()
        self._program.note_answer()

    def on_close(self) -> None:
        """Release the listeners."""
        while self._watched:
            self._program.unwatch(self._watched.popitem()[0], self)
        super().on_close()


class CredentialsStream(_ProgramHandler):
    """Sends `ProgramCredentials` as JSON, whole after each change."""

    def __init__(self, program: GrpcProgram, call: Call, on_close: Callable[[], None]) -> None:
        super().__init__(program, call, on_close)
        self._credentials: ProgramCredentials | None = None
        self._tasks.run("following credentials", program.follow(compose_credentials, self._use))
        self._tasks.run("following problems", self._follow_problems())

    def on_message(self, message: bytes) -> None:
        """Ignore it: a later release may have something to say."""

    async def _use(self, snapshot: Snapshot | None) -> None:
        if snapshot is not None:
            leaf, roots = snapshot.leaf, {bundle.peer: "".join(bundle.roots) for bundle in snapshot.trust}
            self._program.credentials = snapshot
            key, revocations = to_pkcs8(leaf.private_key), snapshot.trust[0].revocations
            self._credentials = ProgramCredentials(leaf.certificate, key, roots, snapshot.problems, revocations)
            self.wake()

    async def _follow_problems(self) -> None:
        changes = self._program.problem_changes
        while True:
            version = changes.version
            self.wake()
            await asyncio.sleep(0.1)  # Many targets may change at once.
            await changes.wait(version)

    async def _send_changes(self) -> None:
        if (credentials := self._credentials) is not None:
            problems = (*credentials.problems, *itertools.islice(self._program.list_problems(), MAX_SHOWN_PROBLEMS))
            self._call.send(msgspec.json.encode(msgspec.structs.replace(credentials, problems=problems)))
