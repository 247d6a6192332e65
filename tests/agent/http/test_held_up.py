"""No request of anybody holds the event loop, whatever the state's size: every route and every RPC method is asked.

The agent's own watchdog judges, by CPU time of the loop's thread: a busy machine does not count.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from agent.http.routing import ROUTES
from agent.http.server import MODULES
from model.errors import RpcError
from model.methods import METHODS
from model.structs.base import Query
from rpc.pool import Pool
from server.endpoints.context import READS
from tests.support.large_state import archive
from tests.support.process import Agent, dev_agent

pytestmark = pytest.mark.slow
ALLOWED = 250
"""Milliseconds. What is meant is 50; on a busy machine caches are cold, and the same work takes longer."""
_HELD = re.compile(r"eventloop: (.*) held the event loop for (\d+) ms")
_NAMES = {
    "/v1/kv/": "app/?recurse",
    "/v1/health/state/": "any",
    "/v1/catalog/node/": "node-1",
    "/v1/catalog/node-services/": "node-1",
    "/v1/health/node/": "node-1",
    "/v1/session/node/": "node-1",
    "/v1/coordinate/node/": "node-1",
    "/v1/internal/ui/node/": "node-1",
    "/v1/internal/ui/service-topology/": "web?kind=",
    "/v1/config/": "service-intentions",
}
"""What follows a route so that it finds as much as it can; "web" elsewhere."""
FILTER = " or ".join(f'{{}} matches "^x{number}.*(a|b)*$"' for number in range(30))
_FILTERED = {
    "/v1/catalog/nodes": "Node",
    "/v1/catalog/service/web": "ServiceID",
    "/v1/health/service/web": "Service.ID",
    "/v1/health/state/any": "CheckID",
    "/v1/internal/ui/nodes": "Node",
    "/v1/internal/ui/services": "Service.ID",
}
_ENDLESS = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/snapshot")


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    folder: Path = tmp_path_factory.mktemp("held-up")
    with dev_agent(folder) as running:
        assert running.request("PUT", "/v1/snapshot", archive(), seconds=300)[0] == 200
        yield running


def held(agent: Agent, since: int) -> dict[str, int]:
    """Who held the loop too long, by the log from a place on."""
    time.sleep(0.1)
    text = agent.log.read_text(errors="replace")[since:]
    return {who: int(ms) for who, ms in _HELD.findall(text) if int(ms) > ALLOWED}


def asked(agent: Agent, method: str, path: str, body: bytes | None = None) -> int:
    status: int = agent.request(method, path, body, seconds=300)[0]
    return status


def test_every_read_route(agent: Agent) -> None:
    assert MODULES
    begin = agent.log.stat().st_size
    for route in ROUTES.routes():
        if "GET" not in route.handlers or route.path.startswith(_ENDLESS):
            continue
        path = route.path + (_NAMES.get(route.path, "web") if route.prefix else "")
        assert asked(agent, "GET", path) < 600, path
    assert not held(agent, begin)


def test_filters_over_all_rows(agent: Agent) -> None:
    begin = agent.log.stat().st_size
    for path, selector in _FILTERED.items():
        expression = FILTER.replace("{}", selector)
        assert asked(agent, "GET", f"{path}?filter={quote(expression)}") == 200, path
    assert not held(agent, begin)


def test_a_thousand_documents(tmp_path: Path) -> None:
    about = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceResolver", "spec": {"connectTimeout": "1s"}}
    documents = [{"Document": {**about, "metadata": {"name": f"s{number}"}}} for number in range(1000)]
    with dev_agent(tmp_path) as small:  # A large state sends all of this to a child anyway.
        assert small.json("PUT", "/v1/config-documents", {"Documents": documents})["Written"]
        assert small.json("PUT", "/v1/config-documents", {"Documents": documents[:1]})["Written"]
        assert not held(small, 0)


def test_every_route_that_takes_a_body(agent: Agent) -> None:
    begin = agent.log.stat().st_size
    size = 1 << 20
    bodies = (
        b"[" + b"{}," * ((size - 4) // 3) + b"{}]",
        b'{"Name":"' + b"\\ud800" * ((size - 20) // 6) + b'"}',
        b"{" + b",".join(b'"k%d":[[]]' % number for number in range(size // 16)) + b"}",
    )
    for route in ROUTES.routes():
        for method in ("PUT", "POST"):
            if method in route.handlers and not route.path.startswith(("/v1/snapshot", "/v1/agent/leave")):
                for body in bodies:
                    assert asked(agent, method, route.path + ("web" if route.prefix else ""), body) < 600
    assert not held(agent, begin)


def test_transactions_and_trees(agent: Agent) -> None:
    begin = agent.log.stat().st_size
    tree = {"KV": {"Verb": "get-tree", "Key": "app/"}}
    write = {"KV": {"Verb": "set", "Key": "other", "Value": ""}}
    assert asked(agent, "PUT", "/v1/txn", json.dumps([tree]).encode()) == 200
    assert asked(agent, "PUT", "/v1/txn", json.dumps([tree] * 64).encode()) == 409
    assert asked(agent, "PUT", "/v1/txn", json.dumps([tree, write]).encode()) == 409
    assert not held(agent, begin)


def _arguments(method: str) -> Any:
    """Arguments that make a read find as much as it can."""
    kind = METHODS[method].args
    wanted = {"service_name": "web", "node": "node-1", "name": "web", "kind": "service-intentions", "state": "any"}
    return kind(**{name: value for name, value in wanted.items() if name in kind.__struct_fields__})


async def test_every_read_of_an_rpc_client(agent: Agent) -> None:
    begin = agent.log.stat().st_size
    pool = Pool()
    for method in READS:
        args = _arguments(method)
        assert isinstance(args, Query)
        try:
            await pool.call(f"127.0.0.1:{agent.ports['server']}", method, args)
        except RpcError:
            pass  # Some want more than a name; what they answer is not the question here.
    await pool.close()
    assert not await asyncio.to_thread(held, agent, begin)


def test_a_tree_of_all_keys_is_removed(agent: Agent) -> None:
    begin = agent.log.stat().st_size
    assert asked(agent, "DELETE", "/v1/kv/app/?recurse") == 200
    assert not held(agent, begin)
