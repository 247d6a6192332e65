"""/v1/agent/connect/tap/: how a stream of requests ends. What is in it: `tests/system/mesh/live/test_tap.py`."""

from types import SimpleNamespace
from typing import Any

import pytest

from agent.http.api.mesh import tap as module
from agent.http.routing import HttpError
from agent.proxies.taps import Taps
from model.errors import PermissionDenied


async def test_the_stream_reports_a_revoked_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CLIENT_CHECK_INTERVAL", 0.01)
    rights = [True, True, False]

    async def require(*_: str) -> None:
        if not rights.pop(0):
            raise PermissionDenied()

    sent: list[bytes] = []

    async def write(data: bytes) -> None:
        sent.append(data)

    known = SimpleNamespace(service="web", routes=[SimpleNamespace(authorization=True)])
    stream = SimpleNamespace(snapshots={"web-sidecar-proxy": known})
    taps = Taps(lambda service: None)
    xds_server = SimpleNamespace(streams_of_service=lambda service: [stream], taps=taps)
    request: Any = SimpleNamespace(
        rest="web", agent=SimpleNamespace(xds_server=xds_server), require=require, param=lambda name: ""
    )
    answer = await module.tap(request)
    assert answer.stream is not None
    await answer.stream(write)
    assert b"".join(sent) == b'{"Error":"Permission denied"}\n'
    assert taps.filters_of("web") == ()


async def test_a_gateway_is_not_mistaken_for_a_tcp_proxy() -> None:
    async def require(*_: str) -> None:
        pass

    known = SimpleNamespace(service="edge", kind="api-gateway", routes=[SimpleNamespace(authorization=None)])
    xds_server = SimpleNamespace(streams_of_service=lambda service: [SimpleNamespace(snapshots={"edge": known})])
    request: Any = SimpleNamespace(
        rest="edge", agent=SimpleNamespace(xds_server=xds_server), require=require, param=lambda name: ""
    )
    with pytest.raises(HttpError, match="is a gateway"):
        await module.tap(request)
