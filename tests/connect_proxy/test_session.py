"""Many calls over one connection between two proxies: what they share, and what they do not."""

import asyncio
import contextlib
import random
import socket
import ssl
import struct
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
import uvloop

from connect_proxy import session_pool
from connect_proxy.channels import Data, SocketChannel
from connect_proxy.listeners import ProxyListener
from connect_proxy.relay import READ_SIZE, Side
from connect_proxy.session import _PLAINTEXT, MuxStream, Session, alpn_offers
from mesh.snapshot.parts import Cluster, Endpoint
from rpc.tls import Tls
from rpc.yamux import WINDOW, Yamux
from tests.connect_proxy.mesh import Mesh


def _sessions(running: Mesh) -> set[Session]:
    """The sessions that callers have with `web`."""
    return {session for listener in running.web._open.values() for session in listener._sessions}


async def test_calls_share_a_connection_even_when_they_start_together(mesh: Mesh) -> None:
    assert await asyncio.gather(*(mesh.call(b"%d" % number) for number in range(20))) == [
        b"%d" % number for number in range(20)
    ]
    assert await mesh.call() == b"hello"
    assert len(_sessions(mesh)) == 1


async def test_a_call_that_is_not_read_holds_up_no_other(mesh: Mesh) -> None:
    _, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port, limit=1024)
    sent = 0
    with contextlib.suppress(TimeoutError):
        while True:  # Send until every buffer along the way is full.
            writer.write(bytes(65536))
            sent += 65536
            async with asyncio.timeout(1):
                await writer.drain()
    assert sent < 64 << 20
    assert await mesh.call() == b"hello"
    assert len(_sessions(mesh)) == 1
    writer.transport.abort()


async def test_calls_beyond_a_connections_limit_open_another(mesh: Mesh) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(session_pool, "MAX_STREAMS", 2)
        open_ = [await asyncio.open_connection("127.0.0.1", mesh.upstream_port) for _ in range(5)]
        for reader, writer in open_:
            writer.write(b"hi")
            async with asyncio.timeout(60):
                assert await reader.readexactly(2) == b"hi"
        assert len(_sessions(mesh)) == 3
        for _, writer in open_:
            writer.close()


async def test_an_idle_connection_ends(mesh: Mesh) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(session_pool, "IDLE_TIMEOUT", 0.2)
        assert await mesh.call() == b"hello"
        assert _sessions(mesh)
        async with asyncio.timeout(60):
            while _sessions(mesh):
                await asyncio.sleep(0.05)
    assert await mesh.call() == b"hello"


async def test_a_call_is_retried_when_its_connection_dies(mesh: Mesh) -> None:
    """As after a crash of the called proxy that the caller has not noticed yet."""
    assert await mesh.call() == b"hello"
    for session in _sessions(mesh):
        session.close()
    assert await mesh.call() == b"hello"


async def test_a_connection_ends_with_its_instance(mesh: Mesh) -> None:
    """No call goes over a connection to an address that is not the service's any more."""
    assert await mesh.call() == b"hello"
    snapshot = mesh.api.state.snapshot
    (name,) = snapshot.endpoints
    await mesh.api.apply(msgspec.structs.replace(snapshot, endpoints={name: (Endpoint("127.0.0.1", 1),)}))
    assert await mesh.call() == b""
    async with asyncio.timeout(60):
        while _sessions(mesh):
            await asyncio.sleep(0.05)


async def test_calls_are_refused_only_while_the_service_is_unreachable(mesh: Mesh) -> None:
    assert await mesh.call() == b"hello"
    known = mesh.web_snapshot.clusters
    gone = Cluster("local_app", discovery="static", endpoints=(Endpoint("127.0.0.1", 1),))
    await mesh.change_web(clusters=(gone,))
    failed = mesh.api.state.counters["unreachable"]
    assert await mesh.call() == b""
    assert mesh.api.state.counters["unreachable"] > failed, "the caller knows that it may go elsewhere"
    await mesh.change_web(clusters=known)
    assert await mesh.call() == b"hello"


async def test_a_new_certificate_during_the_handshake_costs_no_call(mesh: Mesh) -> None:
    """The called proxy ends the connection before it has accepted a call."""
    greeted, renewed = ProxyListener._complete_handshake, False

    async def slowly(self: ProxyListener, *rest: Any) -> bool:
        nonlocal renewed
        done = await greeted(self, *rest)
        if self.state is mesh.web.state and not renewed:
            renewed = True
            await mesh.change_web(leaf=mesh.authority.leaf("web"))
        return done

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(ProxyListener, "_complete_handshake", slowly)
        assert await mesh.call() == b"hello"
    assert renewed


