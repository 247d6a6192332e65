"""Wherever a page shows something as critical, the reason is shown beside it."""

import pytest

from tests.support.process import Agent

REASON = "disk of ailing is full"


@pytest.fixture(scope="module")
def ailing(agent: Agent) -> Agent:
    """An agent with a critical service, one that calls it, and a critical gateway."""
    node = {"Node": "far", "Address": "10.0.0.9"}
    for name, kind, proxy in (
        ("ailing", "", None),
        ("caller", "", None),
        ("caller-proxy", "connect-proxy", {"DestinationServiceName": "caller", "Upstreams": [upstream("ailing")]}),
        ("ailing-proxy", "connect-proxy", {"DestinationServiceName": "ailing"}),
        ("door", "mesh-gateway", None),
    ):
        body = {**node, "Service": {"Service": name, "Kind": kind, "Port": 80, **({"Proxy": proxy} if proxy else {})}}
        if name in ("ailing", "door"):
            check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": "critical", "Output": f"{REASON}\n"}
            body["Check"] = check
        agent.json("PUT", "/v1/catalog/register", body)
    return agent


def upstream(name: str) -> dict[str, object]:
    return {"DestinationName": name, "LocalBindPort": 9000}


@pytest.mark.parametrize("path", [
    "services", "nodes", "nodes/far", "map", "gateways", "overview",
    "services/ailing", "services/ailing/instances/far/ailing", "services/caller/topology",
])  # fmt: skip
def test_a_critical_state_has_its_reason(opened, ailing: Agent, path: str) -> None:  # type: ignore[no-untyped-def]
    page = opened(ailing, f"dc1/{path}", viewport={"width": 1280, "height": 900})
    page.get_by_text(REASON).first.wait_for()


def test_a_check_without_output_says_so(opened, ailing: Agent) -> None:  # type: ignore[no-untyped-def]
    silent = {"CheckID": "silent", "Name": "silent", "ServiceID": "caller", "Status": "critical"}
    ailing.json("PUT", "/v1/catalog/register", {"Node": "far", "Address": "10.0.0.9", "Check": silent})
    opened(ailing, "dc1/services/caller").get_by_text("This check has not reported any output yet.").wait_for()
