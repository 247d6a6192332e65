"""Leaf certificates: shared by all callers, and reissued when they age or the mesh's root changes."""

import asyncio
import threading
import time
from typing import Any

import pytest

from agent.security import leaf_certificates
from agent.security.leaf_certificates import LeafCertificates
from agent.security.server_clock import RECHECK_INTERVAL, RENEW_AT, ServerClock
from mesh.identity import certificates
from mesh.naming import token_account_uri
from model.acl.rules import empty_rules
from model.errors import UNRESOLVED_ACCESSOR, PermissionDenied, RpcError, TooManySignatures
from model.go.time import GoTime
from model.metrics import Metrics
from model.structs.connect import IssuedCert, LeafRequest
from server.acl.token_authorizer import TokenAuthorizer
from tests.agent.security.fake_servers import Servers


async def test_all_waiters_for_the_next_certificate_share_one_request() -> None:
    servers = Servers()
    leafs = LeafCertificates(servers, "dc1")
    first = await leafs.get("web")
    assert certificates.load_key(first.private_key_pem)

    async def following() -> IssuedCert:
        return await leafs.wait_for_change("web", first.modify_index, 600)

    waiting = [asyncio.create_task(following()) for _ in range(20)]
    await asyncio.sleep(0.5)
    assert sorted(servers.calls) == ["ConnectCA.Roots", "ConnectCA.Roots", "ConnectCA.Sign"], "one waits for all"
    servers.rotate()
    async with asyncio.timeout(60):
        found = await asyncio.gather(*waiting)
    assert all(one is found[0] for one in found)
    assert servers.calls.count("ConnectCA.Sign") == 2


async def test_a_certificate_is_renewed_in_time() -> None:
    now = [time.time()]
    leafs = LeafCertificates(Servers(), "dc1", lambda: now[0])
    first = await leafs.get("web")
    assert await leafs.get("web") is first
    now[0] += 3600 * RENEW_AT + 1
    async with asyncio.timeout(60):
        assert await leafs.wait_for_change("web", first.modify_index, 600) is not first


@pytest.mark.parametrize("days", [-7, 7])
async def test_a_wrong_clock_causes_no_extra_certificates(days: int, caplog: pytest.LogCaptureFixture) -> None:
    servers = Servers()
    leafs = LeafCertificates(servers, "dc1", lambda: time.time() + days * 86400)
    first = await leafs.get("web")
    assert await leafs.get("web") is first
    assert await leafs.wait_for_change("web", first.modify_index, 0.2) is first
    assert servers.calls.count("ConnectCA.Sign") == 1
    assert f"This host's clock is 7 days {'ahead' if days > 0 else 'behind'}" in caplog.text


def test_a_certificate_still_ages_while_the_clock_is_wrong() -> None:
    now, elapsed = [1000.0], [5.0]
    clock = ServerClock(lambda: now[0], lambda: elapsed[0])

    def issued(begin: int) -> IssuedCert:
        begin, end = begin * 10**9, (begin + 3600) * 10**9
        after, before = GoTime.from_unix_nanoseconds(begin), GoTime.from_unix_nanoseconds(end)
        return IssuedCert(valid_after=after, valid_before=before)

    clock.compare(issued(940))
    assert clock() == 1000.0
    now[0] = 1e6
    clock.compare(issued(1940))
    elapsed[0] += 30
    assert clock() == 2030.0, "and what this host's clock says does not matter"
    now[0] = 2100.0
    clock.compare(issued(2040))
    assert clock() == 2100.0


async def test_the_old_certificate_is_served_while_signing_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaf_certificates, "RETRY_INTERVAL", 0.01)
    now, servers = [time.time()], Servers()
    leafs = LeafCertificates(servers, "dc1", lambda: now[0])
    first = await leafs.get("web")
    servers.refuses = "Vault is not responding"
    servers.rotate()
    following = asyncio.create_task(leafs.wait_for_change("web", first.modify_index, 600))
    async with asyncio.timeout(60):
        while servers.calls.count("ConnectCA.Sign") < 5:
            await asyncio.sleep(0.01)
    assert await leafs.get("web") is first and not following.done()
    servers.refuses = PermissionDenied.TEXT
    with pytest.raises(RpcError, match=PermissionDenied.TEXT):
        await following
    servers.refuses = "Vault is not responding"
    now[0] += 3700
    with pytest.raises(RpcError, match="Vault"):
        await leafs.get("web")
    servers.refuses = ""
    assert (await leafs.get("web")).modify_index != first.modify_index


async def test_a_rarely_requested_certificate_is_served_without_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaf_certificates, "ROOTS_IDLE_TIMEOUT", 60.0)
    now, servers = [time.time()], Servers()
    leafs = LeafCertificates(servers, "dc1", lambda: now[0])
    first = await leafs.get("web")
    now[0] += 61
    servers.rotate()
    async with asyncio.timeout(60):
        while leafs._roots.running and leafs._roots.version == 1:
            await asyncio.sleep(0.01)

    async def fail(*args: object) -> None:
        raise RpcError("no server responds")

    monkeypatch.setattr(servers, "call", fail)
    assert await leafs.get("web") is first


