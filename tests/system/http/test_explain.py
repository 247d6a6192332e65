"""/v1/internal/ui/explain: the same answers as the command, with the caller's permissions."""

import json

import pytest

from tests.support.process import dev_agent
from tests.support.veiled import ROOT, UNKNOWN, veiled_agent

ROUTE = "/v1/internal/ui/explain"


def test_the_endpoint_agrees_with_the_command(tmp_path) -> None:  # type: ignore[no-untyped-def]
    with dev_agent(tmp_path) as agent:
        for name, upstreams in (("web", [{"DestinationName": "api", "LocalBindPort": 9191}]), ("api", [])):
            sidecar = {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
            agent.json("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80, "Connect": sidecar})
        agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        permission = {"Action": "deny", "HTTP": {"PathPrefix": "/admin", "Methods": ["PUT"]}}
        exact = "/v1/connect/intentions/exact?source=web&destination=api"
        agent.json("PUT", exact, {"Permissions": [permission]})
        agent.until(lambda: agent.json("GET", "/v1/health/connect/api"))
        found = agent.json("GET", f"{ROUTE}?source=web&destination=api&path=/admin/x&method=put")
        assert found["Works"] == "no"
        assert "permission-denies" in {one["Kind"] for one in found["Findings"]}

        def agree() -> bool:  # Once the checks of the proxies have run.
            done = agent.cli("explain", "-format=json", "-path=/admin/x", "-method=PUT", "web", "api")
            query = "source=web&destination=api&path=/admin/x&method=put"
            return bool(json.loads(done.stdout) == agent.json("GET", f"{ROUTE}?{query}"))

        agent.until(agree)
        subsets = {"DefaultSubset": "v2", "Subsets": {"v2": {"Filter": "Service.Version == 2"}}}
        agent.json("PUT", "/v1/config", {"Kind": "service-resolver", "Name": "api", **subsets})
        found = agent.json("GET", f"{ROUTE}?source=web&destination=api")
        reasons = [one["Text"] for one in found["Findings"] if one["Kind"] == "subset-filter-wrong"]
        assert reasons and "Service.Version" in reasons[0]
        for wrong in ("", "?source=a", "?source=a&destination=b&path=x", "?source=a&destination=b&header=x"):
            assert agent.request("GET", ROUTE + wrong)[0] == 400, wrong


@pytest.mark.parametrize(("token", "status"), [("", 403), (UNKNOWN, 403), (ROOT, 200)])
def test_a_caller_that_may_read_neither_service_learns_nothing(tmp_path, token: str, status: int) -> None:  # type: ignore[no-untyped-def]
    with veiled_agent(tmp_path) as veiled:
        query = "?source=veiled-caller&destination=veiled"
        assert veiled.ask("GET", ROUTE + query, token)[0] == status


@pytest.mark.parametrize(("blocked", "told"), [([], True), (["/v1/connect/"], False)])
def test_blocked_endpoints_are_not_revealed_through_explain(tmp_path, blocked: list[str], told: bool) -> None:  # type: ignore[no-untyped-def]
    with dev_agent(tmp_path, http_config={"block_endpoints": blocked}) as agent:
        denied = {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "deny"}]}
        agent.json("PUT", "/v1/config", denied)
        found = agent.json("GET", f"{ROUTE}?source=web&destination=api")
        assert ("denies the call" in json.dumps(found["Findings"])) == told, found
