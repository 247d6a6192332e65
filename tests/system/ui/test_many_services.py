"""Fourteen services with traffic among 186 whose proxies are silent, and 2,000 intentions."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Expect, Page

from tests.support.process import Agent, dev_agent
from tests.system.ui.conftest import GO
from tests.system.ui.statistics import STORE, Flow, Statistics, add_up, open_store, register

IDLE = [f"idle{number}" for number in range(186)]
EXACT = "/v1/connect/intentions/exact?source={}&destination={}"
TCP_NOTE = re.compile("cannot see failed requests.*-protocol=http")
BOXES_OUTSIDE = """() => {
  const frame = document.querySelector(".viewport").getBoundingClientRect();
  return [...document.querySelectorAll(".box")].map((box) => box.getBoundingClientRect()).filter(
    (box) => box.left < frame.left || box.right > frame.right || box.top < frame.top || box.bottom > frame.bottom,
  ).length;
}"""
SCALE = "new DOMMatrix(getComputedStyle(document.querySelector('.world')).transform).a"

expect = Expect()
expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("mesh")) as agent:
        open_store(agent)
        register(agent, {name: ["redis", *IDLE[at + 1 : at + 4]] for at, name in enumerate(IDLE)})
        for destination in IDLE[:20]:
            sources = [{"Name": name, "Action": "allow"} for name in IDLE[20:120]]
            agent.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": destination, "Sources": sources})
        agent.json("PUT", EXACT.format("checkout", "payments"), {"Action": "allow"})
        agent.json("PUT", EXACT.format("*", "payments"), {"Action": "deny", "Description": "<b>cards"})
        yield agent


@pytest.fixture
def statistics() -> Statistics:
    return Statistics(list(STORE), silent=tuple(IDLE))


@pytest.fixture
def page(opened, mesh: Agent, statistics: Statistics) -> Page:  # type: ignore[no-untyped-def]
    found: Page = opened(mesh, "dc1/kv", viewport={"width": 1440, "height": 900}, locale="en-US")
    statistics.serve(found)
    found.locator("h1").wait_for()
    return found


def test_the_map_keeps_what_has_traffic_and_stays_legible(page: Page, statistics: Statistics) -> None:
    statistics.flows.append(Flow("rare", "shipping", 0.01))
    busy = {name for flow in statistics.flows for name in flow[:2]}
    page.evaluate(GO, "dc1/map")
    page.get_by_text("186 proxies do not report").wait_for()
    assert busy < set(page.locator(".box").evaluate_all("(boxes) => boxes.map((box) => box.dataset.key)"))
    assert page.evaluate(SCALE) >= 0.8 and not page.evaluate(BOXES_OUTSIDE)
    assert page.evaluate("document.querySelector('.world svg').getBoundingClientRect().width") > 1000
    page.get_by_label("Filter by traffic").select_option("Only with traffic")
    expect(page.locator(".box")).to_have_count(len(busy))
    page.set_viewport_size({"width": 950, "height": 500})
    page.wait_for_function(BOXES_OUTSIDE)
    assert page.evaluate(SCALE) >= 0.8
    page.get_by_role("button", name="Fit to the window").click()
    assert not page.evaluate(BOXES_OUTSIDE)


def test_problems_are_ranked_by_harm_and_silent_proxies_are_one(
    page: Page, mesh: Agent, statistics: Statistics
) -> None:
    statistics.flows.append(Flow("edge", "search", 900, errors=0.1))
    check = {"CheckID": "serfHealth", "Name": "Serf", "Status": "critical"}
    server = {
        "Node": "server-2",
        "Address": "10.0.0.2",
        "Service": {"Service": "consul", "ID": "other"},
        "Check": check,
    }
    mesh.json("PUT", "/v1/catalog/register", server)
    page.evaluate(GO, "dc1/overview")
    page.get_by_role("button", name="Show 2 more problems").click()
    starts = (
        "Server server-2 is down",
        "payments is down",
        "search fails 9.7%",
        "cart fails 23%",
        "checkout",
        "catalog",
    )
    headlines = [*(re.compile(f"^{start}") for start in starts), re.compile("proxies are not current")]
    headlines.append(re.compile("^186 proxies do not report$"))
    expect(page.locator(".headline")).to_have_text(headlines)
    expect(page.locator(".wall .passing").filter(has_text="idle0")).to_contain_text("1 proxy silent")


def test_intentions_are_searched_filtered_and_ordered_with_their_calls(page: Page) -> None:
    page.evaluate(GO, "dc1/intentions")
    rows = page.locator(".rows > li")
    page.get_by_text("2,002 intentions").wait_for()
    page.get_by_label("Order").select_option("most calls first")
    expect(rows.nth(0)).to_contain_text("checkout → payments172,800 requestsDelete")
    expect(rows.nth(1)).to_contain_text("* → payments<b>cards43,200 requests · 43,200 denied")
    expect(rows.nth(2)).to_contain_text("proxy silent")
    assert rows.count() < 500
    page.get_by_label("Search intentions").fill("idle11")
    page.get_by_text("290 of 2,002 intentions").wait_for()
    page.get_by_label("Search in", exact=True).select_option("destinations")
    page.get_by_text("100 of 2,002 intentions").wait_for()
    page.get_by_label("Search intentions").fill("")
    page.get_by_label("Filter by permission").select_option("deny")
    expect(rows).to_have_count(1)


def test_only_suggestions_that_are_checked_and_still_valid_are_created(page: Page, mesh: Agent) -> None:
    verdicts = {"<b>web": "added", "unwanted": "added", "outdated": "added", "denied": "omitted"}

    def suggest() -> list[object]:
        figures = add_up([Flow("", "", 1)], 60) | {"Destination": "email", "Reason": "A reason."}
        calls = [figures | {"Source": name, "Verdict": verdict} for name, verdict in verdicts.items()]
        return [{"Entry": {"Sources": [{"Name": name, "Action": "allow"} for name in verdicts]}, "Calls": calls}]

    page.route("**/suggested-intentions*", lambda route: route.fulfill(json=suggest()))
    page.evaluate(GO, "dc1/intentions")
    page.get_by_role("button", name="Suggest from traffic").click()
    page.get_by_text("1 pair left out").wait_for()
    page.get_by_label("<b>web → email").wait_for()
    page.get_by_label("unwanted → email").uncheck()
    verdicts["outdated"] = "omitted"
    page.get_by_role("button", name="Create 2 intentions").click()
    page.get_by_text("Created 1 of 2 intentions. The others").wait_for()
    sources = mesh.json("GET", "/v1/config/service-intentions/email")["Sources"]
    mesh.json("DELETE", "/v1/config/service-intentions/email")
    assert [(source["Name"], source["Action"]) for source in sources] == [("<b>web", "allow")]


def test_tcp_figures_say_what_they_cannot_see(page: Page) -> None:
    for path in ("overview", "map", "services/redis", "services/cart/traffic", "services/cart/topology"):
        page.evaluate(GO, "dc1/kv")
        page.get_by_text(TCP_NOTE).wait_for(state="detached")
        page.evaluate(GO, f"dc1/{path}")
        page.get_by_text(TCP_NOTE).wait_for()
    page.evaluate(GO, "dc1/services/search/traffic")
    page.get_by_text("Latency, p95").wait_for()
    expect(page.get_by_text(TCP_NOTE)).to_have_count(0)


def test_a_slow_first_request_leaves_the_axis_and_times_have_one_format(page: Page, statistics: Statistics) -> None:
    statistics.first_latency = 5000
    page.evaluate(GO, "dc1/services/search/traffic")
    graph = page.get_by_role("figure").filter(has_text="p99")
    expect(graph.locator(".outlier")).to_have_text("↑ 5 s")
    expect(graph.locator(".level").last).to_have_text("60 ms")
    expect(page.locator("time").first).to_have_text(re.compile(r"^(\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d$"))
