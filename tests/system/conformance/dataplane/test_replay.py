"""The gRPC services for clients without an agent answer as Consul 1.16.4 did, except as listed in `differences.md`."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.process import Agent, free_ports
from tests.system.conformance.dataplane.replay import FOLDER, Replay, load

ROOT = "00000000-0000-0000-0000-00000000aaaa"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
TRUST = {"enabled": True, "ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}}


@pytest.mark.parametrize(("kind", "acl"), [("open", {}), ("acl", ACL)])
def test_all_differences_are_documented(tmp_path: Path, kind: str, acl: dict[str, Any]) -> None:
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2")
    (port,) = free_ports(1)
    agent = Agent(tmp_path, ["-dev"], {"node_name": "s1", "connect": TRUST, "acl": acl, "ports": {"grpc": port}})

    def act(call: list[Any]) -> None:
        method, path, body = call
        status, answer = agent.request(method, f"{path}{'&' if '?' in path else '?'}token={ROOT if acl else ''}", body)
        assert status == 200, (call, answer)

    written = set(re.findall(r"^- `([^`]+)`", (FOLDER / "differences.md").read_text(), re.MULTILINE))
    told = []
    agent.start()
    replay = Replay(f"127.0.0.1:{port}", act)
    try:
        agent.ready()
        agent.until(lambda: agent.json("GET", f"/v1/connect/ca/roots?token={ROOT if acl else ''}")["Roots"])
        for name in ("catalog", "many" if kind == "open" else "acls"):
            for call in load(f"fixtures/{name}.json"):
                act(call)
        for path in sorted((FOLDER / "recordings").glob(f"{kind}-*.json")):
            for case in load(f"recordings/{path.name}")["cases"]:
                name = f"{path.stem}: {case['name']}"
                problems = replay.run(case)
                if problems and name not in written:
                    told.append("\n    ".join((name, *problems[:6])))
    finally:
        replay.close()
        agent.stop()
    assert not told, "\n".join(told)