async def test_expiry_and_failed_renewals_are_exported_as_metrics() -> None:
    now, servers, metrics = [time.time()], Servers(), Metrics()
    leafs = LeafCertificates(servers, "dc1", lambda: now[0])
    await leafs.get("web")
    now[0] += 3600 * RENEW_AT + 1
    servers.refuses = TooManySignatures.TEXT
    await leafs.get("web")
    leafs.update_gauges(metrics)
    gauges = {gauge.name: gauge for gauge in metrics.poll_gauges()}
    labels = (("datacenter", "dc1"), ("kind", ""), ("service", "web"))
    assert gauges["leaf_certs.cert_expiry"].labels == labels
    assert gauges["leaf_certs.cert_expiry"].value == pytest.approx(3600 * (1 - RENEW_AT), abs=5)
    assert ("reason", "rate_limited") in gauges["leaf_certs.cert_renewal_failure"].labels


async def test_callers_do_not_wait_for_each_others_attempts() -> None:
    """An answer may take as long as Vault's time-out, and many ask for the certificate of one service."""
    servers = Servers()
    leafs = LeafCertificates(servers, "dc1")
    first = await leafs.get("web")
    servers.refuses = "Vault is not responding"
    servers.rotate()
    while len((await leafs.roots()).roots or ()) == 1:
        await asyncio.sleep(0.01)
    assert all(one is first for one in await asyncio.gather(*(leafs.get("web") for _ in range(20))))
    assert servers.calls.count("ConnectCA.Sign") == 2
    leafs._retry_times = dict.fromkeys(leafs._retry_times, 0.0)  # It is time for the next try.
    servers.silent = True
    trying = asyncio.create_task(leafs.get("web"))
    async with asyncio.timeout(60):
        while servers.calls.count("ConnectCA.Sign") < 3:
            await asyncio.sleep(0.01)
        assert await leafs.get("web") is first and not trying.done()
    trying.cancel()


async def test_keys_are_generated_off_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """When the root changes, all proxies want a new one."""
    threads, real = set[int](), certificates.generate_key

    def generate_key() -> Any:
        threads.add(threading.get_ident())
        return real()

    monkeypatch.setattr(certificates, "generate_key", generate_key)
    leafs = LeafCertificates(Servers(), "dc1")
    await asyncio.gather(*(leafs.get(f"web-{number}") for number in range(50)))
    assert threads and threading.get_ident() not in threads


async def test_a_certificate_from_the_future_is_replaced_once_the_clock_is_corrected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    offset, real_time = 4 * 86400, time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real_time() + offset * 10**9)
    leafs = LeafCertificates(Servers(), "dc1", lambda: time.time_ns() / 1e9)
    early = await leafs.get("web")
    assert await leafs.get("web") is early
    offset = 0
    assert (await leafs.get("web")).valid_after.unix <= time.time()


def test_servers_whose_clock_was_ahead_are_asked_again_after_a_while() -> None:
    elapsed = 0.0
    clock = ServerClock(lambda: 1e9 + elapsed, lambda: elapsed)
    begin, end = (GoTime.from_unix_nanoseconds((10**9 + days * 86400) * 10**9) for days in (4, 7))
    issued = IssuedCert(valid_after=begin, valid_before=end)
    clock.compare(issued)
    assert clock.seconds_until_renewal(issued) == RECHECK_INTERVAL
    elapsed += RECHECK_INTERVAL
    assert clock.seconds_until_renewal(issued) == 0
    assert clock.is_valid(issued), "it is still used if the servers do not respond"


async def test_namesakes_in_two_namespaces_have_certificates_of_their_own() -> None:
    servers = Servers()
    leafs = LeafCertificates(servers, "dc1")
    issued = {namespace: await leafs.get("web", namespace=namespace) for namespace in ("", "prod")}
    assert [item.service_uri.split("/")[4] for item in issued.values()] == ["default", "prod"]
    assert leafs.find_cached("web", "prod") is issued["prod"] and leafs.find_cached("web", "staging") is None
    reply = await leafs.call("", LeafRequest(service="web", namespace="default"))
    assert reply.certificate is issued[""]


async def test_only_tokens_of_one_account_share_a_certificate() -> None:
    accounts = {"first": "prod/a", "second": "prod/a", "other": "prod/b", "host": ""}

    async def resolve(token: str) -> TokenAuthorizer:
        return TokenAuthorizer("accessor", empty_rules(), False, account=accounts[token])

    servers = Servers()
    servers.account_uris = {token: token_account_uri(account) for token, account in accounts.items()}
    leafs = LeafCertificates(servers, "dc1", resolve_token=resolve)
    with pytest.raises(RpcError, match="disagree"):
        await leafs.get("web", "first")
    issued = {token: (await leafs.call("", LeafRequest(service="web", token=token))).certificate for token in accounts}
    assert {token: certificate.account_uri for token, certificate in issued.items()} == servers.account_uris
    assert issued["first"] is issued["second"]


async def test_a_gateway_keeps_its_identity_in_an_outage_but_not_without_the_permission() -> None:
    authorizers = [TokenAuthorizer("accessor", empty_rules(), True)]

    async def resolve(token: str) -> TokenAuthorizer:
        return authorizers[-1]

    leafs, request = LeafCertificates(Servers(), "dc1", resolve_token=resolve), LeafRequest(is_gateway=True)
    issued = await leafs.call("", request)
    authorizers.append(TokenAuthorizer(UNRESOLVED_ACCESSOR, empty_rules(), False))
    assert await leafs.call("", request) == issued
    authorizers.append(TokenAuthorizer("accessor", empty_rules(), False))
    with pytest.raises(PermissionDenied, match="mesh:write"):
        await leafs.call("", request)
