"""Pages say whether proxies are up to date."""

from playwright.sync_api import expect

MARKUP = "<img src=x onerror=alert(1)>"
ROW = {"Node": "far", "Kind": "connect-proxy", "Since": "2020-02-03T04:05:06Z", "ClosedPorts": None}


def test_a_proxy_that_is_not_current_is_shown_with_the_reason(opened, agent):
    agent.json("PUT", "/v1/agent/service/register", {"Name": "db", "Port": 1, "Connect": {"SidecarService": {}}})
    agent.until(lambda: "has not connected" in str(agent.json("GET", "/v1/connect/proxies")))
    page = opened(agent, "dc1/overview")
    hint = page.locator(".problems li.warning", has_text="1 proxy is not current")
    expect(hint).to_contain_text("db-sidecar-proxy is disconnected: it has not connected to its agent", timeout=60_000)
    hint.get_by_role("link", name="db").click()
    page.get_by_text("0 of 1 proxy is current.").wait_for()
    expect(page.locator(".proxies .state.warning")).to_have_text("disconnected")
    expect(page.locator(".proxies time")).to_be_visible()
    page.locator(".card").get_by_role("link", name="db", exact=True).click()
    expect(page.get_by_label("State of its proxy")).to_contain_text("it has not connected to its agent", timeout=60_000)
    agent.json("PUT", "/v1/agent/service/deregister/db")


def test_harm_comes_first_and_reasons_stay_text(opened, agent):
    rows = [
        {**ROW, "ID": "a", "Service": "api", "State": "behind", "Reason": "slow"},
        {**ROW, "ID": MARKUP, "Service": "web", "State": "rejecting", "Reason": MARKUP, "ClosedPorts": [20000]},
    ]
    page = opened(agent, "dc1/kv")
    page.route("**/v1/connect/proxies?*", lambda route: route.fulfill(json={"Proxies": rows, "Total": 5}))
    page.get_by_label("Main").get_by_role("link", name="Overview").click()
    hint = page.locator(".problems li.critical", has_text="2 proxies are not current: web, api")
    expect(hint).to_contain_text(f"{MARKUP} is rejecting: closed port 20000; {MARKUP}", timeout=60_000)
    hint.get_by_role("link", name="web").click()
    page.get_by_text("3 of 5 proxies are current.").wait_for()
    expect(page.locator(".proxies .reason")).to_have_text([f"closed port 20000; {MARKUP}", "slow"])
    expect(page.locator("main img")).to_have_count(0)


def test_servers_that_cannot_tell_cause_no_hint(opened, agent):
    page = opened(agent, "dc1/kv")
    page.route("**/v1/connect/proxies?*", lambda route: route.fulfill(status=501, body="needs lictor 0.9"))
    with page.expect_response("**/v1/connect/proxies?*"):
        page.get_by_label("Main").get_by_role("link", name="Overview").click()
    page.get_by_text("All services are healthy").wait_for()
    expect(page.get_by_text("not current")).to_have_count(0)
    expect(page.get_by_role("alert")).to_be_hidden()
