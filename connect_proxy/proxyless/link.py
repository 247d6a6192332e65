"""Links a gRPC program with its agent: follows its credentials, and relays its xDS with the token."""

import asyncio
import json
import ssl
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from connect_proxy.proxyless.directory import ProgramDirectory
from connect_proxy.proxyless.resuming_call import ResumingCall
from eventloop.backoff import Backoff, login_backoff
from eventloop.threads import run_detached
from mesh.proxyless.bootstrap import MAX_STREAMS, READING_TIME, ProgramCredentials, Subject
from mesh.services.native import CREDENTIALS_METHOD, DISCOVERY_METHOD, SUBJECT_HEADER
from rpc.grpc.client import ClientCall, start_call
from rpc.grpc.relay import RelayedCall
from rpc.grpc.server import Call, GrpcServer
from rpc.grpc.status import CallError, Code

_REFUSALS = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
_NO_CERTIFICATE = "waiting for a certificate from the agent; see its log"


class RenewalError(Exception):
    """There is no other token now; the message says why."""


class AgentAccess(NamedTuple):
    """The gRPC ports (`host:port`) of the agent, or of a Pod's servers, and the token for them."""

    addresses: Sequence[str]
    tls: ssl.SSLContext | None
    server_name: str
    token: str
    renew: Callable[[str], str] | None = None
    """Gets the refused token and returns the one to use, or raises RenewalError. Called in a thread."""


def say(text: str) -> None:
    """Write a message to the standard error, which the program shares."""
    print(f"lictor: {text if text.isprintable() else ascii(text)}", file=sys.stderr, flush=True)


class ProgramLink:
    """`is_ready` is set once the program can start."""

    def __init__(self, access: AgentAccess, subject: Subject, directory: ProgramDirectory) -> None:
        self._access, self._subject, self._directory = access, subject, directory
        self._failures = 0
        self._streams: set[ResumingCall] = set()
        self._revocations: int | None = None
        """Those of the roots that the program has had time to read."""
        self._is_connected = False
        self._is_reachable = asyncio.Event()
        """Also set while the agent refuses the token: it may still have to close the program's servers."""
        self.is_ready = asyncio.Event()
        self._problems: Sequence[str] = ()
        self._is_discovery_failing = False
        self._server = GrpcServer({DISCOVERY_METHOD: self._relay})

    async def run(self) -> None:
        """Serve until cancelled. Raises CallError or OSError if the program cannot start."""
        socket = self._directory.socket
        listener = await asyncio.get_running_loop().create_unix_server(self._server.make_protocol, str(socket))
        try:
            socket.chmod(0o666)
            await self._stay_connected()
        finally:
            listener.close()
            self._server.close()

    async def _stay_connected(self) -> None:
        backoff = Backoff(0.1, 5.0 if self._subject.pod else 1.0, (0.5, 1.0))
        login_delays = login_backoff()
        while True:
            is_refused = False
            try:
                await self._follow_credentials()
            except (CallError, OSError, msgspec.DecodeError) as error:
                code = error.code if isinstance(error, CallError) else Code.INTERNAL
                if code != Code.UNAVAILABLE and not self.is_ready.is_set():
                    raise
                if is_refused := code in _REFUSALS:
                    self._is_reachable.set()
                effect = "the program keeps its last rules and certificate" if self.is_ready.is_set() else "waiting"
                needs_restart = code == Code.UNAUTHENTICATED and self._access.renew is None
                advice = "; restart this command with a valid token" if needs_restart else ""
                self._show_outage(f"no updates from the agent, {effect}: {error}{advice}")
            if self._is_connected:
                backoff.reset()
                login_delays.reset()
            self._is_connected = False
            if not is_refused:
                self._is_reachable.clear()
            self._failures += 1
            if is_refused and self._access.renew is not None:
                await asyncio.sleep(login_delays.next_delay())
                await self._renew_token(self._access.renew)
            else:
                await asyncio.sleep(backoff.next_delay())

    async def _renew_token(self, renew: Callable[[str], str]) -> None:
        refused = self._access.token
        try:
            token = await run_detached(lambda: renew(refused))
        except RenewalError as error:
            self._show_outage(f"cannot get another token: {error}")
        else:
            self._access = self._access._replace(token=token or refused)

    async def _follow_credentials(self) -> None:
        call = await self._start_call(CREDENTIALS_METHOD)
        notice = asyncio.get_running_loop().call_later(10, self._show_outage, _NO_CERTIFICATE)
        try:
            while True:
                credentials = msgspec.json.decode(await call.receive(), type=ProgramCredentials)
                notice.cancel()
                if self._problems and not self._is_connected:
                    say("connected to the agent")
                self._directory.write(self._subject, credentials)
                if self._revocations is None:
                    self._report_roots(credentials.revocations)
                else:  # Until then, even a server that starts may get the earlier roots from its library.
                    asyncio.get_running_loop().call_later(READING_TIME, self._report_roots, credentials.revocations)
                self._show(credentials.problems)
                self.is_ready.set()
                self._is_connected = True
                self._is_reachable.set()
        finally:
            notice.cancel()
            call.close()

    def _report_roots(self, revocations: int) -> None:
        """The xDS streams have connections of their own, maybe to other servers, and so may be ahead of the files."""
        if revocations != self._revocations:
            self._revocations = revocations
            for stream in self._streams:
                stream.report_roots(revocations)

    def _show(self, problems: Sequence[str]) -> None:
        for problem in problems:
            if problem not in self._problems:
                say(problem)
        self._problems = problems

    def _show_outage(self, problem: str) -> None:
        """The reasons of one outage may alternate, so the last ones are remembered."""
        if problem not in self._problems:
            self._show([*self._problems[-10:], problem])

    async def _start_call(self, method: str) -> ClientCall:
        addresses, tls, server_name, token, _ = self._access
        metadata = {SUBJECT_HEADER: json.dumps(msgspec.to_builtins(self._subject)), "x-consul-token": token}
        call = await start_call(addresses[self._failures % len(addresses)], tls, server_name, method, metadata=metadata)
        call.keep_alive()
        return call

    def _relay(self, call: Call) -> RelayedCall:
        if len(self._streams) >= MAX_STREAMS:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"a program has at most {MAX_STREAMS} streams")
        stream = ResumingCall(self._start_discovery, self._show_discovery)
        if self._revocations is not None:
            stream.report_roots(self._revocations)
        self._streams.add(stream)
        return RelayedCall(call, stream, lambda _: self._streams.remove(stream))

    async def _start_discovery(self) -> ClientCall:
        await self._is_reachable.wait()
        return await self._start_call(DISCOVERY_METHOD)

    def _show_discovery(self, failure: str) -> None:
        """Say it once for all streams."""
        if bool(failure) != self._is_discovery_failing:
            self._is_discovery_failing = bool(failure)
            state = f"fails, and the program keeps its last rules: {failure}" if failure else "works again"
            say(f"an xDS stream to the agent {state}")
