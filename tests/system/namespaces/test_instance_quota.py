"""Registrations with an agent for which their namespace has no room."""

from pathlib import Path

from tests.support.process import dev_agent


def test_a_registration_over_the_quota_is_refused_and_changes_nothing(tmp_path: Path) -> None:
    with dev_agent(tmp_path, services=[{"name": "filed", "namespace": "missing"}]) as agent:
        agent.json("PUT", "/v1/namespace", {"Name": "shop", "Quotas": {"Instances": 2}})
        register, more = "/v1/agent/service/register?ns=shop", {"Connect": {"SidecarService": {}}, "Port": 81}
        agent.json("PUT", register, {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})

        def read_state() -> list[object]:
            instances = agent.json("GET", "/v1/catalog/service/web?ns=shop")
            paths = ("agent/services", "agent/checks", "catalog/services")
            return [instances[0]["ServicePort"], *(agent.json("GET", f"/v1/{path}?ns=shop") for path in paths)]

        def require_refusal(name: str) -> None:
            before = read_state()
            status, *rest = agent.request("PUT", register, {"Name": name, "Check": {"TTL": "2h"}, **more})
            assert status == 422 and "Instances of the namespace" in str(rest)
            assert read_state() == before

        require_refusal("db")  # There is room for the service or for its sidecar.
        agent.json("PUT", register, {"Name": "db"})
        require_refusal("web")

        def read_findings() -> list[str]:
            findings = agent.json("GET", "/v1/internal/ui/check")["Findings"]
            return [finding["Text"] for finding in findings if finding["Subject"] == "services"]

        reason = 'Namespace not found: namespace "missing" does not exist'
        agent.until(lambda: read_findings() == [f"missing/filed stays out of the catalog: {reason}"])

        agent.json("PUT", "/v1/namespace", {"Name": "shop", "Quotas": {"OtherBytes": 1}})
        before, check = read_state(), {"Name": "more", "ServiceID": "web", "TTL": "1h"}
        assert agent.request("PUT", "/v1/agent/check/register?ns=shop", check)[0] == 422
        assert agent.request("PUT", register, {"Name": "new", "Check": {"TTL": "1h"}})[0] == 422
        assert read_state() == before
        agent.request("PUT", "/v1/agent/check/pass/service:web?ns=shop&note=fine")
        agent.until(lambda: agent.json("GET", "/v1/health/checks/web?ns=shop")[0]["Status"] == "passing")


def test_a_service_whose_change_does_not_fit_still_reports_its_health(tmp_path: Path) -> None:
    web = {"name": "web", "namespace": "shop", "check": {"ttl": "1h", "status": "passing"}}
    with dev_agent(tmp_path, services=[web], check_output_max_size=100_000) as agent:
        agent.json("PUT", "/v1/namespace", {"Name": "shop", "Quotas": {"OtherBytes": 20_000}})
        agent.json("PUT", "/v1/agent/check/register?ns=shop", {"Name": "long", "ServiceID": "web", "TTL": "1h"})

        def read_statuses() -> list[str]:
            return [check["Status"] for check in agent.json("GET", "/v1/health/checks/web?ns=shop")]

        agent.until(lambda: read_statuses() == ["critical", "passing"])
        agent.json("PUT", "/v1/agent/check/update/long?ns=shop", {"Status": "passing", "Output": "x" * 50_000})
        agent.json("PUT", "/v1/agent/check/fail/service:web?ns=shop")
        agent.until(lambda: read_statuses() == ["critical", "critical"])
