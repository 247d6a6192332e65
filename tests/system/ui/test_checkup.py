"""The overview shows what `lictor check` finds, and asks the agent no more often than it needs to."""

from playwright.sync_api import expect

from tests.support.process import Agent

CHECK = "**/v1/internal/ui/check"
HEADING = "This agent and its cluster"


def test_a_problem_is_shown_with_its_fix(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    for name in ("lonely-a", "lonely-b"):
        agent.json("PUT", "/v1/agent/service/register", {"Name": name, "Connect": {"SidecarService": {}}})
    findings = agent.json("GET", "/v1/internal/ui/check")["Findings"]
    texts = [finding["Text"] for finding in findings if finding["Subject"] == "sidecars"]
    assert len(texts) == 2
    page = opened(agent, "overview")
    section = page.locator("section").filter(has=page.get_by_role("heading", name=HEADING))
    section.get_by_text("1 more like this").click()
    for text in texts:
        expect(section.get_by_text(text)).to_be_visible()
    expect(section.get_by_text("lictor connect envoy -sidecar-for=lonely-b")).to_be_visible()
    with page.expect_response(CHECK):
        section.get_by_role("button", name="Check again").click()
    for name in ("lonely-a", "lonely-b"):
        agent.json("PUT", f"/v1/agent/service/deregister/{name}")


def test_a_healthy_cluster_takes_one_line_and_one_request(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "services")
    page.get_by_role("link", name="consul").wait_for()
    finding = {"Result": "ok", "Subject": "agent", "Text": "node1 is a server", "Advice": ""}
    asked = []

    def answer(route) -> None:  # type: ignore[no-untyped-def]
        asked.append(route.request.url)
        route.fulfill(json={"Healthy": True, "Findings": [finding]})

    page.route(CHECK, answer)
    page.get_by_role("link", name="Overview").click()
    page.get_by_text("have no problems. node1 is a server.").wait_for()
    expect(page.get_by_role("heading", name=HEADING)).to_have_count(0)
    agent.json("PUT", "/v1/agent/service/register", {"Name": "changes"})
    page.get_by_role("link", name="changes").first.wait_for()
    assert len(asked) == 1
