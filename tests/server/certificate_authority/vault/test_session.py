"""Requests to Vault, tested against fake servers."""

import asyncio
import contextlib
import json
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from model.errors import RpcError
from server.certificate_authority.vault import session
from server.certificate_authority.vault.api import Plan, VaultRequest, VaultResponse
from server.certificate_authority.vault.session import VaultSession
from server.certificate_authority.vault.settings import VaultSettings
from tests.server.acl.login.counterparts import counterpart


def plan() -> Plan[VaultResponse]:
    """A plan with one request."""
    answer = yield VaultRequest("POST", "i/sign/leaf-cert", {})
    return answer


@pytest.fixture(autouse=True)
def haste(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "RETRY_DELAYS", (0.001, 0.001))
    monkeypatch.setattr(session, "TIMEOUT", 60.0)


async def asked(statuses: Iterator[bytes]) -> tuple[int, int]:
    """The status that the plan received, and the number of attempts."""
    count = 0

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal count
        head = await reader.readuntil(b"\r\n\r\n")
        if b"lookup-self" in head:
            status = b"200 OK"
        else:
            count, status = count + 1, next(statuses)
        writer.write(b"HTTP/1.1 %b\r\nContent-Length: 2\r\n\r\n{}" % status)
        writer.close()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as server:
        address = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        answer = await VaultSession(VaultSettings(address=address, token="t")).run(plan())
    return answer.status, count


async def test_requests_are_retried_while_vault_is_not_ready() -> None:
    assert await asked(iter([b"429 Too Many\r\nRetry-After: 0", b"503 Sealed", b"200 OK"])) == (200, 3)
    assert await asked(iter([b"429 Too Many"] * 9)) == (429, 3)
    assert await asked(iter([b"429 Too Many\r\nRetry-After: 3600"] * 9)) == (429, 1)
    assert await asked(iter([b"403 Forbidden"] * 9)) == (403, 1)


@pytest.mark.parametrize(
    ("failing", "status"), [("lookup-self", 503), ("lookup-self", 429), ("renew-self", 429), ("renew-self", 403)]
)
async def test_a_token_is_renewed_after_a_failure(monkeypatch: pytest.MonkeyPatch, failing: str, status: int) -> None:
    now, renewals = 0.0, []
    monkeypatch.setattr(session, "time", SimpleNamespace(monotonic=lambda: now))
    body = json.dumps({"data": {"ttl": 100, "renewable": True}, "auth": {"lease_duration": 100}}).encode()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        fails = failing in head and now <= (0 if failing == "lookup-self" else 60)
        if "renew-self" in head and not fails:
            renewals.append(now)
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status if fails else 200, len(body), body))
        writer.close()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as server:
        address = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        vault = VaultSession(VaultSettings(address=address, token="t"))
        while now < 100:
            with contextlib.suppress(RpcError):
                await vault.renew_access()
            now += 10
    assert len(renewals) == 1


async def test_a_scheme_in_upper_case_keeps_the_authority(tmp_path) -> None:
    async with counterpart(tmp_path / "vault") as vault:
        for path in ("auth/token/lookup-self", "i/sign/leaf-cert"):
            vault.says(f"/v1/{path}", b"{}")
        (tmp_path / "ca.pem").write_text(vault.ca)
        settings = VaultSettings(address=vault.url.upper(), token="t", ca_file=str(tmp_path / "ca.pem"))
        assert (await VaultSession(settings).run(plan())).status == 200
