"""Making, choosing and deleting namespaces in a real browser."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.support.process import Agent, denying

ROOT = "10000000-0000-4000-8000-000000000001"


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[Agent]:
    with denying(tmp_path, {"tokens": {"initial_management": ROOT, "agent": ROOT}}) as agent:
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={ROOT}")[0] == 200)
        yield agent


def ask(agent: Agent, method: str, path: str, body: object = None) -> Any:
    """Make a request with the management token."""
    return agent.json(method, f"{path}{'&' if '?' in path else '?'}token={ROOT}", body)


def use_token(page: Any, secret: str) -> None:
    page.locator("#token").click()
    page.get_by_label("Token", exact=True).fill(secret)
    page.get_by_role("button", name="Use token").click()
    page.get_by_role("heading", name="Log in").wait_for(state="detached")


def switch(page: Any, name: str) -> None:
    page.locator("#namespace").click()
    page.get_by_role("combobox", name="Switch namespace").fill(name)
    page.get_by_role("option", name=name).click()
    expect(page.locator("#namespace strong")).to_have_text(name)


def test_a_namespace_is_made_used_and_deleted(opened: Any, guarded: Agent) -> None:
    rules = 'namespace "shop" { key_prefix "" { policy = "read" } }'
    obstacle = ask(guarded, "PUT", "/v1/acl/policy", {"Name": "too-early", "Rules": rules})
    ask(guarded, "PUT", "/v1/acl/policy", {"Name": "discover", "Rules": 'node_prefix "" { policy = "read" }'})
    ask(guarded, "PUT", "/v1/kv/motto", b"of default")
    page = opened(guarded, "dc1/namespaces")
    use_token(page, ROOT)
    page.get_by_text("Builtin Default Namespace").wait_for()
    expect(page.locator("#namespace")).to_be_hidden()

    # The servers' reasons are shown, and what was typed stays.
    page.get_by_role("link", name="New namespace").click()
    page.get_by_label("Name", exact=True).fill("shop")
    page.get_by_label("Add to Default policies").fill("discover")
    page.get_by_label("Sessions").fill("7")
    page.get_by_role("button", name="Create namespace").click()
    page.get_by_role("listitem").filter(has_text="too-early").wait_for()
    ask(guarded, "DELETE", f"/v1/acl/policy/{obstacle['ID']}")
    page.get_by_role("button", name="Create namespace").click()
    page.get_by_text("at most 7 sessions").wait_for()
    assert [link["Name"] for link in ask(guarded, "GET", "/v1/namespace/shop")["ACLs"]["PolicyDefaults"]] == [
        "discover"
    ]

    # Forms write to the chosen namespace, which the address keeps.
    page.get_by_role("link", name="Key/Value").click()
    page.get_by_role("link", name="motto").wait_for()
    switch(page, "shop")
    page.get_by_text("No keys here yet").wait_for()
    page.get_by_label("New key").fill("motto")
    page.get_by_role("button", name="New key").click()
    page.get_by_role("textbox", name="Value").fill("of shop")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    page.reload()
    expect(page).to_have_url(re.compile(r"/ui/~shop/dc1/kv/motto/edit$"))
    expect(page.get_by_role("textbox", name="Value")).to_have_value("of shop")
    assert guarded.request("GET", f"/v1/kv/motto?raw&token={ROOT}")[-1] == b"of default"

    page.get_by_role("link", name="Intentions").click()
    page.get_by_label("Source").fill("default/web")
    page.get_by_label("Destination").fill("db")
    page.get_by_role("button", name="Save intention").click()
    page.get_by_role("link", name="default/web → db").click()
    expect(page.get_by_role("button", name="Delete")).to_be_visible()
    switch(page, "default")
    page.get_by_role("link", name="web → shop/db").wait_for()

    # A token of a namespace starts in it.
    team = ask(guarded, "PUT", "/v1/acl/token?ns=shop", {"Policies": [{"Name": "namespace-management"}]})
    page.get_by_role("link", name="Key/Value").click()
    use_token(page, team["SecretID"])
    expect(page).to_have_url(re.compile(r"/ui/~shop/dc1/kv$"))
    page.goto(page.url.replace("~shop/", "") + "/motto/edit")
    expect(page.get_by_role("textbox", name="Value")).to_have_value("of shop")
    expect(page).to_have_url(re.compile(r"/ui/~shop/"))

    use_token(page, ROOT)
    page.get_by_role("link", name="Namespaces", exact=True).click()
    page.get_by_role("link", name="Edit shop").click()
    page.once("dialog", lambda dialog: dialog.accept("shop"))
    page.get_by_role("button", name="Delete").click()
    page.get_by_text("1 namespace", exact=True).wait_for()
    expect(page.locator("#namespace")).to_be_hidden()
