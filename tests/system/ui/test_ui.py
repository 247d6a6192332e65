"""The UI in a real browser against a real agent."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.process import Agent, dev_agent
from tests.system.ui.conftest import DRAWN, GO


@pytest.mark.smoke
def test_services_appear_while_the_page_is_open(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "services")
    page.get_by_role("link", name="consul").wait_for()
    expect(page.locator("#live")).to_have_text("live", timeout=60_000)
    evil = "<img src=x onerror=document.title='owned'>"
    definition = {"Name": "web-live", "Port": 80, "Tags": [evil], "Check": {"TTL": "60s", "Status": "passing"}}
    agent.json("PUT", "/v1/agent/service/register", definition)
    page.get_by_role("link", name="web-live").wait_for()
    assert page.get_by_text(evil).count() == 1 and page.title() != "owned"
    page.get_by_role("link", name="web-live").click()
    page.get_by_role("heading", name="web-live").wait_for()
    page.get_by_text("Service 'web-live' check").wait_for()


def test_a_key_is_written_and_read_back(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv")
    page.get_by_label("New key").fill("app/greeting")
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Value").fill("hello <b>you</b>")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    assert agent.request("GET", "/v1/kv/app/greeting?raw")[1] == b"hello <b>you</b>"
    agent.json("PUT", "/v1/kv/app/greeting", b"changed elsewhere")
    expect(page.get_by_label("Value")).to_have_value("changed elsewhere", timeout=60_000)


def test_a_slow_read_does_not_discard_typed_input(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv", alone=True)
    read, held = "**/v1/internal/ui/follow?*app%2Fslow*", []
    page.route(read, lambda route: held.append(route))
    page.get_by_label("New key").fill("app/slow")
    page.get_by_role("button", name="New key").click()
    while not held:
        page.wait_for_timeout(20)
    assert page.get_by_label("Value").is_disabled() and page.get_by_role("button", name="Save").is_disabled()
    for route in held:
        route.continue_()
    page.unroute(read)
    page.get_by_label("Value").fill("first")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    assert agent.request("GET", "/v1/kv/app/slow?raw")[1] == b"first"


def test_a_key_can_be_saved_again_and_again(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv/app/again")
    for number in range(5):
        page.get_by_label("Value").fill(f"text {number}")
        with page.expect_response(lambda response: "cas=" in response.url) as answered:
            page.get_by_role("button", name="Save").click()
        assert answered.value.text().strip() == "true"
        page.get_by_text("Saved.").wait_for()
    assert agent.request("GET", "/v1/kv/app/again?raw")[1] == b"text 4"


def test_an_external_change_does_not_overwrite_an_edit(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    agent.json("PUT", "/v1/kv/app/shared", b"old")
    page = opened(agent, "kv/app/shared")
    expect(page.get_by_label("Value")).to_have_value("old", timeout=60_000)
    page.get_by_label("Value").fill("mine")
    agent.json("PUT", "/v1/kv/app/shared", b"theirs")
    page.get_by_text("Someone else has changed this key while you were editing").wait_for()
    assert page.get_by_label("Value").input_value() == "mine"
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Not saved: someone else has changed this key").wait_for()
    assert agent.request("GET", "/v1/kv/app/shared?raw")[1] == b"theirs"


def test_going_back_asks_before_it_drops_what_was_typed(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "dc1/kv/")
    page.get_by_label("New key").fill("draft")
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Value").fill("unsaved")
    answers = [False, True]
    page.on("dialog", lambda dialog: dialog.accept() if answers.pop(0) else dialog.dismiss())
    page.evaluate("history.back()")
    expect(page).to_have_url(re.compile("/draft/edit$"))
    page.wait_for_function("history.state.at === 1")
    assert page.get_by_label("Value").input_value() == "unsaved"
    page.evaluate("history.back()")
    page.get_by_role("heading", name="Key/Value").wait_for()
    assert answers == []


def test_a_late_save_does_not_mark_the_next_page_as_saved(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "kv/app/late")
    held, asked = [], []
    page.route("**/v1/kv/app/late?cas=*", lambda route: held.append(route))
    page.on("dialog", lambda dialog: (asked.append(dialog.message), dialog.accept()))
    page.get_by_label("Value").fill("first")
    page.get_by_role("button", name="Save").click()
    page.evaluate(GO, "dc1/kv/app/next")
    page.get_by_role("heading", name="next").wait_for()
    page.get_by_label("Value").fill("draft")
    with page.expect_response("**/v1/kv/app/late?cas=*"):
        held[0].continue_()
    page.wait_for_timeout(100)
    page.evaluate(GO, "dc1/services")
    page.get_by_role("heading", name="Services").wait_for()
    assert len(asked) == 2, "what was typed on the second page is not saved either"


def test_an_intention_created_in_the_ui_takes_effect(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "intentions")
    page.get_by_label("Source").fill("api")
    page.get_by_label("Destination").fill("web")
    page.get_by_label("Action").select_option("deny")
    page.get_by_role("button", name="Save intention").click()
    page.get_by_text("api → web").wait_for()
    check = "/v1/connect/intentions/check?source=api&destination=web"
    assert agent.json("GET", check) == {"Allowed": False}
    page.get_by_role("button", name="Delete api to web").click()
    page.get_by_text("No intentions yet").wait_for()
    assert agent.json("GET", check) == {"Allowed": True}


def test_the_ui_fits_a_phone(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(agent, "", viewport={"width": 360, "height": 700}, color_scheme="light")
    expect(page.locator("#live")).to_have_text("live", timeout=60_000)
    paths = ("overview", "services", "nodes", "kv", "intentions", "config", "services/consul", "nodes/node1")
    for path in (*paths, "config/service-defaults/web", "services/consul/routing"):
        page.evaluate(GO, f"dc1/{path}")
        page.locator("h1").wait_for()
        page.evaluate(DRAWN)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, path
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        ground = page.evaluate("getComputedStyle(document.body).backgroundColor")
        assert (ground == "rgb(22, 24, 27)") is (scheme == "dark")


def test_a_services_page_links_to_its_dashboard(opened, agent: Agent) -> None:  # type: ignore[no-untyped-def]
    agent.json("PUT", "/v1/agent/service/register", {"Name": "a&b"})
    page = opened(agent, "services/a%26b")
    link = page.get_by_role("link", name="Dashboard")
    link.wait_for()
    assert link.get_attribute("href") == "http://127.0.0.1:1/d?service=a%26b&dc=dc1&ns="


def test_an_open_page_continues_after_an_agent_restart(opened, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    with dev_agent(tmp_path / "other") as agent:
        page = opened(agent, "dc1/services")
        page.get_by_role("link", name="consul").wait_for()
        agent.stop()
        expect(page.locator("#live")).to_have_text("disconnected", timeout=60_000)
        agent.start()
        agent.ready()
        agent.json("PUT", "/v1/agent/service/register", {"Name": "after"})
        page.get_by_role("link", name="after").wait_for()
        expect(page.locator("#live")).to_have_text("live", timeout=60_000)
