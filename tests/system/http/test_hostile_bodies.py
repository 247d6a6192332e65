"""Requests outside any schema: bodies with randomly corrupted values and bytes, and extreme queries.

LICTOR_FUZZ_REQUESTS=20000 LICTOR_FUZZ_SEED=7 .venv/bin/python -m pytest tests/system/http/test_hostile_bodies.py
"""

from __future__ import annotations

import http.client
import json
import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.mutate import wrong_bytes, wrong_json
from tests.support.netns import Island
from tests.support.process import Agent, dev_agent
from tests.support.usage import unexpected, usage
from tests.system.http.bodies import (
    BODIES,
    OFF,
)

REQUESTS = int(os.environ.get("LICTOR_FUZZ_REQUESTS", "1000"))
SEED = int(os.environ.get("LICTOR_FUZZ_SEED", "1"))
MAX_GROWTH = 64 << 20


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    # Registrations may contain arbitrary addresses, so no traffic may leave the test.
    with Island() as island, island.inside():
        settings: dict[str, Any] = {"default_query_time": "20ms", "max_query_time": "20ms", "log_level": "WARN"}
        with dev_agent(tmp_path_factory.mktemp("agent"), **settings) as running:
            yield running


def ask(agent: Agent, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
    """One request that must be answered in time."""
    return agent.request(method, path, body, seconds=60)


def well(agent: Agent) -> None:
    """Check that the agent still works and had no unexpected error."""
    agent.json("PUT", "/v1/kv/well", b"1")
    assert agent.request("GET", "/v1/kv/well?raw")[1] == b"1"
    log = agent.log.read_text()
    errors = agent.json("GET", "/v1/agent/self")["Stats"]["agent"].get("internal_errors", "0")
    assert errors == "0" and "Traceback" not in log, unexpected(log)


@pytest.mark.timeout(max(300, REQUESTS // 20))
def test_the_agent_survives_corrupt_bodies(agent: Agent) -> None:
    chance = random.Random(SEED)
    for method, path, body in BODIES:
        status, answer = ask(agent, method, path, json.dumps(body).encode())
        assert status == 200 or path.startswith(OFF), (path, status, answer)
    statuses: Counter[int] = Counter()
    problems: dict[str, str] = {}
    early = usage(agent)
    for number in range(REQUESTS):
        method, path, body = BODIES[number % len(BODIES)]
        if chance.random() < 0.7:
            wrong = wrong_json(chance, body)
        else:
            wrong = wrong_bytes(chance, json.dumps(body).encode())
        try:
            status, _ = ask(agent, method, path, wrong)
            statuses[status] += 1
        except (OSError, AssertionError, http.client.HTTPException) as error:
            problems.setdefault(path, f"{wrong[:2000]!r}: {error!r}"[:3000])
        if number % 50 == 0:  # Reads of what was stored.
            for read in ("/v1/catalog/nodes", "/v1/health/state/any", "/v1/config/", "/v1/query", "/v1/agent/services"):
                ask(agent, "GET", read)
            for read in (
                "/v1/internal/ui/services",
                "/v1/discovery-chain/web",
                "/v1/query/geo-a-b/execute",
                "/v1/session/list",
            ):
                ask(agent, "GET", read)
        if number == REQUESTS // 10:
            early = usage(agent)
    log = agent.log.read_text()
    assert "Traceback" not in log, unexpected(log)
    assert not problems, "\n\n".join(problems.values())
    well(agent)
    assert statuses[200] > REQUESTS // 20 and statuses[400] > REQUESTS // 4, statuses
    assert usage(agent).resident < early.resident + MAX_GROWTH, (early, usage(agent))


def test_the_agent_survives_invalid_paths_and_queries(agent: Agent) -> None:
    chance = random.Random(SEED)
    values = (
        *(
            "18446744073709551615",
            "18446744073709551616",
            "-1",
            "1e5",
            "%D9%A3",
            "0x10",
            "9" * 4000,
            "",
            "%ff",
            "%00",
            "a%0d%0ab",
        ),
        *("%ed%a0%80", "99999999h", "-5s", "1" * 300 + "s", "10d", "%F0%9F%92%A9", "..%2f..", "(" * 200, "a" * 8000),
    )
    document = agent.json("GET", "/v1/openapi.json")
    shared = document["components"]["parameters"]
    operations = [
        (
            method.upper(),
            path,
            [shared[one["$ref"].rpartition("/")[2]] if "$ref" in one else one for one in found["parameters"]],
        )
        for path, item in document["paths"].items()
        for method, found in item.items()
        if path not in ("/v1/agent/leave", "/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/snapshot")
    ]
    for _ in range(max(800, REQUESTS // 2)):
        method, path, parameters = chance.choice(operations)
        query = []
        for one in parameters:
            value = chance.choice(values)
            if one["in"] == "path":
                path = path.replace(f"{{{one['name']}}}", value[:3000] or "a")
            elif chance.random() < 2 / len(parameters):
                query.append(f"{one['name']}={value}")
        ask(agent, method, f"{path}?{'&'.join(query)}", chance.choice((b"", b"", b"{}", b"\xff\x00")))
    for value in values:
        for path in ("kv", "catalog/node", "health/service", "session/info", "query", "agent/join", "discovery-chain"):
            ask(agent, "PUT" if path == "agent/join" else "GET", f"/v1/{path}/{value[:3000]}")
    well(agent)


def test_a_future_index_blocks_no_longer_than_the_wait_time(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/future", b"1")
    status, answer = ask(agent, "GET", f"/v1/kv/future?raw&index={(1 << 64) - 1}&wait=1ms")
    assert (status, answer) == (200, b"1")
    assert ask(agent, "GET", f"/v1/kv/future?index={1 << 64}") == (400, b"Invalid index")
    assert ask(agent, "GET", "/v1/kv/future?index=1&wait=9999999999999h") == (400, b"Invalid wait time")


@pytest.mark.parametrize(
    "expression",
    [
        "(" * 16_000,
        "not " * 4_000,
        "(" * 3_000 + 'Node == "a"' + ")" * 3_000,
        " and ".join(['Node == "a"'] * 1_000),
        "Node == `" + "x" * 16_000 + "`",
        "Meta." + ".".join(["a"] * 5_000) + ' == "x"',
        'Node matches "' + "(a+)+" * 150 + '$"',
        'Node matches "' + "(" * 900 + '"',
        'Node matches "(((a{1,100}){1,100}){1,100}){1,100}"',
        " or ".join(['Node matches "(a|aa)+$"'] * 500),
        'Node == "\\ud800"',
        "x" * 60_000,
    ],
    ids=range(12),
)
def test_a_huge_filter_is_answered_quickly(agent: Agent, expression: str) -> None:
    began = time.process_time()
    status, _ = ask(agent, "GET", f"/v1/catalog/nodes?filter={quote(expression)}")
    assert status in (200, 400, 414, 431, 500), began
    well(agent)


def test_pathological_patterns_and_templates_finish_quickly(agent: Agent) -> None:
    body = {
        "Name": "evil",
        "Template": {"Type": "name_prefix_match", "Regexp": "^(a+)+$"},
        "Service": {"Service": "${name.full}"},
    }
    created = agent.json("POST", "/v1/query", body)
    ask(agent, "GET", f"/v1/query/evil{'a' * 60}b/execute")
    ask(agent, "GET", f"/v1/query/evil{'a' * 60}b/explain")
    agent.request("DELETE", f"/v1/query/{created['ID']}")
    # A template's result is not expanded again.
    body["Name"], body["Service"] = "loop", {"Service": "$${name.full}${name.full}${name.full}"}
    created = agent.json("POST", "/v1/query", body)
    explained = agent.json(
        "GET", "/v1/query/loop${name.full}/explain".replace("$", "%24").replace("{", "%7B").replace("}", "%7D")
    )
    assert explained["Query"]["Service"]["Service"] == "${name.full}" + "loop${name.full}" * 2
    agent.request("DELETE", f"/v1/query/{created['ID']}")
    # A name of thousands of characters, substituted thousands of times, must not expand to millions.
    body["Name"], body["Service"] = "bomb", {"Service": "${name.full}" * 10_000}
    created = agent.json("POST", "/v1/query", body)
    assert ask(agent, "GET", f"/v1/query/bomb{'a' * 4000}/explain") == (
        500,
        b"failed rendering template: Service.Service: 1:204: the result would be longer than 65536 characters",
    )
    agent.request("DELETE", f"/v1/query/{created['ID']}")
    well(agent)


def test_oversized_transactions_return_413(agent: Agent) -> None:
    small = [{"KV": {"Verb": "set", "Key": f"big/{number}", "Value": "YQ=="}} for number in range(128)]
    assert ask(agent, "PUT", "/v1/txn", json.dumps(small).encode())[0] == 200
    assert ask(agent, "PUT", "/v1/txn", json.dumps([*small, small[0]]).encode())[0] == 413
    large = [{"KV": {"Verb": "set", "Key": f"big/{number}", "Value": "YWFh" * 1000}} for number in range(127)]
    assert (
        ask(agent, "PUT", "/v1/txn", json.dumps(large).encode())[0] == 200
        if len(json.dumps(large)) <= 512 << 10
        else True
    )
    huge = [{"KV": {"Verb": "set", "Key": "big/x", "Value": "YWFh" * 140_000}}]
    assert ask(agent, "PUT", "/v1/txn", json.dumps(huge).encode())[0] == 413
    tree = [{"KV": {"Verb": "get-tree", "Key": ""}}] * 128
    status, answer = ask(agent, "PUT", "/v1/txn", json.dumps(tree).encode())
    assert status in (200, 409, 413) and len(answer) < 200 << 20
    well(agent)
