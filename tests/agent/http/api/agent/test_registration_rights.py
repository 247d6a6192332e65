"""The rights to register services and checks with an agent, where IDs belong to others or proxies get code."""

from collections.abc import Iterator
from typing import Any

import pytest

from mesh.proxy_code import UNPRIVILEGED
from tests.support.process import Agent

ROOT = "b1950ac4-59f7-4a2b-8be4-1d3f2a60e4c1"
TOKEN = "b1950ac4-59f7-4a2b-8be4-1d3f2a60e4c2"
"""May write the services whose names begin with web."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path_factory.mktemp("rights"), ["-dev"], {"acl": acl})
    agent.start()
    try:
        agent.until(lambda: agent.json("GET", f"/v1/catalog/nodes?token={ROOT}"))
        policy = {"Name": "web", "Rules": 'service_prefix "web" { policy = "write" }'}
        agent.json("PUT", f"/v1/acl/policy?token={ROOT}", policy)
        agent.json("PUT", f"/v1/acl/token?token={ROOT}", {"SecretID": TOKEN, "Policies": [{"Name": "web"}]})
        assert register(agent, {"Name": "db", "Check": {"CheckID": "alive", "TTL": "1h"}}, ROOT) == 200
        yield agent
    finally:
        agent.stop()


def register(agent: Agent, service: dict[str, Any], token: str = TOKEN) -> int:
    return agent.request("PUT", f"/v1/agent/service/register?token={token}", {"Port": 1, **service})[0]


@pytest.mark.parametrize("check_id", ["alive", "serfHealth", "_node_maintenance", "_service_maintenance:db"])
def test_a_service_cannot_take_the_check_of_another(agent: Agent, check_id: str) -> None:
    check = {"CheckID": check_id, "Name": "mine", "TTL": "1h"}
    assert register(agent, {"Name": "web", "Check": check}) == 403
    assert register(agent, {"Name": "web", "Connect": {"SidecarService": {"Checks": [check]}}}) == 403
    assert register(agent, {"Name": "web", "Check": {**check, "CheckID": "own"}}) == 200
    assert agent.request("PUT", f"/v1/agent/check/register?token={TOKEN}", {**check, "ServiceID": "web"})[0] == 403
    assert agent.json("GET", f"/v1/agent/checks?token={ROOT}")["alive"]["ServiceID"] == "db"


def test_a_proxy_does_not_get_the_checks_of_a_service_with_another_name(agent: Agent) -> None:
    check = {"HTTP": "http://127.0.0.1:1/health", "Interval": "1h"}
    for name in ("webshop", "vault"):
        assert register(agent, {"Name": name, "Check": check}, ROOT) == 200
        proxy = {"DestinationServiceName": "webshop", "DestinationServiceID": name, "Expose": {"Checks": True}}
        assert register(agent, {"Name": f"web-for-{name}", "Kind": "connect-proxy", "Proxy": proxy}) == 200
    checks = agent.json("GET", f"/v1/agent/checks?token={ROOT}")
    assert checks["service:webshop"]["ExposedPort"] and not checks["service:vault"]["ExposedPort"]


def test_code_needs_mesh_write_in_a_new_cluster_and_is_marked_without_the_gate(agent: Agent) -> None:
    def with_code(cluster: str) -> dict[str, Any]:
        return {
            "Name": "web2",
            "Connect": {"SidecarService": {"Proxy": {"Config": {"EnvoyLocalClusterJSON": cluster}}}},
        }

    def is_marked() -> bool:
        return (
            UNPRIVILEGED in agent.json("GET", f"/v1/agent/service/web2-sidecar-proxy?token={ROOT}")["Proxy"]["Config"]
        )

    def checkup() -> str:
        findings = agent.json("GET", f"/v1/internal/ui/check?token={ROOT}")["Findings"]
        return next(finding["Result"] for finding in findings if "restrict-proxy-code" in finding["Text"])

    assert register(agent, with_code("{}")) == 403 and checkup() == "ok"
    assert register(agent, with_code("{}"), ROOT) == 200 and not is_marked()
    agent.json("PUT", f"/v1/operator/feature/restrict-proxy-code?token={ROOT}", {"Enabled": False})
    assert checkup() == "warning"
    assert register(agent, with_code("{}")) == 200 and not is_marked()
    for _ in range(2):
        assert register(agent, with_code("{ }")) == 200 and is_marked()
    gateway = {"Name": "web-exit", "Kind": "terminating-gateway", "Proxy": {"Config": {"envoy_tracing_json": "{}"}}}
    assert register(agent, gateway) == 403


def test_the_checkup_names_the_pods_that_are_called_at_localhost(agent: Agent) -> None:
    def warnings() -> list[str]:
        findings = agent.json("GET", f"/v1/internal/ui/check?token={ROOT}")["Findings"]
        return [finding["Text"] for finding in findings if finding["Subject"] == "Pods"]

    setting = {"connect_from_localhost": True}
    for name, address, config in (("new", "10.0.0.5", {}), ("old", "127.0.0.1", {}), ("kept", "127.0.0.1", setting)):
        proxy = {
            "DestinationServiceName": name,
            "Mode": "transparent",
            "LocalServiceAddress": address,
            "Config": config,
        }
        service = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 1, "Meta": {"k8s-main-service": "true"}}
        body = {"Node": "pods", "Address": "10.0.0.1", "Service": {**service, "Proxy": proxy}}
        agent.json("PUT", f"/v1/catalog/register?token={ROOT}", body)
    configured, outdated = warnings()
    assert "connect_from_localhost is set for kept:" in configured and "Pods of old predate" in outdated
    agent.json("PUT", f"/v1/config?token={ROOT}", {"Kind": "proxy-defaults", "Name": "global", "Config": setting})
    assert "is set for all Pods" in warnings()[0]
