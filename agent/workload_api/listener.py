"""The socket of the Workload API. Every local user may connect, and none can use up the room of another."""

import asyncio
import contextlib
import errno
import logging
import math
import socket
import time
from functools import partial
from pathlib import Path

from agent.config.settings import UnixSockets
from agent.http.transport.unix_sockets import bind_unix
from agent.workload_api.attestation import LocalCaller, attest
from agent.workload_api.identities import WorkloadIdentities
from agent.workload_api.methods import WorkloadMethods
from eventloop.open_files import is_reserved_descriptor
from eventloop.tasks import Tasks
from model.go.errors import system_text
from model.operating_system import HAS_ABSTRACT_SOCKETS
from rpc.grpc.server import Call, GrpcServer, Handler, Method
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.agent.workload_api")

HEADER = "workload.spiffe.io"
MAX_CONNECTIONS, MAX_CALLS = 256, 512
"""For each user with an identity."""
MAX_STRANGERS = 64
"""The connections of all other callers together, since one user may have many IDs. The oldest makes room."""
MAX_REQUEST = 16 << 10
MAX_ATTESTING = 2
WARNING_INTERVAL = 10.0


class WorkloadListener:
    """Serves the identities on a socket."""

    def __init__(self, path: Path, identities: WorkloadIdentities) -> None:
        """Listen. Raises OSError."""
        if not HAS_ABSTRACT_SOCKETS:
            raise OSError(errno.EEXIST, "the Workload API needs Linux")
        with contextlib.suppress(FileExistsError):
            path.parent.mkdir(0o755)
            path.parent.chmod(0o755)
        self._path, self._identities = path, identities
        self._socket = bind_unix(path, UnixSockets(mode=0o666))
        self._socket.listen(socket.SOMAXCONN)
        self._strangers: dict[socket.socket, GrpcServer] = {}
        self._users: dict[int, dict[socket.socket, GrpcServer]] = {}
        self._warned_at = -math.inf
        self._tasks = Tasks(log)
        self._tasks.keep("accepting calls to the Workload API", self._accept_forever)
        log.info("Started the Workload API: socket=%s", path)

    async def close(self) -> None:
        """Close the socket and all connections."""
        await self._tasks.close()
        self._socket.close()
        for server in [item for group in (self._strangers, *self._users.values()) for item in group.values()]:
            server.abort()
        self._identities.close()
        self._path.unlink(missing_ok=True)

    async def _accept_forever(self) -> None:
        turns = asyncio.Semaphore(MAX_ATTESTING)
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(self._socket)
            except OSError as error:  # Such as too many open files.
                self._warn(system_text(error))
                await asyncio.sleep(1.0)
                continue
            if is_reserved_descriptor(connection.fileno()):
                connection.close()
                await asyncio.sleep(0)  # Accepting does not yield while callers are waiting.
                continue
            self._tasks.run("attesting a caller", self._serve(connection)).add_done_callback(lambda _: turns.release())
            await turns.acquire()

    async def _serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            undo.callback(connection.close)
            caller = await asyncio.to_thread(attest, connection)
            methods = WorkloadMethods(self._identities, caller).by_path()
            guarded = {path: partial(self._open_call, connection, caller, item) for path, item in methods.items()}
            server = self._strangers[connection] = GrpcServer(guarded, max_message=MAX_REQUEST)
            forget = undo.callback(partial(self._forget, connection, caller))
            with contextlib.suppress(CallError):  # Its calls get the reason.
                self._admit(connection, caller)
            if len(self._strangers) > MAX_STRANGERS:
                self._strangers.pop(next(iter(self._strangers))).abort()
            make_protocol = partial(server.make_protocol, str(caller), forget)
            await asyncio.get_running_loop().connect_accepted_socket(make_protocol, connection)
            undo.pop_all()

    def _admit(self, connection: socket.socket, caller: LocalCaller) -> None:
        """Count a connection as its user's; the service may have been registered since it began. Raises CallError."""
        self._identities.select(caller)
        if connection in self._strangers:
            if len(own := self._users.setdefault(caller.uid, {})) >= MAX_CONNECTIONS:
                raise CallError(Code.RESOURCE_EXHAUSTED, f"the user {caller.uid} has {MAX_CONNECTIONS} connections")
            own[connection] = self._strangers.pop(connection)

    def _forget(self, connection: socket.socket, caller: LocalCaller) -> None:
        self._strangers.pop(connection, None)
        (own := self._users.get(caller.uid, {})).pop(connection, None)
        if not own:
            self._users.pop(caller.uid, None)

    def _open_call(self, connection: socket.socket, caller: LocalCaller, method: Method, call: Call) -> Handler:
        try:
            if call.metadata.get(HEADER) != "true":
                raise CallError(Code.INVALID_ARGUMENT, f'the metadata "{HEADER}: true" is missing')
            self._admit(connection, caller)
            if sum(server.call_count for server in self._users.get(caller.uid, {}).values()) >= MAX_CALLS:
                raise CallError(Code.RESOURCE_EXHAUSTED, f"the user {caller.uid} has {MAX_CALLS} open calls")
        except CallError as error:
            self._warn(error.text)
            raise
        return method(call)

    def _warn(self, reason: str) -> None:
        if time.monotonic() >= self._warned_at + WARNING_INTERVAL:
            self._warned_at = time.monotonic()
            log.warning("refused a call to the Workload API: error=%s", reason)
