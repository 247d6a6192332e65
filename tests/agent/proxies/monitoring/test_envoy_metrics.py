"""An agent passes on the metrics of its host's Envoys, and nothing that another program serves at their ports."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from agent.proxies.monitoring.envoy_metrics import EnvoyAddresses, collect_metrics

SERIES = '# TYPE envoy_server_live gauge\nenvoy_server_live{cluster="web"} 1\nconsul_server_isLeader{a="b"} 1\n'


@pytest.mark.parametrize(("node", "is_up"), [("web-proxy", True), ("db-proxy", False)])
async def test_only_the_series_of_the_envoy_itself_are_passed_on(node: str, is_up: bool) -> None:
    async def respond(request: web.Request) -> web.Response:
        return (
            web.json_response({"node": {"id": node}}) if request.path == "/server_info" else web.Response(text=SERIES)
        )

    application = web.Application()
    application.router.add_get("/{path:.*}", respond)
    async with TestServer(application) as admin:
        text = await collect_metrics([EnvoyAddresses("web-proxy", 'web"proxy', "127.0.0.1", admin.port, "")])
    series = [rb'envoy_server_live{proxy="web\"proxy",cluster="web"} 1'] if is_up else []
    assert text.splitlines() == [*series, rb'lictor_envoy_up{proxy="web\"proxy"} %d' % is_up]


@pytest.mark.parametrize(
    ("announced", "expected"),
    [("20200/metrics", ("[fd00::7]:20200", "/metrics")), ("", None), ("80@example.com/", None), ("80/a b", None)],
)
def test_an_envoy_can_announce_only_a_port_and_a_path_of_its_own_host(announced, expected) -> None:
    assert EnvoyAddresses("web", "web", "fd00::7", 0, announced).find_listener() == expected
