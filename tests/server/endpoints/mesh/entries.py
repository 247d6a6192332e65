"""Writes configuration entries through the endpoints."""

from typing import Any

import pytest

from model.errors import RpcError
from model.go.weak_decode import decode_weakly
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from tests.server.endpoints.fake import FakeServer


def entry(**raw: Any) -> Any:
    cls = CONFIG_ENTRY_KINDS[raw["Kind"]]
    return decode_weakly(cls, raw, ignored=frozenset() if "kind" in cls.__struct_fields__ else frozenset(("kind",)))


async def put(server: FakeServer, **raw: Any) -> Any:
    return await server.call("ConfigEntry.Apply", op="upsert", entry=entry(**raw))


async def delete(server: FakeServer, kind: str, name: str) -> Any:
    return await server.call("ConfigEntry.Delete", op="delete", entry=entry(Kind=kind, Name=name))


async def refused(answer: Any) -> str:
    with pytest.raises(RpcError) as caught:
        await answer
    return caught.value.text
