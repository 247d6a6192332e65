"""Key names: all are valid unless `disable_kv_key_validation` is false; existing keys can be read and deleted."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import IO, Any
from urllib.parse import quote

from multidict import CIMultiDict

from agent.config.settings import Config
from agent.http.transport.fast_path import Incoming
from model.acl.authorizer import ALLOW_ALL, Authorizer
from tests.agent.http.transport.world import World

ODD = (" a", "a ", "a/../b", "..", "a/b/..")
PLAIN = ("a", "a b", "a..b", "...", "a/ /b", "caché:1")


async def respond(world: World, method: str, target: str, body: Any = b"", status: int = 200) -> bytes:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()

    async def read_body(limit: int, into: IO[bytes] | None = None) -> bytes:
        return raw

    response = await world.http.respond(Incoming(method, target, CIMultiDict({"Host": "x"}), "", read_body))
    assert response.answer.status == status, response.answer.body
    return response.answer.body


def txn(verb: str, key: str) -> list[dict[str, Any]]:
    return [{"KV": {"Verb": verb, "Key": key, "Value": "eA=="}}]


async def allow_all(token: str) -> Authorizer:
    return ALLOW_ALL


def world_with(**settings: Any) -> World:
    world = World()
    world.agent.access = SimpleNamespace(authorizer=allow_all)
    world.agent.config = Config("node1", **settings)
    return world


async def test_all_names_are_accepted_by_default() -> None:
    world = world_with()
    for key in (*ODD, *PLAIN):
        assert b'"Errors":null' in await respond(world, "PUT", "/v1/txn", txn("set", key))


async def test_odd_names_are_rejected_when_validation_is_enabled() -> None:
    world = world_with(disable_kv_key_validation=False)
    for key in PLAIN:
        assert b'"Errors":null' in await respond(world, "PUT", "/v1/txn", txn("set", key))
        assert await respond(world, "PUT", f"/v1/kv/{quote(key)}", b"x") == b"true"
    for key in ODD:
        for verb in ("set", "cas", "lock"):
            assert b"Invalid key" in await respond(world, "PUT", "/v1/txn", txn(verb, key), 400)
    assert b'Invalid key "a "' in await respond(world, "PUT", "/v1/kv/a%20", b"x", 400)


async def test_existing_keys_can_be_read_and_deleted() -> None:
    world = world_with()
    for key in ODD:
        await respond(world, "PUT", "/v1/txn", txn("set", key))
    world.agent.config = Config("node1", disable_kv_key_validation=False)
    assert json.loads(await respond(world, "GET", "/v1/kv/%20a"))[0]["Value"] == "eA=="
    assert await respond(world, "DELETE", "/v1/kv/%20a") == b"true"
    for key in ODD[1:]:
        assert b'"Errors":null' in await respond(world, "PUT", "/v1/txn", txn("get", key))
        assert b'"Errors":null' in await respond(world, "PUT", "/v1/txn", txn("delete", key))
    assert len(world.server.store.kv.entries) == 0
