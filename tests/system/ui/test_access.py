"""Logging in, what a token may not do, and access control's own pages, in a real browser."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from tests.server.acl.login.provider import Provider
from tests.support.process import Agent
from tests.system.ui.conftest import DRAWN

ROOT = "10000000-0000-4000-8000-000000000001"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """An agent that shows nothing without a token."""
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path_factory.mktemp("guarded"), ["-dev"], {"acl": acl})
    agent.start()
    try:
        agent.until(lambda: ask(agent, "GET", "/v1/catalog/services") == {"consul": []})
        yield agent
    finally:
        agent.stop()


def ask(agent: Agent, method: str, path: str, body: object = None):  # type: ignore[no-untyped-def]
    """Make a request with the management token."""
    return agent.json(method, f"{path}{'&' if '?' in path else '?'}token={ROOT}", body)


def log_in(page, secret: str) -> None:  # type: ignore[no-untyped-def]
    """Use a token in the browser."""
    page.locator("#token").click()
    page.get_by_label("Token", exact=True).fill(secret)
    page.get_by_role("button", name="Use token").click()
    page.get_by_role("heading", name="Log in").wait_for(state="detached")


def test_a_token_shows_what_it_may_see(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(guarded)
    page.get_by_text("Access control is on").wait_for()
    page.get_by_text("ACLs may hide services. Log in to see them.").wait_for()
    page.get_by_text("ACLs may hide checks.").wait_for()
    assert not page.get_by_text("No services yet").count()
    page.evaluate(DRAWN)
    assert not page.get_by_text("passing").count(), "nothing can be seen"
    assert not page.get_by_text("This agent").count(), "what lictor check says needs a right"
    page.locator("#token").click()
    page.get_by_label("Token", exact=True).fill("10000000-0000-4000-8000-00000000000f")
    page.keyboard.press("Enter")
    page.get_by_text("This token does not exist").wait_for()
    page.get_by_label("Token", exact=True).fill(ROOT)
    page.keyboard.press("Enter")
    page.get_by_role("link", name="consul").first.wait_for()
    page.get_by_text("All checks are passing").wait_for()
    assert page.get_by_text("Access control is on").is_hidden()
    page.get_by_role("link", name="Intentions").click()
    page.get_by_text("all calls are denied").wait_for()
    page.locator("#token").click()
    page.get_by_role("button", name="Log out").click()
    page.get_by_text("Access control is on").wait_for()


def test_the_address_from_lictor_ui_logs_in_once(opened, guarded):
    address = guarded.cli("ui", f"-token={ROOT}").stdout.strip()
    assert ROOT not in address
    page = opened(guarded, address.partition("/ui/")[2])
    page.get_by_role("link", name="consul").first.wait_for()  # The recent changes may link to it, too.
    assert "#" not in page.url
    page.goto(address)
    page.get_by_text("has been used").wait_for()


def test_a_user_logs_in_at_a_provider(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    provider = Provider()
    try:
        address = f"http://127.0.0.1:{guarded.ports['http']}/ui/"
        config = provider.config(f"{address}oidc/callback")
        method = {"Name": "corp", "DisplayName": "Corp", "Type": "oidc", "MaxTokenTTL": "2m", "Config": config}
        ask(guarded, "PUT", "/v1/acl/auth-method", method)
        role = {"Name": "payments", "Policies": [{"Name": "global-management"}]}
        ask(guarded, "PUT", "/v1/acl/role", role)
        rule = {"AuthMethod": "corp", "BindType": "role", "BindName": "${value.team}", "Selector": "value.name==alice"}
        ask(guarded, "PUT", "/v1/acl/binding-rule", rule)
        page = opened(guarded, "dc1/services")
        page.locator("#token").click()
        page.get_by_role("button", name="Log in with Corp").click()
        page.get_by_role("link", name="consul").wait_for()
        assert page.url == f"{address}dc1/services"
        page.get_by_text("Your token expires at").wait_for()
        page.locator("#token").click()
        page.get_by_text("Logged in as token created via OIDC login").wait_for()
        page.context.route(f"{provider.end_session}*", lambda route: route.fulfill(body="Logged out"))
        with page.context.expect_page() as tab:
            page.get_by_role("button", name="Log out").click()
        tab.value.wait_for_url(f"{provider.end_session}?id_token_hint=*")
        tab.value.close()
        page.get_by_text("Access control is on").wait_for()
        assert page.evaluate("localStorage.getItem('lictor-logout')") is None
        assert not [one for one in ask(guarded, "GET", "/v1/acl/tokens") if one.get("AuthMethod")]
        # A third-party page cannot inject its own login into this browser.
        page.goto(f"{address}oidc/callback?state=x&code=y")
        page.get_by_text("This browser has not started a login").wait_for()
    finally:
        provider.shutdown()
        provider.server_close()


def test_unsaved_input_survives_the_loss_of_the_token(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    token = ask(guarded, "PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    page = opened(guarded, "dc1/kv/notes")
    log_in(page, token["SecretID"])
    page.get_by_label("Value").fill("a long text")
    ask(guarded, "DELETE", f"/v1/acl/token/{token['AccessorID']}")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Your token has expired or was deleted").wait_for()
    assert page.get_by_label("Value").input_value() == "a long text"
    page.get_by_role("button", name="Log in again").click()
    page.get_by_label("Token", exact=True).fill(ROOT)
    page.keyboard.press("Enter")
    page.get_by_text("Your token has expired or was deleted").wait_for(state="hidden")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    assert guarded.request("GET", f"/v1/kv/notes?raw&token={ROOT}") == (200, b"a long text")


def test_policy_errors_are_shown_at_their_line(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(guarded)
    log_in(page, ROOT)
    page.get_by_role("link", name="Access").click()
    page.get_by_role("link", name="Policies").click()
    page.get_by_role("link", name="New policy").click()
    rules = page.get_by_label("Rules")
    rules.fill('key "a" {\n  policy = "read"\n}\nnode "b" { policy = "raed" }')
    page.get_by_text('Line 4: node "b": a policy is "read"').wait_for()
    expect(page.locator(".lines-of-code .wrong")).to_have_text("4\n")
    rules.fill('keys "a" { policy = "read" }')
    page.get_by_text("Unknown rules, which have no effect: keys").wait_for()
    rules.fill('key_prefix "a/" { policy = "write" }')
    page.get_by_text("and everything with this prefix").wait_for()
    page.get_by_label("Name").fill("mine")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("heading", name="mine").wait_for()
    assert ask(guarded, "GET", "/v1/acl/policy/name/mine")["Rules"] == 'key_prefix "a/" { policy = "write" }'


def test_a_token_is_made_for_a_service(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(guarded)
    log_in(page, ROOT)
    page.goto(f"http://127.0.0.1:{guarded.ports['http']}/ui/dc1/acls/tokens/create")
    page.get_by_label("Description").fill("for web")
    page.get_by_label("Add to Service identities").fill("web@dc1")
    page.keyboard.press("Enter")
    page.get_by_label("Add to Policies").fill("global-management")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("heading", name="for web").wait_for()
    made = ask(guarded, "GET", f"/v1/acl/token/{page.url.rpartition('/')[2]}")
    assert made["ServiceIdentities"] == [{"ServiceName": "web", "Datacenters": ["dc1"]}]
    assert [one["Name"] for one in made["Policies"]] == ["global-management"]
    page.get_by_role("button", name="Show").click()
    page.get_by_text(made["SecretID"]).wait_for()


def test_what_a_token_may_not_do_is_shown_with_the_missing_rule(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    rules = 'acl = "read"\npeering = "read"\nnode_prefix "" { policy = "read" }\nservice "mine" { policy = "write" }'
    ask(guarded, "PUT", "/v1/acl/policy", {"Name": "reader", "Rules": rules})
    token = ask(guarded, "PUT", "/v1/acl/token", {"Policies": [{"Name": "reader"}]})
    page = opened(guarded, "dc1/peers")
    log_in(page, token["SecretID"])
    expect(page.get_by_role("button", name="Generate token")).to_be_disabled()
    page.get_by_text('peering = "write"').wait_for()
    page.goto(f"http://127.0.0.1:{guarded.ports['http']}/ui/dc1/queries")
    page.get_by_role("link", name="New query").wait_for()
    page.goto(f"http://127.0.0.1:{guarded.ports['http']}/ui/dc1/snapshots")
    expect(page.get_by_role("button", name="Save snapshot")).to_be_disabled()
    # A permission for a single service applies on that service's page.
    row = {"Node": "bare.example", "Address": "10.0.0.7", "Service": {"Service": "mine", "ID": "mine-1", "Port": 1}}
    ask(guarded, "PUT", "/v1/catalog/register", row)
    page.goto(f"http://127.0.0.1:{guarded.ports['http']}/ui/dc1/services/mine/instances/bare.example/mine-1")
    page.on("dialog", lambda dialog: dialog.accept("new disk"))
    page.get_by_role("button", name="Start maintenance").click()
    page.get_by_text("new disk").wait_for()


def test_a_templated_policy_survives_an_edit(opened, guarded: Agent) -> None:  # type: ignore[no-untyped-def]
    templated = [{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}, "Datacenters": ["dc1"]}]
    token = ask(guarded, "PUT", "/v1/acl/token", {"Description": "of web", "TemplatedPolicies": templated})
    page = opened(guarded, f"dc1/acls/tokens/{token['AccessorID']}")
    log_in(page, ROOT)
    page.get_by_text("builtin/service:web@dc1").wait_for()
    page.get_by_label("Description").fill("changed")
    page.get_by_role("button", name="Save").click()

    def saved() -> bool:
        now = ask(guarded, "GET", f"/v1/acl/token/{token['AccessorID']}")
        return bool(now["Description"] == "changed" and now["TemplatedPolicies"] == token["TemplatedPolicies"])

    guarded.until(saved)
