"""The module with which consul-dataplane and consul-k8s find servers and log in, against a lictor server."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.process import denying, free_ports
from tests.system.clients.fetch import run
from tests.system.clients.go_build import build
from tests.system.conformance.dataplane.replay import load

PROGRAM = Path(__file__).with_name("connection_manager")
ROOT = "00000000-0000-0000-0000-00000000aaaa"


@pytest.mark.timeout(1000)
def test_it_logs_in_asks_for_a_proxy_and_logs_out(tmp_path: Path) -> None:
    binary = build(PROGRAM, ".", tmp_path / "client", may_be_refused=True)
    (port,) = free_ports(1)
    tokens = {"tokens": {"initial_management": ROOT, "agent": ROOT}}
    with denying(tmp_path / "agent", tokens, ports={"grpc": port}) as agent:
        for name in ("catalog", "acls"):
            for method, path, body in load(f"fixtures/{name}.json"):
                agent.json(method, f"{path}?token={ROOT}", body)
        login = load("recordings/acl-Login-and-Logout.json")["cases"][0]["requests"][0]
        done = run([binary, str(port), login["bearer_token"]], tmp_path, {}, 120)
        assert done.returncode == 0, f"{done.stdout}\nthe agent said:\n{agent.log.read_text()[-3000:]}"
        said = done.stdout.splitlines()
        assert said[:3] == [f"server 127.0.0.1:{port}", "proxy of web 0.0.0.0:20200", "address [10 0 0 11]"]
        status, answer = agent.request("GET", f"/v1/acl/token/self?token={said[3].removeprefix('token ')}")
        assert status == 403, said
        assert b"ACL not found" in answer
