"""The UI's routes that check permissions themselves, once there are namespaces."""

from types import SimpleNamespace
from typing import Any

import pytest

from agent.cluster.namespaces import NamespaceSwitch
from agent.http.api.ui.metrics_proxy import metrics_proxy
from agent.http.api.ui.text_check import check_text
from agent.http.routing import ApiRequest
from model.errors import PermissionDenied
from tests.server.endpoints.acl_server import acl_server
from tests.support.namespaces import create_command

READ_ALL = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


async def request_with(rules: str, namespace: str = "") -> ApiRequest:
    """Return a request whose token has these rules, to an agent that proxies no path of its metrics backend."""
    server = await acl_server()
    await server.raft.propose(create_command("shop"))
    await server.policy("own", rules)
    secret = (await server.token("own")).secret_id

    async def authorizer(token: str) -> Any:
        return server.acl.authorizer(token)

    async def read_body(limit: int, into: Any = None) -> bytes:
        return b'{"Text": "a = 1"}'

    proxy = SimpleNamespace(base_url="http://127.0.0.1:1", path_allowlist=["/none"])
    delegate: Any = SimpleNamespace(has_namespaces=True)
    agent: Any = SimpleNamespace(
        access=SimpleNamespace(authorizer=authorizer),
        config=SimpleNamespace(ui=True, metrics_proxy=proxy),
        namespaces=NamespaceSwitch(delegate),
    )
    request = ApiRequest(agent, "GET", "/", {"language": ["hcl"]}, {"X-Consul-Token": secret}, read_body, "")
    request.namespace = namespace
    return request


async def test_the_metrics_proxy_needs_the_services_of_all_namespaces() -> None:
    with pytest.raises(PermissionDenied):
        await metrics_proxy(await request_with(READ_ALL))
    response = await metrics_proxy(await request_with(f'{READ_ALL} namespace_prefix "" {{ {READ_ALL} }}'))
    assert response.status == 403  # For its path.


async def test_a_text_is_checked_for_a_writer_in_the_chosen_namespace() -> None:
    rules = 'namespace "shop" { key_prefix "" { policy = "write" } }'
    assert await check_text(await request_with(rules, "shop"))
    with pytest.raises(PermissionDenied):
        await check_text(await request_with(rules))
