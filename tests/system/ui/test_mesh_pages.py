"""The pages about problems, services and their mesh, in a real browser against a real agent."""

import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from playwright.sync_api import Route, expect

from tests.support.process import Agent, dev_agent

EVIL = "<img src=x onerror=document.title='owned'>"


def register(agent: Agent, name: str, upstreams: list[str], **more: object) -> None:
    """A service with a sidecar that calls others."""
    ends = [{"DestinationName": one, "LocalBindPort": 9000 + number} for number, one in enumerate(upstreams)]
    sidecar = {"SidecarService": {"Proxy": {"Upstreams": ends}}}
    agent.json("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80, "Connect": sidecar, **more})


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """`shop` calls `api`, whose requests are split between two versions; `api` itself is broken."""
    with dev_agent(tmp_path_factory.mktemp("mesh")) as agent:
        register(agent, "shop", ["api"])
        check = {"CheckID": "alive", "Name": "api lives", "TTL": "1h", "Status": "passing"}
        register(agent, "api", [], Meta={"version": "v1"}, Check=check)
        agent.until(lambda: agent.json("GET", "/v1/health/checks/api"))
        agent.json("PUT", "/v1/agent/check/update/alive", {"Status": "critical", "Output": f"refused {EVIL} \u202etxt"})
        subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
        splits = [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]
        for entry in (
            {"Kind": "service-defaults", "Name": "api", "Protocol": "http"},
            {"Kind": "service-resolver", "Name": "api", "Subsets": subsets},
            {"Kind": "service-splitter", "Name": "api", "Splits": splits},
        ):
            agent.json("PUT", "/v1/config", entry)
        agent.until(lambda: agent.json("GET", "/v1/health/checks/api")[0]["Output"])
        yield agent


def test_the_overview_says_what_fails_and_why(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh)
    page.get_by_text("api lives: refused").wait_for()
    page.get_by_text(f"refused {EVIL} ⟨U+202E⟩txt").wait_for()
    page.get_by_text("leader", exact=True).wait_for()
    assert page.title() == "overview · lictor"
    mesh.json("PUT", "/v1/agent/service/register", {"Name": "newcomer"})
    page.get_by_text("Instance newcomer on").wait_for()


def test_a_name_that_the_palette_finds_is_opened_with_the_keyboard(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh)
    page.locator("h1").wait_for()
    page.keyboard.press("/")
    page.get_by_role("combobox", name="Go to").fill("sho")
    page.get_by_role("option", name="shop service").wait_for()
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="shop").wait_for()
    assert page.url.endswith("/ui/dc1/services/shop")


