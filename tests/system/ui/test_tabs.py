"""Many tabs at once: they share one connection for all that they watch, and so never wait for each other."""

from playwright.sync_api import Page, Request, expect

from tests.support.process import Agent

PAGES = ("overview", "services", "nodes", "kv/", "intentions", "config", "map", "services/consul", "kv/a", "kv/b")


def test_ten_tabs_leave_room_for_an_edit(opened, browser, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    first: Page = opened(agent, f"dc1/{PAGES[0]}")
    tabs = [first, *(first.context.new_page() for _ in PAGES[1:])]
    waiting: set[Request] = set()
    for tab, path in zip(tabs, PAGES, strict=True):
        tab.on("request", lambda request: waiting.add(request))
        tab.on("requestfinished", lambda request: waiting.discard(request))
        tab.on("requestfailed", lambda request: waiting.discard(request))
        tab.goto(f"http://127.0.0.1:{agent.ports['http']}/ui/dc1/{path}")
        expect(tab.locator("#live")).to_have_text("live", timeout=60_000)
    # Every tab's own requests complete: none of them holds a connection. (The browser does not report the end of the
    # request for a worker's module.)
    # told.)
    while any(not request.url.endswith("/hub.js") for request in list(waiting)):
        first.wait_for_timeout(50)
    tabs[-1].get_by_label("Value").fill("typed in the last tab")
    tabs[-1].get_by_role("button", name="Save").click()
    tabs[-1].get_by_text("Saved.").wait_for()
    tabs[3].get_by_role("link", name="b", exact=True).wait_for()
    agent.json("PUT", "/v1/agent/service/register", {"Name": "for-all"})
    for tab in tabs[:2]:
        tab.get_by_role("link", name="for-all").wait_for()

    # If the worker is closed, the tabs find another one.
    system = browser.new_browser_cdp_session()
    for target in system.send("Target.getTargets")["targetInfos"]:
        if target["type"] == "shared_worker":
            system.send("Target.closeTarget", {"targetId": target["targetId"]})
    agent.json("PUT", "/v1/agent/service/register", {"Name": "after-all"})
    for tab in tabs[:2]:
        tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # Otherwise this takes up to a minute.
        tab.get_by_role("link", name="after-all").wait_for()


def test_a_browser_without_shared_workers_gets_updates_too(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page: Page = opened(agent, "dc1/services", alone=True)
    page.get_by_role("link", name="consul").wait_for()
    assert page.evaluate("typeof SharedWorker") == "undefined"
    agent.json("PUT", "/v1/agent/service/register", {"Name": "alone"})
    page.get_by_role("link", name="alone").wait_for()


def test_more_can_be_watched_than_fits_in_one_response(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page: Page = opened(agent, "dc1/services")
    page.get_by_role("link", name="consul").wait_for()
    agent.json("PUT", "/v1/kv/many/249", b"x")
    statuses = page.evaluate("""async () => {
      const { watch } = await import("./live.js"), signal = new AbortController().signal;
      return Promise.all([...Array(250).keys()].map((at) => new Promise((done) => {
        watch(`/v1/kv/many/${at}`, signal, (answer) => { if (answer) done(answer.status); });
      })));
    }""")
    assert statuses == [404] * 249 + [200]


def test_streams_are_limited_to_leave_connections_free(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    first: Page = opened(agent, "dc1/logs")
    tabs = [first, *(first.context.new_page() for _ in range(3))]
    for tab in tabs[1:]:
        tab.goto(first.url)
    told = tabs[-1].get_by_text("Three other tabs already show logs or requests.")
    told.wait_for()
    first.get_by_role("link", name="Services").click()
    told.wait_for(state="detached")
