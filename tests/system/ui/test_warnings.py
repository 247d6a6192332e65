"""The overview and the intentions, with the traffic routes mocked."""

import re

from playwright.sync_api import expect

from tests.support.process import Agent

PERIOD = {"X-Lictor-Traffic-Start": "2026-01-01T10:00:00Z", "X-Lictor-Traffic-End": "2026-01-01T13:00:00Z"}
FIGURES = {"Requests": 1200, "Connections": 0, "Errors": 0, "Denied": 0, "Audited": 0, "Seconds": 300, "P95": 4.0}
EXACT = "/v1/connect/intentions/exact?source={}&destination=api"


def open_mocked(opened, agent: Agent, link: str, routes: dict[str, object]):  # type: ignore[no-untyped-def]
    page = opened(agent, "dc1/nodes")
    for path, body in routes.items():
        page.route(f"**/v1/traffic/{path}*", lambda route, _, body=body: route.fulfill(json=body, headers=PERIOD))
    page.get_by_label("Main").get_by_role("link", name=link).click()
    return page


def test_the_overview_begins_with_the_worst_problem(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    for name, status in (("cart", "passing"), ("mute", "passing"), ("payments", "critical")):
        check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": status}
        body = {"Node": "far", "Address": "127.0.0.9", "Service": {"Service": name}, "Check": check}
        agent.json("PUT", "/v1/catalog/register", body)
    services = [
        {**FIGURES, "Service": "cart", "Errors": 360, "Proxies": 1},
        {**FIGURES, "Service": "mute", "Proxies": 2, "Missing": [{"Node": "far", "ID": "mute-proxy"}]},
    ]
    page = open_mocked(opened, agent, "Overview", {"services": services, "series": {"Series": []}})
    headlines = [
        re.compile(r"^payments is down, for .*minute"),
        "cart fails 30% of its requests",
        "1 proxy does not report",
    ]
    expect(page.locator(".headline")).to_have_text(headlines, timeout=60_000)
    page.get_by_text("2 of 4", exact=True).wait_for()
    page.get_by_text("Instance cart on far was added").wait_for()


def test_a_change_that_would_deny_calls_must_be_confirmed(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    pair = {**FIGURES, "Source": "<b>web", "Destination": "api", "Verdict": "denied", "Reason": "It denies."}
    page = open_mocked(opened, agent, "Intentions", {"dry-run": [pair]})
    page.get_by_label("Source").fill("web")
    page.get_by_label("Destination").fill("api")
    page.get_by_label("Action").select_option("deny")
    with page.expect_request("**/dry-run*") as sent:
        page.get_by_role("button", name="Save intention").click()
    intention = {"SourceName": "web", "DestinationName": "api", "Action": "deny"}
    assert sent.value.post_data_json == {"WriteIntentions": [intention]}
    expect(page.get_by_role("dialog")).to_contain_text("<b>web → api1,200 requests", timeout=60_000)
    page.keyboard.press("Enter")
    page.locator("dialog").wait_for(state="detached")
    assert agent.request("GET", EXACT.format("web"))[0] == 404
    page.get_by_role("button", name="Save intention").click()
    page.get_by_role("button", name="Save anyway").click()
    page.get_by_role("link", name="web → api").wait_for()


def test_unused_and_audited_intentions_are_marked(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    agent.json("PUT", EXACT.format("idle"), {"Action": "allow"})
    unused = [agent.json("GET", EXACT.format("idle"))]
    pairs = [{**FIGURES, "Source": "job", "Destination": "api", "Audited": 7}]
    page = open_mocked(opened, agent, "Intentions", {"unused-intentions": unused, "pairs": pairs, "dry-run": []})
    page.get_by_role("listitem").filter(has_text="idle → api").get_by_text("unused for 3 hours").wait_for()
    page.get_by_label("Source").fill("job")
    page.get_by_label("Destination").fill("api")
    page.get_by_label("Action").select_option("deny")
    page.get_by_label("Audit mode").check()
    page.get_by_role("button", name="Save intention").click()
    page.get_by_text("audit mode: 7 calls would be denied").wait_for()
    page.get_by_role("link", name="job → api").click()
    expect(page.get_by_label("Audit mode")).to_be_checked(timeout=60_000)