def test_services_are_searched_by_health(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services")
    page.get_by_role("link", name="consul").wait_for()
    page.get_by_label("Filter by health").select_option("critical")
    page.get_by_role("link", name="consul").wait_for(state="detached")
    page.get_by_role("link", name="api").wait_for()


def test_a_call_is_refused_and_allowed_on_its_edge(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services/api/topology")
    page.on("dialog", lambda dialog: dialog.accept())
    check = "/v1/connect/intentions/check?source=shop&destination=api"
    page.get_by_role("button", name="shop to api is allowed").click()
    page.get_by_role("button", name="shop to api is denied").wait_for()
    assert mesh.json("GET", check) == {"Allowed": False}
    page.get_by_text("lictor explain shop api").wait_for()
    expect(page.locator("path.edge.denied")).to_have_count(1, timeout=60_000)
    page.get_by_role("button", name="shop to api is denied").click()
    page.get_by_role("button", name="shop to api is allowed").wait_for()
    assert mesh.json("GET", check) == {"Allowed": True}


def test_a_page_says_why_a_call_fails(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services/api/topology")
    page.get_by_role("button", name="Test connection from shop to api").click()
    page.get_by_text("shop cannot call api").wait_for()
    page.get_by_text("lictor connect envoy").first.wait_for()  # Whether its check failed already or not.
    page.goto(f"http://127.0.0.1:{mesh.ports['http']}/ui/dc1/intentions?source=api&destination=nobody")
    page.get_by_role("button", name="Test connection", exact=True).click()
    page.get_by_text("api cannot call nobody").wait_for()
    _, *lines = mesh.cli("explain", "api", "nobody").stdout.splitlines()
    sentences = [line.strip(" ✗?!·") for line in lines if "nobody" in line or "Register" in line]
    assert len(sentences) > 1
    for sentence in sentences:
        page.get_by_text(sentence, exact=True).first.wait_for()


def test_an_intention_with_permissions_is_created_and_deleted(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/intentions/default:default:caller:default:default:api")
    page.get_by_text("This intention does not exist yet").wait_for()
    page.get_by_label("Calls").select_option("")
    page.get_by_label("Path value").fill("/admin")
    page.get_by_label("Action").select_option("deny")
    page.get_by_label("PUT").check()
    page.get_by_role("button", name="Add header").click()
    page.get_by_label("Header", exact=True).fill("x-canary")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    http = {"PathPrefix": "/admin", "Methods": ["PUT"], "Header": [{"Name": "x-canary", "Present": True}]}
    read = "/v1/connect/intentions/exact?source=caller&destination=api"
    assert mesh.json("GET", read)["Permissions"] == [{"Action": "deny", "HTTP": http}]
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("heading", name="Intentions").wait_for()
    assert mesh.request("GET", read)[0] == 404


def test_routing_shows_the_shares(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services/api/routing")
    for text in ("Splitter", "90%", "10%", "Service.Meta.version == v2"):
        page.get_by_text(text, exact=True).wait_for()
    expect(page.locator("path.edge")).to_have_count(2, timeout=60_000)
    routes = [{"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": {"Redirect": {"Path": "/new"}}}]
    mesh.json("PUT", "/v1/config", {"Kind": "service-router", "Name": "api", "Routes": routes})
    page.get_by_text("path /old… → redirect", exact=True).wait_for()
    expect(page.locator("path.edge")).to_have_count(3)  # A direct response has no edge.
    mesh.json("DELETE", "/v1/config/service-router/api")


def test_an_instance_shows_its_sidecar(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services/shop")
    page.get_by_role("link", name="shop", exact=True).click()
    page.get_by_role("definition").get_by_text("shop-sidecar-proxy", exact=True).wait_for()
    page.get_by_text("at 127.0.0.1:9000").wait_for()


def test_an_entry_is_edited_and_the_servers_refusal_shown(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/config")
    page.get_by_role("listitem").filter(has_text="service-splitter").get_by_role("link").click()
    entry = page.get_by_label("Entry", exact=True)
    expect(entry).to_have_value(re.compile('"Weight": 90'), timeout=60_000)
    written = entry.input_value()
    entry.fill(written.replace("90", "70"))
    page.get_by_role("button", name="Save").click()
    page.get_by_text("the sum of all split weights must be 100").wait_for()
    entry.fill(written.replace("90", "70").replace("10", "30"))
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    weights = [one["Weight"] for one in mesh.json("GET", "/v1/config/service-splitter/api")["Splits"]]
    assert weights == [70, 30]
    entry.fill(written)
    page.get_by_role("button", name="Save").click()
    mesh.until(lambda: mesh.json("GET", "/v1/config/service-splitter/api")["Splits"][0]["Weight"] == 90)


def test_a_node_that_is_gone_is_deregistered(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    mesh.json("PUT", "/v1/catalog/register", {"Node": "old.example", "Address": "10.0.0.9"})
    page = opened(mesh, "dc1/nodes/old.example")
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_role("button", name="Deregister").click()
    page.get_by_role("heading", name="Nodes").wait_for()
    assert "old.example" not in {row["Node"] for row in mesh.json("GET", "/v1/catalog/nodes")}


def test_a_canarys_share_is_moved_and_the_difference_shown_first(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/services/api/routing")
    page.get_by_role("button", name="Edit weights").click()
    page.get_by_label("Weight of api · v2").fill("25")
    page.get_by_text("api · v1: 90% → 75%").wait_for()
    read = "/v1/config/service-splitter/api"
    assert [one["Weight"] for one in mesh.json("GET", read)["Splits"]] == [90, 10]
    page.get_by_role("button", name="Save weights").click()
    page.get_by_text("25%", exact=True).wait_for()
    assert [one["Weight"] for one in mesh.json("GET", read)["Splits"]] == [75, 25]


def test_an_entry_is_shown_as_a_file_for_the_command_line(opened, mesh: Agent, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    meta = {"say": 'a "quoted" ${"word"}', "x-y/z": "tab\t"}
    routes = [{"Match": {"HTTP": {"PathPrefix": "/b"}}, "Destination": {"ServiceSubset": "v2", "NumRetries": 3}}]
    mesh.json("PUT", "/v1/config", {"Kind": "service-router", "Name": "api", "Routes": routes, "Meta": meta})
    page = opened(mesh, "dc1/config/service-router/api")
    entry = page.get_by_label("Entry", exact=True)
    expect(entry).to_have_value(re.compile('"NumRetries": 3'), timeout=60_000)
    page.get_by_text("HCL", exact=True).click()
    expect(entry).to_have_value(re.compile("NumRetries = 3"))
    file = tmp_path / "router.hcl"
    file.write_text(entry.input_value())
    read = "/v1/config/service-router/api"
    before = mesh.json("GET", read)
    mesh.json("DELETE", read)
    done = mesh.cli("config", "write", str(file))
    assert done.returncode == 0, done.stderr
    after = mesh.json("GET", read)
    assert (after["Routes"], after["Meta"]) == (before["Routes"], before["Meta"])
    # It can be edited in that form too. (The page may not have received the changed entry yet.)
    page.reload()
    expect(entry).to_have_value(re.compile("NumRetries = 3"), timeout=60_000)
    written = 'Kind = "service-router"\nname = "api"\nRoutes {\n  Match { HTTP { PathPrefix = "/c" } } # a comment\n'
    entry.fill(written)
    page.get_by_role("button", name="Save").click()
    page.get_by_text("This is not valid HCL: line 5").wait_for()
    page.get_by_text("JSON", exact=True).click()
    expect(page.get_by_role("radio", name="HCL")).to_be_checked(timeout=60_000)
    assert entry.input_value() == written
    entry.fill(f"{written}}}")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved.").wait_for()
    # Nothing can be typed that the switch of language would then overwrite.
    asked: list[Route] = []
    page.route("**/text-check?*", lambda route: asked.append(route))
    page.get_by_text("JSON", exact=True).click()
    expect(entry).not_to_be_editable(timeout=60_000)
    while not asked:
        page.wait_for_timeout(20)
    asked[0].continue_()
    expect(entry).to_have_value(re.compile('"PathPrefix": "/c"'), timeout=60_000)
    expect(entry).to_be_editable()
    assert mesh.json("GET", read)["Routes"][0]["Match"]["HTTP"]["PathPrefix"] == "/c"


def test_a_check_shows_its_status_history(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    mesh.json("PUT", "/v1/agent/check/register", {"Name": "moody", "TTL": "1h", "Status": "passing"})
    page = opened(mesh, "dc1/nodes/node1")
    page.get_by_text("moody").wait_for()
    mesh.json("PUT", "/v1/agent/check/fail/moody")
    # The check of a sidecar that follows this one names it in its output.
    row = page.get_by_role("listitem").filter(has=page.get_by_text("moody", exact=True))
    expect(row.get_by_label("Since you opened this page").get_by_role("img")).to_have_count(2, timeout=60_000)


def test_a_node_is_taken_out_of_service(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    page = opened(mesh, "dc1/nodes/node1")
    page.on("dialog", lambda dialog: dialog.accept("new disk"))
    page.get_by_role("button", name="Start maintenance").click()
    page.get_by_text("new disk").wait_for()
    page.get_by_role("button", name="End maintenance").click()
    page.get_by_role("button", name="Start maintenance").wait_for()
    assert "_node_maintenance" not in mesh.json("GET", "/v1/agent/checks")


def test_a_node_without_an_agent_is_taken_out_of_service(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    row = {"Node": "bare.example", "Address": "10.0.0.7", "Service": {"Service": "legacy", "Port": 1}}
    mesh.json("PUT", "/v1/catalog/register", row)
    page = opened(mesh, "dc1/services/legacy/instances/bare.example/legacy")
    page.on("dialog", lambda dialog: dialog.accept("new disk"))
    page.get_by_role("button", name="Start maintenance").click()
    page.get_by_text("new disk").wait_for()
    assert mesh.json("GET", "/v1/health/service/legacy?passing") == []
    page.get_by_role("button", name="End maintenance").click()
    page.get_by_role("button", name="Start maintenance").wait_for()
    assert mesh.json("GET", "/v1/health/service/legacy?passing")


def test_a_hostile_name_stays_text_everywhere(opened, mesh: Agent) -> None:  # type: ignore[no-untyped-def]
    service = {"Service": EVIL, "Tags": ["x" * 100_000], "Port": 1}
    mesh.json("PUT", "/v1/catalog/register", {"Node": "host.example", "Address": "10.0.0.8", "Service": service})
    mesh.json("PUT", f"/v1/connect/intentions/exact?source={quote(EVIL)}&destination=api", {"Action": "deny"})
    page = opened(mesh, "dc1/services")
    page.get_by_role("link", name=EVIL).click()
    page.get_by_role("heading", name=EVIL).wait_for()
    for path in ("overview", "nodes/host.example", "intentions", "services/api/intentions"):
        page.goto(f"http://127.0.0.1:{mesh.ports['http']}/ui/dc1/{path}")
        page.get_by_text(EVIL).first.wait_for()
        assert page.locator("main img").count() == 0 and "owned" not in page.title().split(" · ")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), path


def test_nodes_outside_the_default_pool_are_tagged(opened, mesh: Agent, tmp_path: Path) -> None:
    settings = {"node_name": "branch", "gossip": False, "retry_join": [f"127.0.0.1:{mesh.ports['server']}"]}
    branch = Agent(tmp_path, [f"-data-dir={tmp_path}/data"], settings)
    row = {"Node": "zoned", "Address": "10.0.0.8", "NodeMeta": {"consul-network-segment": "alpha"}}
    mesh.json("PUT", "/v1/catalog/register", row)
    branch.start()
    try:
        page = opened(mesh, "dc1/nodes")
        for node, tag in (("zoned", "segment alpha"), ("branch", "no gossip")):
            page.get_by_role("listitem").filter(has_text=node).get_by_text(tag).wait_for()
        page.get_by_role("link", name="branch").click()
        page.get_by_text("Agent without gossip").wait_for()
    finally:
        branch.stop()
        mesh.json("PUT", "/v1/catalog/deregister", {"Node": "zoned"})
