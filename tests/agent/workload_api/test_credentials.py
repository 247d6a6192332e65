"""The credentials of one registration, while time passes and the servers fail."""

import asyncio
import contextlib

import pytest

from agent.workload_api import credentials
from agent.workload_api.credentials import JWT_BURST, CredentialSources, ServiceCredentials
from model.acl.authorizer import ALLOW_ALL
from model.errors import NoLeader, PermissionDenied, TooManySignatures
from model.scoped_ids import ScopedID
from model.structs.connect import IssuedCert, LeafResponse
from tests.support.waiting import until_async


class Servers:
    now, signed, error = 0.0, 0, None

    async def call(self, method, args):
        await asyncio.sleep(0)
        if not method:
            return LeafResponse(certificate=IssuedCert(account_uri="spiffe://cluster.local/ns/a/sa/b"))
        if self.error:
            raise self.error()
        self.signed += 1
        return str(self.signed)

    async def resolve(self, token):
        return ALLOW_ALL


@pytest.fixture
def servers(monkeypatch):
    servers = Servers()
    monkeypatch.setattr(credentials, "boot_clock", lambda: servers.now)
    return servers


@pytest.fixture
async def web(servers):
    sources = CredentialSources(servers, servers, servers.resolve, "dc1")
    with contextlib.closing(ServiceCredentials(sources, ScopedID("web"), "web", "", lambda: None)) as web:
        yield web


async def test_a_certificate_with_two_names_is_no_identity(web):
    await until_async(lambda: web.problem)
    assert web.svid is None and web.is_denied and "two names" in web.problem


async def test_a_token_is_reused_for_half_its_life_and_longer_without_servers(servers, web):
    async def at(now, error=None):
        servers.now, servers.error = now, error
        return await web.fetch_jwt(("a",))

    assert await asyncio.gather(at(0), at(0)) == ["1", "1"]
    assert [await at(149), await at(150), await at(300, NoLeader)] == ["1", "2", "2"]
    for now, error in ((310, PermissionDenied), (420, NoLeader)):
        with pytest.raises(error):
            await at(now, error)


async def test_new_audiences_are_limited_and_known_ones_are_not(web):
    for number in range(JWT_BURST):
        await web.fetch_jwt((str(number),))
    with pytest.raises(TooManySignatures):
        await web.fetch_jwt(("more",))
    assert await web.fetch_jwt(("0",)) == "1"
