"""No request holds the event loop for 50 ms, whatever the state's size: every route and every RPC method is called.

The agent's watchdog measures the CPU time of the loop's thread. A busy machine inflates even that now and then, but
never the same request again and again: so a stall counts if it recurs in each of three fresh agents.
"""

from __future__ import annotations

import asyncio
import gzip
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote
from urllib.request import Request, urlopen

from agent.http.api import load_routes
from agent.http.routing import ROUTES
from model.errors import RpcError
from model.methods import METHODS
from model.structs.base import Query
from rpc.pool import Pool
from server.query.registry import READS
from tests.support.process import Agent
from tests.support.tools import script_command
from tests.system.http.large_state import archive
from tests.system.http.stalling_agent import REPORTS, STALL

ATTEMPTS = 3
_NAMES = {
    "/v1/kv/": "app/?recurse",
    "/v1/health/state/": "any",
    "/v1/catalog/node/": "node-1",
    "/v1/catalog/node-services/": "node-1",
    "/v1/health/node/": "node-1",
    "/v1/session/node/": "node-1",
    "/v1/connect/intentions/exact": "?source=caller-1&destination=service-1",
    "/v1/connect/intentions/check": "?source=caller-1&destination=service-1",
    "/v1/connect/intentions/match": "?by=source&name=caller-1",
    "/v1/connect/policies": "?destination=service-1",
    "/v1/internal/ui/node/": "node-1",
    "/v1/internal/ui/service-topology/": "web?kind=",
    "/v1/config/": "service-intentions",
}
"""The path suffix that makes a route return as much as possible; the default is "web"."""
FILTER = " or ".join(f'{{}} matches "^x{number}.*(a|b)*$"' for number in range(30))
_FILTERED = {
    "/v1/catalog/nodes": "Node",
    "/v1/catalog/service/web": "ServiceID",
    "/v1/health/service/web": "Service.ID",
    "/v1/health/state/any": "CheckID",
    "/v1/internal/ui/nodes": "Node",
    "/v1/internal/ui/services": "Service.ID",
}
_REFUSALS = {
    "/v1/operator/keyring": b"encryption not enabled",
    "/v1/operator/raft/recover": b"nothing needs to be recovered",
    "/v1/operator/takeover": b"nothing to take over",
    "/v1/operator/feature/": b"unknown feature gate",
    "/v1/query/": b"UUID must be 36 characters",
    "/v1/internal/ui/exported-services": b"must provide PeerName",
}
"""The only reads that may answer 500, and why."""
_VIEWS = (
    "/v1/health/service/web?passing",
    f"/v1/catalog/service/web?filter={quote('ServiceID matches `7$`')}&pretty",
    "/v1/health/state/any?stale",
    "/v1/kv/app/?recurse",
)
_ENDLESS = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/snapshot")


@contextmanager
def observed_agent(folder: Path, state: bytes) -> Iterator[Agent]:
    """A dev agent with the routes of `stalling_agent.py`."""
    agent = Agent(folder, ["-dev"], {})
    agent.program = script_command(Path(__file__).with_name("stalling_agent.py"))
    agent.start()
    try:
        agent.ready()
        if state:
            assert agent.request("PUT", "/v1/snapshot", state, seconds=300)[0] == 200
        agent.json("DELETE", REPORTS)
        yield agent
    finally:
        agent.stop()


def find_stalls(folder: Path, state: bytes, *workloads: Callable[[Agent], Any]) -> dict[str, str]:
    """Return what stalls the loop in every attempt: the time and the stack, by workload and culprit.

    A workload that starts another agent returns that one's reports.
    """
    stalls: dict[str, str] | None = None
    for attempt in range(ATTEMPTS):
        found = {}
        with observed_agent(folder / str(attempt), state) as agent:
            for workload in workloads:
                others = workload(agent) or []
                for milliseconds, culprit, stack in (*agent.json("DELETE", REPORTS), *others):
                    found[f"{workload.__name__}: {culprit}"] = f"{milliseconds:.0f} ms in {stack}"
        stalls = found if stalls is None else {key: text for key, text in stalls.items() if key in found}
        if not stalls:
            break
    return stalls or {}


