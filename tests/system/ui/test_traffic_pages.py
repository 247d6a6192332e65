"""The map, the topology and the graphs, with the statistics of a made-up store."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from playwright.sync_api import Page, expect

from tests.support.process import Agent, dev_agent
from tests.system.ui.conftest import GO
from tests.system.ui.statistics import ROUTES, STORE, Flow, Statistics, invent_flows, open_store

EVIL = "<img src=x onerror=document.title='owned'>"
POLL = "document.dispatchEvent(new Event('visibilitychange'))"


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("store")) as agent:
        open_store(agent)
        yield agent


@pytest.fixture
def statistics() -> Statistics:
    return Statistics(list(STORE), silent=("inventory",))


@pytest.fixture
def page(opened, store: Agent, statistics: Statistics) -> Page:  # type: ignore[no-untyped-def]
    found: Page = opened(store, "dc1/kv", viewport={"width": 1280, "height": 860})
    statistics.serve(found)
    found.locator("h1").wait_for()
    return found


def line(source: str, destination: str) -> str:
    return f'[data-from="{source}"][data-to="{destination}"] .edge'


def test_the_map_shows_traffic_and_health(page: Page, store: Agent) -> None:
    page.evaluate(GO, "dc1/map")
    for source, destination, kind in (
        ("frontend", "cart", "critical"),
        ("frontend", "checkout", "warning"),
        ("frontend", "catalog", "passing"),
        ("checkout", "email", "idle"),
        ("reports", "payments", "denied"),
    ):
        page.locator(f"{line(source, destination)}.{kind}").wait_for(state="attached")
    busy, quiet = (page.get_attribute(line(one, "catalog"), "stroke-width") for one in ("frontend", "checkout"))
    assert float(busy or 0) > float(quiet or 0) > 0
    expect(page.locator(".box.critical")).to_have_text(re.compile("cart.*23% errors"))
    expect(page.locator(".box.down")).to_contain_text("payments")
    expect(page.locator('.box.warning[data-key="catalog"]')).to_contain_text("3 of 4 healthy")
    expect(page.locator('.box[data-key="inventory"]')).to_contain_text("1 proxy silent")
    page.locator('.box[data-key="search"]').hover()
    expect(page.locator(".box.lit")).to_have_count(3)
    page.get_by_label("Show as").select_option("table")
    expect(page.get_by_role("row", name=re.compile("frontend.*cart"))).to_contain_text("50 req/s25% errors")


def test_polling_keeps_pan_zoom_and_focus(page: Page, statistics: Statistics) -> None:
    page.evaluate(GO, "dc1/map")
    page.locator(".box.critical").click()
    expect(page.locator(".box")).to_have_count(4)
    assert page.url.endswith("/map?focus=cart")
    page.locator("aside .sparkline").wait_for()
    fitted = page.get_attribute(".world", "style")
    page.keyboard.press("+")
    zoomed = page.get_attribute(".world", "style")
    page.mouse.move(400, 300)
    page.mouse.down()
    page.mouse.move(430, 320)
    page.mouse.up()
    moved = page.get_attribute(".world", "style")
    assert len({fitted, zoomed, moved}) == 3
    page.locator(".box.critical").focus()
    statistics.flows.append(Flow("search", "cart", 1))
    page.evaluate(POLL)
    expect(page.locator(".box")).to_have_count(5, timeout=60_000)
    assert page.get_attribute(".world", "style") == moved
    expect(page.locator(".box.critical")).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.locator(".box")).to_have_count(14)


def test_a_large_mesh_is_grouped_and_a_group_is_opened(page: Page, statistics: Statistics) -> None:
    statistics.flows = invent_flows([f"team{number % 20}-svc{number}" for number in range(1000)], 5000, 20)
    page.evaluate(GO, "dc1/map")
    expect(page.locator(".box.group")).to_have_count(20, timeout=60_000)
    page.get_by_role("button", name="team7…").click()
    page.get_by_text("search or press a box for the others").wait_for()
    expect(page.locator('.box[data-key^="team7-"]')).to_have_count(40)


def test_a_service_has_graphs_versions_and_exact_totals(page: Page) -> None:
    page.evaluate(GO, "dc1/services/cart")
    page.get_by_role("link", name="Show graphs").click()
    caller = page.locator('[data-table="callers"] [data-name="frontend"]')
    expect(caller.locator('[data-field="Requests"]')).to_have_text("45,000", timeout=60_000)
    expect(page.locator('.versions [data-name="v2"]')).to_contain_text("90%errors")
    expect(page.get_by_role("figure").first.locator(".mark")).to_have_count(2)
    page.get_by_label("Period").select_option("1h")
    expect(caller.locator('[data-field="Errors"]')).to_have_attribute("data-value", "45360", timeout=60_000)
    page.evaluate(GO, "dc1/services/edge/traffic")
    page.locator('[data-table="routes"] [data-name="storefront"]').wait_for()
    page.evaluate(GO, "dc1/services/inventory/traffic")
    page.get_by_text("1 of 2 proxies not reporting: inventory-proxy on far").wait_for()
    curve = page.get_by_role("figure").first.locator(".curve")
    expect(curve).to_have_attribute("d", re.compile("^M[^M]+M[^M]+$"))  # The gap splits it in two.


def test_only_visible_rows_get_sparklines(page: Page, statistics: Statistics) -> None:
    page.set_viewport_size({"width": 1280, "height": 400})
    page.evaluate(GO, "dc1/services")
    expect(page.locator('.trend[data-service="cart"]')).to_contain_text("% errors", timeout=60_000)
    assert not any("shipping" in query.get("service", ()) for _, query in statistics.queries)
    page.get_by_role("link", name="shipping").scroll_into_view_if_needed()
    page.locator('.trend[data-service="shipping"] svg').wait_for()


def test_hostile_names_stay_text(page: Page, statistics: Statistics) -> None:
    name = f"{EVIL}\u202e{'x' * 200}"
    statistics.flows += [Flow(name, "cart", 9, errors=1, subset=name), Flow("cart", name, 9, errors=1, route=name)]
    statistics.change = name
    for width in (1280, 360):
        page.set_viewport_size({"width": width, "height": 800})
        for path in (f"map?focus={quote(name)}", "services/cart/topology", "services/cart/traffic"):
            page.evaluate(GO, f"dc1/{path}")
            page.get_by_text(f"{EVIL}⟨U+202E⟩").first.wait_for()
            assert page.locator("main img").count() == 0 and "\u202e" not in page.inner_text("main")
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), (path, width)


@pytest.mark.parametrize(("status", "sentence"), [(501, "switched off"), (403, "may not see traffic statistics")])
def test_pages_work_without_statistics(page: Page, status: int, sentence: str) -> None:
    page.route(ROUTES, lambda route: route.fulfill(status=status, body="statistics are switched off"))
    for path in ("map", "services/checkout/topology", "services"):
        page.evaluate(GO, f"dc1/{path}")
        page.get_by_text(sentence).wait_for()
        page.get_by_text("shipping", exact=True).wait_for()
        expect(page.locator("#problem")).to_be_hidden()