async def test_calls_with_an_expired_certificate_are_rejected(mesh: Mesh) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(ssl, "cert_time_to_seconds", lambda _: time.time() + 0.5)
        assert await mesh.call() == b"hello"
    (session,) = _sessions(mesh)
    async with asyncio.timeout(60):
        while session.accepts_streams:
            await asyncio.sleep(0.01)
    assert await mesh.call() == b"hello"
    assert [one for one in _sessions(mesh) if one.accepts_streams] not in ([], [session])


async def test_a_server_that_rejects_unknown_alpn_is_called_without_it(mesh: Mesh) -> None:
    """Go and Node servers that are in the mesh without a proxy do this."""
    hellos = []

    async def strict(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        hellos.append(hello := await reader.read(READ_SIZE))
        if b"lictor-yamux" in hello:
            writer.write(bytes.fromhex("15 0303 0002 02 78"))  # A fatal alert: no_application_protocol.
            writer.close()
            return
        there, back = await asyncio.open_connection("127.0.0.1", mesh.web_port)
        back.write(hello)

        async def pass_on(source: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError):
                while data := await source.read(READ_SIZE):
                    to.write(data)
            to.close()

        await asyncio.gather(pass_on(reader, back), pass_on(there, writer))

    server = await asyncio.start_server(strict, "127.0.0.1", 0)
    snapshot = mesh.api.state.snapshot
    (name,) = snapshot.endpoints
    place = Endpoint("127.0.0.1", server.sockets[0].getsockname()[1])
    await mesh.api.apply(msgspec.structs.replace(snapshot, endpoints={name: (place,)}))
    assert await mesh.call() == b"hello"
    assert await mesh.call() == b"hello"
    assert len(hellos) == 3
    server.close()


async def test_an_abandoned_call_with_unread_data_is_cleaned_up(mesh: Mesh) -> None:
    """The caller has gone, and its proxy does nothing but wait for a service that does not read."""
    left = asyncio.Event()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await left.wait()
        writer.write(b"answer")
        await asyncio.sleep(0.1)
        writer.transport.abort()

    service = await asyncio.start_server(talk, "127.0.0.1", 0, limit=1024)
    local = Endpoint("127.0.0.1", service.sockets[0].getsockname()[1])
    await mesh.change_web(clusters=(Cluster("local_app", discovery="static", endpoints=(local,)),))
    _, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
    with contextlib.suppress(TimeoutError):
        while True:
            writer.write(bytes(READ_SIZE))
            async with asyncio.timeout(0.3):
                await writer.drain()
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()
    await asyncio.sleep(0.05)
    left.set()
    async with asyncio.timeout(60):
        while mesh.web.connection_count or mesh.api.connection_count:
            await asyncio.sleep(0.01)
    service.close()


async def test_each_call_delivers_all_its_data_whatever_happens_to_others(mesh: Mesh) -> None:
    """Calls of all sizes, some of which are abandoned, while both proxies get new certificates."""

    async def call(number: int) -> None:
        chance = random.Random(number)
        await asyncio.sleep(chance.random() / 3)
        data = chance.randbytes(int(2 ** (chance.random() * 20)))
        reader, writer = await asyncio.open_connection("127.0.0.1", mesh.upstream_port)
        if number % 4 == 0:
            writer.write(data)
            await asyncio.sleep(chance.random() / 20)
            writer.transport.abort()
            return
        writer.write(data)
        writer.write_eof()
        heard = b""
        while piece := await reader.read(chance.choice((100, 5000, READ_SIZE))):
            heard += piece
        assert heard == data
        writer.close()

    async with asyncio.timeout(60):
        calls = asyncio.gather(*(call(number) for number in range(40)))
        for _ in range(4):
            await mesh.change_web(leaf=mesh.authority.leaf("web"))
            await asyncio.sleep(0.05)
            renewed = msgspec.structs.replace(mesh.api.state.snapshot, leaf=mesh.authority.leaf("api"))
            await mesh.api.apply(renewed)
            await asyncio.sleep(0.05)
        await calls
        while mesh.web.connection_count or mesh.api.connection_count:
            await asyncio.sleep(0.01)


class _Clear:
    """TLS that encrypts nothing."""

    has_ended = False
    object = SimpleNamespace(getpeercert=lambda: {"notAfter": "Jan  1 00:00:00 2100 GMT"})

    def __init__(self) -> None:
        self._out = bytearray()
        self.last_sent: object = None
        """The object in whose memory the last data was."""

    def receive(self, data: bytes) -> bytes:
        return data

    def receive_into(self, data: bytes, buffer: memoryview) -> memoryview:
        buffer[: len(data)] = data
        return buffer[: len(data)]

    def send(self, data: Data) -> None:
        self._out += data
        self.last_sent = memoryview(data).obj

    def take_output(self) -> bytes:
        said = bytes(self._out)
        self._out.clear()
        return said


class _Narrow:
    """A channel that takes `room` bytes."""

    reports_reset = False

    def __init__(self) -> None:
        self.room = 0
        self.closed = False
        self.said = b""
        self.taken = bytearray()
        self.readable: Callable[[], object] | None = None
        self.writable: Callable[[], object] | None = None

    def recv(self, limit: int) -> bytes:
        return self.said[:limit]

    def send_room(self) -> int:
        return 0

    def send(self, data: Data) -> int:
        if not self.room:
            raise BlockingIOError
        count = min(len(data), self.room)
        self.room -= count
        self.taken += data[:count]
        return count

    def shutdown_write(self) -> None:
        pass

    def close(self) -> None:
        self.closed = True

    def when_readable(self, callback: Callable[[], object] | None) -> None:
        self.readable = callback

    def when_writable(self, callback: Callable[[], object] | None) -> None:
        self.writable = callback


async def test_all_calls_get_their_share_of_a_slow_connection() -> None:
    channel = _Narrow()
    session = Session(channel, cast(Tls, _Clear()))
    sent = dict.fromkeys((session.open_stream() for _ in range(12)), 0)

    def go_on(call: MuxStream) -> None:
        try:
            sent[call] += call.send(bytes(READ_SIZE))
        except BlockingIOError:
            call.when_writable(lambda: go_on(call))
        except ConnectionResetError:
            call.close()
        else:
            call.when_writable(None)
            asyncio.get_running_loop().call_soon(go_on, call)

    for call in sent:
        go_on(call)
    for _ in range(60):
        for _ in range(10):
            await asyncio.sleep(0)
        channel.room = 32 << 10
        if channel.writable is not None:
            channel.writable()
    assert max(sent.values()) <= 2 * min(sent.values())
    session.close()


def _opened_by(peer: Yamux, channel: _Narrow, session: Session, count: int, window: int = 0) -> list[MuxStream]:
    """Return streams of a new session that `peer` knows of; it lets each send `window` bytes more than at first."""
    streams = [session.open_stream() for _ in range(count)]
    channel.room = 1 << 40
    session._flush()
    peer.receive(bytes(channel.taken))
    channel.taken.clear()
    for stream in streams * bool(window):
        peer.acknowledge(stream._number, window)
    _deliver(peer, channel, session)
    return streams


def _deliver(peer: Yamux, channel: _Narrow, session: Session) -> None:
    """Let a session read what `peer` has sent, in one chunk."""
    channel.said = bytes(peer.out)
    peer.out.clear()
    session._receive()


@pytest.mark.parametrize(
    ("room", "limit"), [(1 << 40, 4 * WINDOW), (48 << 10, WINDOW + 6 * READ_SIZE)], ids=["fast", "slow"]
)
async def test_a_small_call_waits_for_one_turn_of_each_large_one(room: int, limit: int) -> None:
    """A turn is a frame on a connection that takes everything, and one read behind the send buffer on a slow one."""
    channel, peer = _Narrow(), Yamux(is_client=False)
    session = Session(channel, cast(Tls, _Clear()))
    streams = _opened_by(peer, channel, session, 5, window=1 << 30)
    *large, small = sources = [_Narrow() for _ in streams]
    for source, stream in zip(sources, streams, strict=True):
        source.said = b"small" if source is small else bytes(4 * WINDOW)
        Side(source).join(Side(stream))

    async def run_once(*ready: _Narrow) -> None:
        channel.room = room
        for callback in (channel.writable, *(source.readable for source in ready)):
            if callback is not None:
                callback()
        await asyncio.sleep(0)

    for _ in range(3):
        await run_once(*large)
    for _ in range(4):
        channel.taken.clear()
        await run_once(*large, small)
        while (ahead := channel.taken.find(b"small")) < 0 and len(channel.taken) <= 2 * limit:
            await run_once(*large)
        assert limit // 4 < ahead <= limit + 1000  # And some headers.
    session.close()


async def test_a_call_is_read_in_large_chunks_only_as_far_as_its_window_goes() -> None:
    """Otherwise each call that is not read would hold more memory."""
    channel, source = _Narrow(), _Narrow()
    session = Session(channel, cast(Tls, _Clear()))
    (stream,) = _opened_by(Yamux(is_client=False), channel, session, 1)
    source.said = bytes(4 * WINDOW)
    side, reads = Side(source), []
    side.join(Side(stream))
    while source.readable is not None:
        source.readable()
        reads.append(side.received - sum(reads))
    assert reads == [READ_SIZE, WINDOW - READ_SIZE, READ_SIZE]
    session.close()


async def test_large_data_is_not_copied_between_tls_and_a_call() -> None:
    channel, peer, tls = _Narrow(), Yamux(is_client=False), _Clear()
    session = Session(channel, cast(Tls, tls))
    (stream,) = _opened_by(peer, channel, session, 1)
    data = bytes(READ_SIZE)
    assert stream.send(data) == len(data) and tls.last_sent is data
    owners = []
    stream.when_readable(lambda: owners.append(memoryview(stream.recv(READ_SIZE)).obj))
    peer.send(stream._number, bytes(WINDOW))
    _deliver(peer, channel, session)
    assert len(owners) == 1 and owners[0] is _PLAINTEXT.obj
    stream.close()
    session.close()


@pytest.mark.parametrize("frames", [0, 300], ids=["unread", "behind a backlog"])
async def test_data_that_waits_is_not_overwritten_by_another_session(frames: int) -> None:
    calls = {}
    for letter in b"a", b"b":
        channel, peer = _Narrow(), Yamux(is_client=False)
        session = Session(channel, cast(Tls, _Clear()))
        (stream,) = _opened_by(peer, channel, session, 1)
        for size in (*[1] * frames, 50_000):
            peer.send(stream._number, letter * size)
        calls[letter] = channel, peer, session, stream
    for channel, peer, session, _ in calls.values():
        _deliver(peer, channel, session)
        channel.said = b""
    for _ in range(5):
        await asyncio.sleep(0)
    for letter, (_, _, session, stream) in calls.items():
        assert stream.recv(READ_SIZE) == letter * (frames + 50_000)
        session.close()


async def test_a_connection_that_fails_during_a_large_write_resets_its_calls() -> None:
    ours, theirs = socket.socketpair()
    session = Session(SocketChannel(ours), cast(Tls, _Clear()))
    stream = session.open_stream()
    await asyncio.sleep(0)
    theirs.shutdown(socket.SHUT_RD)
    stream.send(bytes(READ_SIZE))
    assert not session.closed, "not while the caller is in the middle of its write"
    await asyncio.sleep(0)
    with pytest.raises(ConnectionResetError):
        stream.send(b"more")
    theirs.close()


async def test_a_peer_that_never_reads_its_replies_is_disconnected() -> None:
    channel, peer = _Narrow(), Yamux(is_client=True)
    Session(channel, cast(Tls, _Clear()), on_stream=lambda _: None)
    for number in range(READ_SIZE // 12):
        peer.ping(number)
    channel.said = bytes(peer.out)
    async with asyncio.timeout(60):
        while not channel.closed:
            if channel.readable is not None:
                channel.readable()
            await asyncio.sleep(0)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_data_that_arrives_with_the_handshake_is_processed_first(run: Callable[[Any], None]) -> None:
    async def begin() -> None:
        ours, theirs = socket.socketpair()
        peer = Yamux(is_client=True)
        peer.send(peer.open(), b"hello")
        taken: asyncio.Future[MuxStream] = asyncio.get_running_loop().create_future()
        theirs.send(peer.out[7:])
        session = Session(SocketChannel(ours), cast(Tls, _Clear()), bytes(peer.out[:7]), taken.set_result)
        async with asyncio.timeout(60):
            assert (await taken).recv(100) == b"hello"
        session.close()
        theirs.close()

    run(begin())


async def test_calls_to_another_datacenter_have_a_connection_each(mesh: Mesh) -> None:
    """Gateways on the way choose an instance for each connection."""
    await mesh.api.apply(msgspec.structs.replace(mesh.api.state.snapshot, datacenter="dc2"))
    assert await mesh.call() == b"hello"
    assert not _sessions(mesh)


def test_a_named_port_is_offered_with_and_without_multiplexing() -> None:
    """The first protocol that both sides support wins, so the port-specific one must precede the generic one."""
    assert alpn_offers(["lictor-port/a"]) == ("lictor-yamux/lictor-port/a", "lictor-yamux", "lictor-port/a")
