"""Two teams register equal names with one client agent, by its API and in its files."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from dnslib import DNSRecord

from tests.support.process import Agent, denying, dev_agent

ROOT = "10000000-0000-4000-8000-000000000001"
ADMIN = f"token={ROOT}"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Agent]:
    with denying(tmp_path / "server", {"tokens": {"initial_management": ROOT}}) as agent:
        agent.until(lambda: agent.json("GET", f"/v1/catalog/nodes?{ADMIN}"))
        yield agent


@pytest.fixture
def client(server: Agent, tmp_path: Path) -> Iterator[Agent]:
    tokens = dict.fromkeys(("agent", "dns", "config_file_service_registration"), ROOT)
    handler = ["sh", "-c", f"cat >> {tmp_path / 'watched'}"]
    settings = {
        "node_name": "client",
        "data_dir": str(tmp_path / "data"),
        "retry_join": [f"127.0.0.1:{server.ports['serf_lan']}"],
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "services": [{"name": "db", "namespace": "shop", "partition": "default", "address": "10.0.0.9"}],
        "watches": [{"type": "service", "service": "web", "namespace": "shop", "token": ROOT, "args": handler}],
        "disable_remote_exec": False,
        "report_enterprise": True,
    }
    agent = Agent(tmp_path / "client", [], settings)
    agent.start()
    try:
        agent.ready()
        yield agent
    finally:
        agent.stop()


def resolve(agent: Agent, name: str) -> list[str]:
    packet = DNSRecord.question(f"{name}.consul").send("127.0.0.1", agent.ports["dns"], timeout=30)
    return [str(row.rdata) for row in DNSRecord.parse(packet).rr]


def create_team(server: Agent, name: str) -> str:
    """Create a namespace, and return the parameter with a token that manages it."""
    server.json("PUT", f"/v1/namespace?{ADMIN}", {"Name": name})
    token = server.json("PUT", f"/v1/acl/token?{ADMIN}&ns={name}", {"Policies": [{"Name": "namespace-management"}]})
    return f"token={token['SecretID']}"


def test_teams_share_an_agent_and_survive_its_restart(server: Agent, client: Agent, tmp_path: Path) -> None:
    client.until(lambda: "stays out of the catalog" in client.log.read_text())
    assert resolve(client, "db.service") == []
    shop, blog = create_team(server, "shop"), create_team(server, "blog")
    client.until(lambda: resolve(client, "db.service.shop.ns") == ["10.0.0.9"])

    web = {"Name": "web", "Check": {"TTL": "1h"}}
    client.json("PUT", f"/v1/agent/service/register?{shop}", {**web, "Address": "10.0.0.1"})
    client.json("PUT", f"/v1/agent/service/register?{blog}", {**web, "Address": "10.0.0.2"})
    client.json("PUT", f"/v1/agent/check/pass/service:web?{shop}")
    client.json("PUT", f"/v1/agent/check/register?{ADMIN}&ns=shop", {"Name": "disk", "TTL": "1h"})
    client.json("PUT", f"/v1/agent/check/pass/disk?{ADMIN}&ns=blog")  # The node's checks are shared.
    assert client.request("PUT", f"/v1/agent/service/register?{ADMIN}&ns=typo", web)[0] == 404
    for method, path, body in (
        ("PUT", "service/deregister/web?ns=shop", None),
        ("PUT", "service/maintenance/web?ns=shop&enable=true", None),
        ("PUT", "check/register?", {"Name": "c", "ServiceID": "web", "TTL": "1h", "Namespace": "shop"}),
        ("PUT", "check/fail/service:web?ns=shop", None),
        ("PUT", "check/deregister/service:web?ns=shop", None),
        ("GET", "service/web?ns=shop", None),
        ("GET", "service/unknown?ns=shop", None),
        ("GET", "health/service/id/web?ns=shop", None),
    ):
        assert client.request(method, f"/v1/agent/{path}&{blog}", body)[0] == 404, path
    assert client.request("PUT", f"/v1/agent/service/register?{blog}", {**web, "Namespace": "shop"})[0] == 403
    assert client.request("GET", f"/v1/agent/health/service/name/web?{blog}&ns=shop")[0] == 403
    assert client.json("GET", f"/v1/agent/services?{blog}&ns=*")["web"]["Address"] == "10.0.0.2"
    assert list(client.json("GET", f"/v1/agent/checks?{blog}&ns=shop")) in ([], ["disk"])
    client.until(lambda: "10.0.0.1" in (tmp_path / "watched").read_text())
    assert "10.0.0.2" not in (tmp_path / "watched").read_text()

    client.stop()
    client.start()
    client.ready()
    client.until(lambda: resolve(client, "web.service.shop.ns") == ["10.0.0.1"])
    services = client.json("GET", f"/v1/agent/services?{ADMIN}&ns=*")
    assert {key: row["Namespace"] for key, row in services.items()} == {"db": "shop", "web": "blog", "shop/web": "shop"}
    statuses = [client.request("GET", f"/v1/agent/health/service/name/web?{token}")[0] for token in (shop, blog)]
    assert statuses == [200, 503]
    about = client.json("GET", f"/v1/agent/self?{ADMIN}")
    assert about["Config"]["Version"].endswith("+ent") and about["Stats"]["license"] == {"features": "Namespaces"}

    def run(*words: str) -> str:
        done = client.cli(*words, CONSUL_HTTP_TOKEN=ROOT, CONSUL_NAMESPACE="shop")
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert "client: ran" in run("exec", "-service=db", "-wait=1s", "echo", "ran")
    assert run("lock", "jobs", "echo", "held") == "held\n"
    assert '"typo" does not exist' in client.cli("lock", "-namespace=typo", f"-{ADMIN}", "jobs", "true").stderr
    file = tmp_path / "web.json"
    file.write_text(json.dumps({"service": {"name": "web", "namespace": "blog"}}))
    run("services", "deregister", str(file))
    listed = run("services", "list", "-namespace=*").splitlines()[1:]
    assert [line.split()[0] for line in listed] == ["shop/db", "shop/web"]


def test_a_client_that_restarts_without_servers_takes_heartbeats(tmp_path: Path) -> None:
    with dev_agent(tmp_path / "server") as server:
        server.json("PUT", "/v1/namespace", {"Name": "shop"})
        join = [f"127.0.0.1:{server.ports['serf_lan']}"]
        settings = {"node_name": "client", "data_dir": str(tmp_path / "data"), "retry_join": join}
        client = Agent(tmp_path / "client", [], {**settings, "performance": {"rpc_hold_timeout": "100ms"}})
        client.start()
        try:
            client.ready()
            client.json("PUT", "/v1/agent/service/register?ns=shop", {"Name": "web", "Check": {"TTL": "1h"}})
        finally:
            client.stop(signal.SIGKILL)
    client.start()
    try:
        client.until(lambda: client.request("GET", "/v1/agent/self"))
        client.json("PUT", "/v1/agent/check/pass/service:web?ns=shop")
        assert client.json("GET", "/v1/agent/health/service/id/web?ns=shop")["AggregatedStatus"] == "passing"
    finally:
        client.stop(signal.SIGKILL)
