"""`connect proxy -register` keeps its registration correct, and removes it at the end."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.cli.commands.connect import unregistered_proxy
from agent.cli.commands.connect.unregistered_proxy import ProxyRegistration
from http_client.api.protocol import status_error

PROXY = {"Service": "web", "Address": "127.0.0.1", "Port": 21000}


@pytest.mark.parametrize(
    ("found", "path"),
    [
        (PROXY | {"Tags": ["added"]}, "check/pass/web-proxy-ttl"),
        (PROXY | {"Port": 1}, "service/register"),
        (PROXY | {"Address": ""}, "service/register"),
        (None, "service/register"),
    ],
)
def test_only_a_lost_or_overwritten_proxy_is_registered_again(monkeypatch, found, path):
    monkeypatch.setattr(unregistered_proxy, "HEARTBEAT_INTERVAL", 0)
    api = Mock(find=Mock(return_value=found), put=Mock(side_effect=[None, EOFError]))
    with pytest.raises(EOFError):
        asyncio.run(ProxyRegistration(api, PROXY, "").keep_registered())
    assert api.put.call_args.args[0] == f"/v1/agent/{path}"


@pytest.mark.parametrize("statuses", [[200], [404], [500, 200], [500, 500, 500]])
def test_a_failed_deregistration_is_retried(monkeypatch, statuses):
    monkeypatch.setattr(unregistered_proxy, "DEREGISTRATION_DELAYS", (0, 0, 0))
    results = [None if status == 200 else status_error(status, b"") for status in statuses]
    api = Mock(put=Mock(side_effect=[*results, None]))
    asyncio.run(ProxyRegistration(api, PROXY, "").remove())
    assert api.put.call_count == len(statuses)
