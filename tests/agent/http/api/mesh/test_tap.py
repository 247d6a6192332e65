"""/v1/agent/connect/tap/: how a stream of requests ends. What is in it: `tests/system/mesh/live/test_tap.py`."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from agent.http.api.mesh import tap as module
from agent.http.routing import HttpError
from agent.proxies.taps import Taps
from model.errors import PermissionDenied
from model.structs.catalog import ServiceRef


def request_for(service: str, xds_server: object, require: Callable[..., None]) -> Any:
    """A request to an agent without namespaces, whose token is checked by `require`."""
    authz = SimpleNamespace(require=require, within=lambda namespace: authz)
    return SimpleNamespace(
        rest=service,
        agent=SimpleNamespace(xds_server=xds_server, namespaces=SimpleNamespace(enabled=False)),
        scope=AsyncMock(return_value=("", authz)),
        authorizer=AsyncMock(return_value=authz),
        param=lambda name: "",
    )


async def test_the_stream_reports_a_revoked_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CLIENT_CHECK_INTERVAL", 0.01)
    rights = [True, True, False]

    def require(*_: str) -> None:
        if not rights.pop(0):
            raise PermissionDenied()

    sent: list[bytes] = []

    async def write(data: bytes) -> None:
        sent.append(data)

    known = SimpleNamespace(service_ref=ServiceRef("web"), routes=[SimpleNamespace(authorization=True)])
    stream = SimpleNamespace(snapshots={"web-sidecar-proxy": known})
    taps = Taps(lambda service: None)
    xds_server = SimpleNamespace(streams_of_service=lambda service: [stream], taps=taps)
    answer = await module.tap(request_for("web", xds_server, require))
    assert answer.stream is not None
    await answer.stream(write)
    assert b"".join(sent) == b'{"Error":"Permission denied"}\n'
    assert taps.filters_of(ServiceRef("web")) == ()


async def test_a_gateway_is_not_mistaken_for_a_tcp_proxy() -> None:
    known = SimpleNamespace(
        service_ref=ServiceRef("edge"), kind="api-gateway", routes=[SimpleNamespace(authorization=None)]
    )
    xds_server = SimpleNamespace(streams_of_service=lambda service: [SimpleNamespace(snapshots={"edge": known})])
    with pytest.raises(HttpError, match="is a gateway"):
        await module.tap(request_for("edge", xds_server, lambda *_: None))
