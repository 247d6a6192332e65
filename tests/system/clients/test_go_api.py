"""Consul's own Go client, `github.com/hashicorp/consul/api`, against a lictor agent: runs `go/*_test.go`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.process import denying, dev_agent, free_ports
from tests.system.clients.fetch import run
from tests.system.clients.go_build import build

PROGRAM = Path(__file__).with_name("go")
MANAGEMENT = "10000000-0000-4000-8000-000000000001"


@pytest.mark.timeout(1000)
def test_the_go_client_tests_pass(tmp_path: Path) -> None:
    binary = build(PROGRAM, ".", tmp_path / "client.test", tests=True)
    # Without a WAN pool, datacenters have no coordinates.
    (wan,) = free_ports(1)
    with dev_agent(tmp_path / "agent", ports={"serf_wan": wan}) as agent:
        address = {"CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"}
        done = run([binary, "-test.v", "-test.parallel=16", "-test.timeout=240s"], tmp_path, address, 250)
        assert done.returncode == 0, f"{done.stdout[-6000:]}\nthe agent said:\n{agent.log.read_text()[-3000:]}"
        assert done.stdout.count("--- PASS: ") >= 21, done.stdout
    with denying(tmp_path / "acl", {"tokens": {"initial_management": MANAGEMENT, "agent": MANAGEMENT}}) as agent:
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={MANAGEMENT}")[0] == 200)
        rights = {"CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}", "CONSUL_HTTP_TOKEN": MANAGEMENT}
        done = run([binary, "-test.v", "-test.run=TestTemplated"], tmp_path, rights, 250)
        assert done.returncode == 0 and "--- PASS: TestTemplatedPolicies" in done.stdout, done.stdout[-6000:]
