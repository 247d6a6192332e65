"""The keys of JWT-SVIDs over time, and in two datacenters."""

import asyncio

import jwt
import pytest

from eventloop.tasks import Tasks
from mesh.spiffe.signing_keys import DAY
from model.errors import RpcError
from server.leader.spiffe_upkeep import JwtKeyMaintenance
from server.spiffe.jwt_keys import renew_keys
from server.spiffe.rows import read_jwt_keys
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.support.waiting import until_async


@pytest.fixture
async def server():
    server = MeshServer()
    await server.ca.initialize()
    return server


async def published(server):
    return [key["kid"] for key in (await server.call("ConnectCA.Bundle")).bundle.jwt_keys]


async def signer(server):
    return jwt.get_unverified_header(await server.call("ConnectCA.SignJWT", service="web", audiences=["a"]))["kid"]


async def test_concurrent_first_uses_create_one_key(server):
    await renew_keys(server)
    assert read_jwt_keys(server.store) == ([], 0)
    keys, *signers = await asyncio.gather(published(server), signer(server), signer(server))
    assert signers == keys * 2


@pytest.mark.parametrize("days", [29, 400])
async def test_a_key_is_published_a_day_before_it_signs_and_until_its_tokens_expire(server, days):
    async def after(seconds):
        server.now += seconds
        await renew_keys(server)
        return await published(server), await signer(server)

    (first,) = await published(server)
    assert await after(28 * DAY) == ([first], first)
    (_, second), _ = await after((days - 28) * DAY)
    assert await after(DAY - 1) == ([first, second], first)
    assert await after(1) == await after(3599) == ([first, second], second)
    assert await after(1) == await after(-2 * DAY) == ([second], second)


async def test_a_rotation_replaces_a_waiting_key_and_a_revocation_all(server):
    (first,) = await published(server)
    *_, second = await asyncio.gather(*(server.call("ConnectCA.RotateJWTKey") for _ in range(2)))
    assert (await published(server), await signer(server)) == ([first, second.id], first)
    with pytest.raises(RpcError, match="Delay"):
        await server.call("ConnectCA.RotateJWTKey", revoke=True, delay=10**10)
    third = await server.call("ConnectCA.RotateJWTKey", revoke=True)
    assert await published(server) == [third.id] == [await signer(server)]


async def test_another_datacenter_shares_the_keys_and_signs_without_the_primary(server):
    secondary = MeshServer(server)
    await secondary.follow()
    async with Tasks() as tasks:
        tasks.run("copying", JwtKeyMaintenance(secondary).run())
        assert [await signer(secondary)] == await published(server)
        key = await secondary.call("ConnectCA.RotateJWTKey", revoke=True)
        await until_async(lambda: read_jwt_keys(secondary.store)[0][0].id == key.id)
        tasks.cancel()
    secondary.elsewhere = {}
    assert [await signer(secondary)] == [key.id] == await published(server)
