"""TCP checks against real sockets, with and without TLS."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agent.checks import probe
from agent.checks.probe import AgentTls, ProbeContext
from agent.checks.tcp import probe_tcp
from rpc.contexts import client_context
from tests.agent.checks.counterparts import Files, a_check, certificate_for_loopback, raw_server, server_context


@asynccontextmanager
async def listener(files: Files | None, ask_client: bool = False) -> AsyncIterator[str]:
    """Run a server that accepts connections, with TLS if it has a certificate; yield its address."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.close()

    context = server_context(files, ask_client) if files else None
    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    async with server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def test_a_connection_suffices_without_tls() -> None:
    async with listener(None) as address:
        assert await probe_tcp(a_check(TCP=address), ProbeContext()) == ("passing", f"TCP connect {address}: Success")
        port = address.rpartition(":")[2]
        named = f"localhost:{port}"
        assert await probe_tcp(a_check(TCP=named), ProbeContext()) == ("passing", f"TCP connect {named}: Success")
        assert (await probe_tcp(a_check(TCP=f":{port}"), ProbeContext()))[0] == "passing"  # The default is localhost.


async def test_connection_failures_use_gos_error_messages() -> None:
    for address, output in (
        ("127.0.0.1:1", "dial tcp 127.0.0.1:1: connect: connection refused"),
        ("[::1]:1", "dial tcp [::1]:1: connect: connection refused"),
        ("nosuch.invalid:80", "dial tcp: lookup nosuch.invalid: no such host"),
        ("no..name:80", "dial tcp: lookup no..name: no such host"),
        ("127.0.0.1", "dial tcp: address 127.0.0.1: missing port in address"),
        ("127.0.0.1:99999", "dial tcp: address 99999: invalid port"),
        ("127.0.0.1:nosuch", "dial tcp: lookup tcp/nosuch: unknown port"),
        ("::1:80", "dial tcp: address ::1:80: too many colons in address"),
    ):
        assert await probe_tcp(a_check(TCP=address), ProbeContext()) == ("critical", output)


async def test_tls_must_be_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = certificate_for_loopback(tmp_path)
    async with listener(files) as address:
        status, output = await probe_tcp(a_check(TCP=address, TCPUseTLS=True), ProbeContext())
        assert (status, output) == (
            "critical",
            f"tls handshake {address}: x509: certificate signed by unknown authority",
        )
        assert (await probe_tcp(a_check(TCP=address, TCPUseTLS=True, TLSSkipVerify=True), ProbeContext()))[
            0
        ] == "passing"
        monkeypatch.setenv("SSL_CERT_FILE", str(files.certificate))
        assert (await probe_tcp(a_check(TCP=address, TCPUseTLS=True), ProbeContext()))[0] == "passing"
        assert (await probe_tcp(a_check(TCP=address, tcp_use_tls=True, tls_server_name="db.test"), ProbeContext()))[
            0
        ] == ("passing")
        status, output = await probe_tcp(
            a_check(TCP=address, TCPUseTLS=True, TLSServerName="other.test"), ProbeContext()
        )
        assert status == "critical"
        assert "other.test" in output


async def test_the_agents_certificate_is_used_when_enabled_for_checks(tmp_path: Path) -> None:
    files = certificate_for_loopback(tmp_path)
    own = AgentTls(str(files.certificate), "", str(files.certificate), str(files.key), "db.test")
    async with listener(files, ask_client=True) as address:
        assert (await probe_tcp(a_check(TCP=address, TCPUseTLS=True), ProbeContext(tls=own)))[0] == "passing"


async def test_a_server_without_tls_fails_a_tls_check() -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 no TLS here\r\n")
        await reader.read(1)
        writer.close()

    async with raw_server(talk) as address:
        status, output = await probe_tcp(a_check(TCP=address, TCPUseTLS=True, TLSSkipVerify=True), ProbeContext())
        assert status == "critical"
        assert output == f"tls handshake {address}: tls: first record does not look like a TLS handshake"


async def test_a_handshake_that_never_ends_is_cut_off() -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.read(4096):
            pass

    async with raw_server(talk) as address:
        check = a_check(TCP=address, TCPUseTLS=True, TLSSkipVerify=True, Timeout="100ms")
        assert await probe_tcp(check, ProbeContext()) == ("critical", f"dial tcp {address}: i/o timeout")


@pytest.mark.parametrize("curve", ["prime256v1", "secp384r1"])
async def test_a_server_without_the_cheap_group_passes(
    curve: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probe, "CHEAP_GROUP", "P-256")
    files, hellos = certificate_for_loopback(tmp_path), []
    context = server_context(files)
    context.set_ecdh_curve(curve)
    context.sni_callback = lambda connection, name, _: hellos.append(connection)
    tools = ProbeContext(tls=AgentTls(ca_file=str(files.certificate)))
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        check = a_check(TCP=f"127.0.0.1:{server.sockets[0].getsockname()[1]}", TCPUseTLS=True, TLSServerName="db.test")
        for _ in range(3):
            assert (await probe_tcp(check, tools))[0] == "passing"
    assert len(set(hellos)) == (3 if curve == "prime256v1" else 4), "only the first handshake is repeated"


async def test_a_check_with_a_certificate_offers_all_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "CHEAP_GROUP", "P-256")
    files = certificate_for_loopback(tmp_path)
    own = AgentTls(ca_file=str(files.certificate), cert_file=str(files.both))
    assert (await ProbeContext(tls=own).compose_tls(a_check(TCP="a:1"), "a")).fallback is None


async def test_the_authorities_are_loaded_once_and_not_on_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    monkeypatch.setattr(probe, "CHEAP_GROUP", "")
    monkeypatch.setattr(
        probe, "trusting_context", lambda *_: threads.append(threading.current_thread()) or client_context()
    )
    tools = ProbeContext()
    results = await asyncio.gather(*(tools.compose_tls(a_check(TCP="a:1"), "a") for _ in range(20)))
    assert len({id(tls.context) for tls in results}) == 1
    assert len(threads) == 1 and threads[0] is not threading.current_thread()