def send(agent: Agent, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """One request, which may be refused, but must not end in an unexpected exception."""
    status, text = agent.request(method, path, body, seconds=300)
    assert "internal_errors" not in agent.json("GET", "/v1/agent/self")["Stats"]["agent"], (method, path, text)
    return status, text


def read_every_route(agent: Agent) -> None:
    load_routes()
    for route in ROUTES.routes():
        if "GET" not in route.handlers or route.path.startswith(_ENDLESS):
            continue
        status, text = send(agent, "GET", route.path + _NAMES.get(route.path, "web" if route.prefix else ""))
        if route.path in _NAMES:
            assert status == 200, (route.path, text)
        elif status >= 500:
            assert route.path in _REFUSALS and _REFUSALS[route.path] in text, (route.path, text)


def filter_all_rows(agent: Agent) -> None:
    for path, selector in _FILTERED.items():
        expression = FILTER.replace("{}", selector)
        assert send(agent, "GET", f"{path}?filter={quote(expression)}")[0] == 200, path


def write_a_thousand_documents(agent: Agent) -> None:
    about = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceResolver", "spec": {"connectTimeout": "1s"}}
    documents = [{"Document": {**about, "metadata": {"name": f"s{number}"}}} for number in range(1000)]
    assert agent.json("PUT", "/v1/config-documents", {"Documents": documents})["Written"]
    assert agent.json("PUT", "/v1/config-documents", {"Documents": documents[:1]})["Written"]


def send_large_bodies(agent: Agent) -> None:
    size = 1 << 20
    bodies = (
        b"[" + b"{}," * ((size - 4) // 3) + b"{}]",
        b'{"Name":"' + b"\\ud800" * ((size - 20) // 6) + b'"}',
        b"{" + b",".join(b'"k%d":[[]]' % number for number in range(size // 16)) + b"}",
    )
    for route in ROUTES.routes():
        for method in ("PUT", "POST"):
            if method in route.handlers and not route.path.startswith(("/v1/snapshot", "/v1/agent/leave", STALL)):
                for body in bodies:
                    send(agent, method, route.path + ("web" if route.prefix else ""), body)


def read_trees_in_transactions(agent: Agent) -> None:
    tree = {"KV": {"Verb": "get-tree", "Key": "app/"}}
    write = {"KV": {"Verb": "set", "Key": "other", "Value": ""}}
    for operations, status in (([tree], 200), ([tree] * 64, 409), ([tree, write], 409)):
        assert send(agent, "PUT", "/v1/txn", json.dumps(operations).encode())[0] == status


def _arguments(method: str) -> Any:
    """Arguments that make a read find as much as it can."""
    kind = METHODS[method].args
    wanted = {"service_name": "web", "node": "node-1", "name": "web", "kind": "service-intentions", "state": "any"}
    return kind(**{name: value for name, value in wanted.items() if name in kind.__struct_fields__})


def read_every_rpc_method(agent: Agent) -> None:
    async def read() -> None:
        pool = Pool()
        for method in READS:
            args = _arguments(method)
            assert isinstance(args, Query)
            try:
                await pool.call(f"127.0.0.1:{agent.ports['server']}", method, args)
            except RpcError as error:  # Some need more than a name.
                if "internal error" in error.text:
                    raise
        await pool.close()

    asyncio.run(read())


def follow_views(server: Agent) -> list[Any]:
    """Read large views through a client agent, before and after a change."""
    join = f"-retry-join=127.0.0.1:{server.ports['serf_lan']}"
    client = Agent(server.folder / "client", [join], {"node_name": "client", "data_dir": str(server.folder / "data")})
    client.program = server.program
    client.start()
    try:
        client.until(lambda: client.request("GET", "/v1/health/node/client")[1].count(b"passing"))
        client.json("DELETE", REPORTS)
        for status in ("critical", "passing"):
            check = {"CheckID": "c7", "ServiceID": "web-7", "Status": status}
            server.json("PUT", "/v1/catalog/register", {"Node": "node-7", "Address": "192.0.2.1", "Check": check})
            server.json("PUT", "/v1/kv/app/7/k7", status)
            for path in _VIEWS:
                url, expected = f"http://127.0.0.1:{client.ports['http']}{path}&index=1", server.request("GET", path)[1]
                for coding, decode in (("identity", bytes), ("gzip", gzip.decompress)):
                    with urlopen(Request(url, headers={"Accept-Encoding": coding}), timeout=300) as response:
                        assert bool(decode(response.read()) == expected), path
        gauges = server.json("GET", "/v1/agent/metrics")["Gauges"]
        assert any(gauge["Name"].endswith("queries_blocking") and gauge["Value"] >= 3 for gauge in gauges)
        return [[time, f"client: {culprit}", stack] for time, culprit, stack in client.json("DELETE", REPORTS)]
    finally:
        client.stop()


def delete_all_keys(agent: Agent) -> None:
    assert send(agent, "DELETE", "/v1/kv/app/?recurse")[0] == 200


def test_a_deliberate_stall_is_found_and_logged(tmp_path: Path) -> None:
    def stall(agent: Agent) -> None:
        assert agent.json("PUT", f"{STALL}?ms=75")
        agent.until(lambda: "held the event loop" in agent.log.read_text())

    stalls = find_stalls(tmp_path, b"", stall)
    assert list(stalls) == [f"stall: PUT {STALL}"]


def test_no_request_stalls_an_agent_with_a_large_state(tmp_path: Path) -> None:
    reads = (read_every_route, filter_all_rows, read_trees_in_transactions, read_every_rpc_method)
    assert find_stalls(tmp_path, archive(), *reads, follow_views, send_large_bodies, delete_all_keys) == {}


def test_documents_do_not_stall_a_small_agent(tmp_path: Path) -> None:
    """With a large state, all of this would go to a child process anyway."""
    assert find_stalls(tmp_path, b"", write_a_thousand_documents) == {}
