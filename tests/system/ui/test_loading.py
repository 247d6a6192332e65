"""Pages say what they wait for, and what to do when it does not come."""

import pytest
from playwright.sync_api import expect

from tests.support.process import Agent

READS = "**/v1/internal/ui/follow?*"


@pytest.mark.parametrize(("path", "texts"), [
    ("overview", ["the checks", "the services", "the servers"]),
    ("map", ["the services", "the connections between them"]),
    ("nodes", ["nodes"]),
])  # fmt: skip
def test_a_page_says_what_it_is_loading(opened, agent: Agent, path: str, texts: list[str]) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv", alone=True)
    expect(page.locator("#live")).to_have_text("live", timeout=60_000)
    held = []
    page.route(READS, lambda route: held.append(route))
    page.get_by_label("Main").get_by_role("link", name=path.capitalize()).click()
    for text in texts:
        page.get_by_text(f"Loading {text}…").wait_for()
    while not held:
        page.wait_for_timeout(20)
    for route in held:
        route.continue_()
    page.unroute(READS)
    expect(page.locator(".loading")).to_have_count(0, timeout=60_000)


def test_an_agent_that_does_not_respond_is_named(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv", alone=True)
    expect(page.locator("#live")).to_have_text("live", timeout=60_000)
    page.route(READS, lambda route: route.abort())
    page.get_by_label("Main").get_by_role("link", name="Services").click()
    page.get_by_role("alert").get_by_text("The agent is not responding. Check that it is running").wait_for()
    page.get_by_text("Loading services…").wait_for()
    page.unroute(READS)
    page.get_by_role("link", name="consul").wait_for()
    expect(page.get_by_role("alert")).to_be_hidden()
