"""A client's certificate, and the roots that it trusts."""

import asyncio
import time
from unittest.mock import AsyncMock

import pytest

from agent.config.settings import Config
from agent.security import auto_encrypt
from model.errors import RpcError
from model.go.time import GoTime
from model.structs.connect import CARoot, IndexedCARoots, IssuedCert, SignedResponse
from rpc.dial import Dialer
from tests.agent.security.fake_servers import DOMAIN, Servers
from tests.support.waiting import until_async


async def test_a_silent_server_does_not_keep_the_others_from_being_asked(monkeypatch):
    requests = []

    async def call(dialer, address, context, method, args, timeout):
        requests.append(args.csr)
        if address == "silent":
            await asyncio.Event().wait()
        if address == "127.0.0.1:1":
            raise ConnectionRefusedError
        return SignedResponse(issued_cert=IssuedCert(serial_number=address))

    monkeypatch.setattr(auto_encrypt, "call_insecure", call)
    monkeypatch.setattr(auto_encrypt, "HEDGE_DELAY", 0.01)
    servers = ["silent", "127.0.0.1:1", "running"]
    first = await auto_encrypt.request_first_certificate(Config(node_name="web"), Dialer(), str, lambda: servers)
    assert first.issued.serial_number == "running"
    assert len(set(requests)) == 1, "whichever server replies, its certificate must fit the key"


async def test_all_addresses_of_a_name_are_asked(monkeypatch):
    async def resolve(host, port):
        return [(0, 0, 0, "", (ip, port)) for ip in (["127.0.0.1", "127.0.0.2"] if host == "servers" else [host])]

    call = AsyncMock(side_effect=[RpcError("refused"), RpcError("refused"), SignedResponse()])
    monkeypatch.setattr(auto_encrypt, "call_insecure", call)
    monkeypatch.setattr(auto_encrypt, "resolve_host", resolve)
    await auto_encrypt.request_first_certificate(Config(node_name="web"), Dialer(), str, lambda: ["servers:8300"])
    assert call.await_args.args[1] == "127.0.0.2:8300"


@pytest.mark.parametrize(("signer", "is_stored"), [("root-7", True), ("removed", False)])
async def test_a_removed_root_is_no_longer_trusted_even_without_a_new_certificate(signer, is_stored):
    servers, credentials, store = Servers(), [], AsyncMock()
    servers.refuses = "Permission denied"
    issued = IssuedCert(valid_after=GoTime.from_unix(time.time()), valid_before=GoTime.from_unix(time.time() + 3600))
    roots = [CARoot(id="removed", root_cert="removed"), CARoot(id="root-7")]
    known = IndexedCARoots(active_root_id=signer, roots=roots, trust_domain=DOMAIN)
    first = AsyncMock(return_value=auto_encrypt.InitialCertificate("key", issued, known, [], False))
    certificate = auto_encrypt.AgentCertificate(Config(node_name="web"), first, credentials.append, store)
    await certificate.obtain()
    assert "removed" in credentials[-1].roots
    renewal = asyncio.ensure_future(certificate.renew_forever(servers))
    await until_async(lambda: "removed" not in credentials[-1].roots)
    renewal.cancel()
    assert store.called == is_stored, "stored roots also say who signed the certificate"


async def test_a_lost_root_is_noticed_behind_the_last_reply():
    issued = IssuedCert(valid_after=GoTime.from_unix(time.time()), valid_before=GoTime.from_unix(time.time() + 3600))
    old, new = (
        IndexedCARoots(active_root_id=name, roots=[CARoot(id=name, root_cert=name)], index=1, last_contact=60 * 10**9)
        for name in ("revoked", "current")
    )
    first = AsyncMock(
        side_effect=[auto_encrypt.InitialCertificate("key", issued, row, [], False) for row in (old, new)]
    )
    credentials, servers = [], AsyncMock(**{"call.return_value": old})
    certificate = auto_encrypt.AgentCertificate(
        Config(node_name="web"), first, credentials.append, read_roots=AsyncMock(return_value=new)
    )
    await certificate.obtain()
    renewal = asyncio.ensure_future(certificate.renew_forever(servers))
    await until_async(lambda: servers.call.await_count > 2)
    renewal.cancel()
    assert [item.roots for item in credentials] == ["revoked", "current"]
