"""Which connections outlive a change, by Envoy's rule: those whose chain and whose listener's settings stay equal."""

import base64
import itertools
import zlib

import pytest
from msgspec.structs import replace

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy import close_delay
from mesh.envoy.delta.messages import Request
from mesh.envoy.delta.stream import DeltaStream
from mesh.envoy.resource import CLUSTER, FILTER, LISTENER, ROUTES, SECRET
from mesh.envoy.retention import admissions, state
from mesh.envoy.retention.admissions import Admission, admits_all, describe_admissions
from mesh.envoy.retention.excess import list_excessive
from mesh.envoy.retention.guards import encode_empty_table
from mesh.envoy.retention.history import LONG_DRAIN, MIN_CHAINS, UNUSED_AFTER, ChainHistory
from mesh.envoy.retention.table_marks import find_marked
from mesh.envoy.shared_envoy import rename_resources
from mesh.envoy.translate import translate_snapshot
from mesh.signatures import Signer
from mesh.snapshot.draft import PodServices
from mesh.snapshot.parts import FilterChain, HttpProxy, Listener, ServerTls
from model.scoped_ids import ScopedID
from tests.mesh.envoy.issuer import issuer
from tests.mesh.snapshot.world import World

UPSTREAM = {"DestinationName": "db", "LocalBindPort": 9000}


class Envoy(World):
    """The proxy of `web`, and what it has received."""

    version, is_shared, now, problem, pod = "", False, 0.0, None, None
    requests_routes = True
    rejected_text = None
    """It rejects each response with a resource that contains these bytes."""

    def __init__(self):
        super().__init__()
        self.default_allow, self.listeners, self.responses = False, {}, []
        self.signer = Signer(b"key")
        self.reconnect()

    def reconnect(self, versions=None, routes=None):
        versions = versions or {name: item.version for name, item in self.listeners.items()}
        self.delta = DeltaStream("a")
        self.history = ChainHistory(self.delta, self.signer)
        self.history.receive(Request(LISTENER, known=versions))
        self.history.receive(Request(ROUTES, tuple(routes or ()), known=routes or {}))

    async def prepare(self, **entry):
        if entry:
            await self.write(**entry)
        resources = translate_snapshot(
            await self.compose(self.proxy, self.pod), envoy_version=self.version, counts_traffic=True
        )
        resources = rename_resources("web", resources).renamed if self.is_shared else resources
        self.target = None
        while self.target is None:
            self.target = self.history.extend(resources, lambda _: False, self.now, must_pause=lambda: True)
        self.delta.set_target(self.target)

    async def update(self, unanswered=(), **entry):
        await self.prepare(**entry)
        self.responses = []
        while responses := (unanswered or self.delta.responses()):
            unanswered = ()
            self.responses += responses
            for response in responses:
                is_invalid = self.rejected_text and any(self.rejected_text in x.encoded for x in response.resources)
                problem = "invalid" if is_invalid else self.problem
                self.history.receive(Request(response.kind, nonce=response.nonce, problem=problem))
                if response.kind == LISTENER and problem is None:
                    self.listeners |= {item.name: item for item in response.resources}
                    self.listeners = {key: item for key, item in self.listeners.items() if key not in response.removed}
                    if self.requests_routes:
                        missing = itertools.filterfalse(self.delta.has_route_table, self.target[ROUTES])
                        self.delta.receive(Request(ROUTES, tuple(missing)))

    async def allow(self, *names):
        await self.update(
            Kind="service-intentions", Name="web", Sources=[{"Name": x, "Action": "allow"} for x in names]
        )

    def chains(self, prefix=""):
        """A connection at each chain of some listeners."""
        result = set()
        for message in (state.parse_listener(x.encoded) for x in self.listeners.values() if x.name.startswith(prefix)):
            chains = [(chain.name, chain.SerializeToString(deterministic=True)) for chain in message.filter_chains]
            for field in ("filter_chains", "default_filter_chain", "filter_chain_matcher"):
                message.ClearField(field)
            result |= {(*chain, message.SerializeToString()) for chain in chains}
        return result


async def start(protocol="tcp", proxy=None, **attributes):
    envoy = Envoy()
    vars(envoy).update(attributes)
    await envoy.write(Kind="service-defaults", Name="web", Protocol=protocol)
    await envoy.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    envoy.proxy = await envoy.sidecar("web", Upstreams=[UPSTREAM], **proxy or {})
    await envoy.allow("shop")
    return envoy


def lua(script):
    arguments = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": script}
    return {
        "Kind": "proxy-defaults",
        "Name": "global",
        "EnvoyExtensions": [{"Name": "builtin/lua", "Arguments": arguments}],
    }


LOGS = {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": {"Enabled": True}}


def test_a_revocation_also_ends_a_chain_that_an_earlier_release_has_described():
    earlier = Admission(("public",))
    assert admits_all(earlier, replace(earlier, revocations=(("", 0), ("east", 0))))
    assert not admits_all(earlier, replace(earlier, revocations=(("", 0), ("east", 1))))
    assert admits_all(replace(earlier, revocations=(("", 1),)), replace(earlier, revocations=(("", 1), ("new", 1))))


@pytest.mark.parametrize("protocol", ["tcp", "http"])
@pytest.mark.parametrize("reconnects", [False, True])
async def test_a_revoked_root_ends_the_connections_of_the_mesh_and_no_others(protocol, reconnects):
    envoy = await start(protocol, {"Mode": "transparent"})
    await envoy.update(Kind="service-defaults", Name="db", Protocol=protocol)
    await envoy.update(**LOGS)  # It retires chains.
    in_mesh, before = envoy.chains("public_listener") | envoy.chains("db"), envoy.chains()
    clusters = envoy.target[CLUSTER]
    envoy.revocations += 1
    if reconnects:
        envoy.reconnect()
    await envoy.update()
    assert len(in_mesh) >= 4 and in_mesh.isdisjoint(envoy.chains())
    assert before & envoy.chains("outbound_listener"), "the way out of the mesh"
    changed = [name for name, item in envoy.target[CLUSTER].items() if item != clusters[name]]
    assert changed == [name for name in clusters if ".internal." in name] != []


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_harmless_changes_close_nothing_even_across_reconnects(protocol, is_shared):
    envoy = await start(protocol, {"Mode": "transparent"}, is_shared=is_shared)
    for entry in (
        {"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "batch", "Action": "allow"}]},
        LOGS,
        {"Kind": "service-resolver", "Name": "db", "Failover": {"*": {"Service": "spare"}}},
        lua("-- adds a header"),
        {"Kind": "proxy-defaults", "Name": "global", "MutualTLSMode": "permissive"},
    ):
        before = envoy.chains()
        envoy.reconnect()
        await envoy.update(**entry)
        assert before <= envoy.chains(), entry


@pytest.mark.parametrize("version", ["", "1.30.0"])
@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_taking_a_right_away_closes_inbound_connections_each_time(protocol, reconnects, version):
    envoy = await start(protocol, version=version)
    outbound = envoy.chains("db")
    for _ in range(2):
        await envoy.allow("batch")
        before = envoy.chains("public")
        if reconnects:
            envoy.reconnect()
        await envoy.allow("shop")
        assert before.isdisjoint(envoy.chains()) and outbound == envoy.chains("db")


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize("requests_routes", [False, True])
async def test_a_chain_whose_routes_never_arrived_is_not_retired(requests_routes, reconnects, is_shared):
    envoy = await start(is_shared=is_shared, requests_routes=requests_routes)
    before = envoy.chains()
    if reconnects:
        envoy.reconnect()
    await envoy.update(Kind="service-defaults", Name="db", Protocol="http")
    (chain,) = envoy.chains() - before
    await envoy.update(Kind="service-defaults", Name="db", Protocol="tcp")
    assert (chain in envoy.chains()) == requests_routes
    envoy.reconnect()
    await envoy.update()
    assert (chain in envoy.chains()) == requests_routes


async def test_a_tcp_connection_from_before_a_grant_outlives_its_withdrawal():
    envoy = await start()
    before = envoy.chains()
    await envoy.allow("shop", "batch")
    meanwhile = envoy.chains() - before
    await envoy.allow("shop", "audit")
    assert before < envoy.chains() and meanwhile.isdisjoint(envoy.chains())


@pytest.mark.parametrize("script", ["request:respond()", 'require("rules").check(request)'])
async def test_a_script_that_can_refuse_closes_connections(script):
    envoy = await start("http")
    before = envoy.chains("public")
    await envoy.update(**lua(script))
    assert before.isdisjoint(envoy.chains())


@pytest.mark.parametrize("is_shared", [False, True])
async def test_routes_disable_a_guard_only_while_no_current_chain_has_it(is_shared):
    envoy, guard = await start("http", is_shared=is_shared), lua("request:respond()")

    async def is_disabled_after(entry):
        envoy.reconnect()
        envoy.delta.receive(Request(ROUTES, tuple(envoy.target[ROUTES])))
        await envoy.update(**entry)
        return any(b"envoy.filters.http.lua" in table.encoded for table in envoy.target[ROUTES].values())

    entries = guard, guard | LOGS, LOGS, {}, lua("-- harmless"), LOGS, guard | LOGS
    assert [await is_disabled_after(entry) for entry in entries] == [False, False, True, True, False, True, False]
    assert [response.kind for response in envoy.responses] == [ROUTES, LISTENER]


async def test_chains_retire_and_get_epochs_without_parsing_their_listener(monkeypatch):
    envoy = await start("http")
    with monkeypatch.context() as patch:
        patch.setattr(state, "parse_listener", None)
        await envoy.allow("batch")
        await envoy.update(**LOGS)
    (public,) = (state.parse_listener(x.encoded) for x in envoy.listeners.values() if x.name.startswith("public"))
    assert [chain.metadata.filter_metadata["lictor"]["epoch"] for chain in public.filter_chains] == [1, 1]
    assert public.address.socket_address.port_value == 21000 and public.HasField("filter_chain_matcher")


async def test_closing_the_way_out_closes_connections_that_passed_through():
    envoy = await start(proxy={"Mode": "transparent"})
    before = {chain for chain in envoy.chains("outbound") if b"original-destination" in chain[1]}
    await envoy.update(**LOGS)
    await envoy.update(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    assert before and before.isdisjoint(envoy.chains())


async def test_streams_are_closed_only_after_the_routes_deny_them():
    envoy = await start("http")
    envoy.delta.receive(Request(ROUTES, tuple(envoy.target[ROUTES])))
    await envoy.update()
    await envoy.allow("batch")
    assert [response.kind for response in envoy.responses] == [ROUTES, LISTENER]


@pytest.mark.parametrize("request_", [Request(ROUTES), Request(SECRET, nonce="a1")])
async def test_after_a_reconnect_that_waits_until_envoy_has_named_its_routes(request_):
    envoy, delta = await start("http"), DeltaStream("a")
    delta.receive(Request(LISTENER, known={name: item.version for name, item in envoy.listeners.items()}))
    await envoy.allow("batch")
    delta.set_target(envoy.target)
    assert not delta.responses()
    delta.receive(request_)
    assert [response.kind for response in delta.responses()] == [LISTENER]


@pytest.mark.parametrize("is_shared", [False, True])
async def test_requests_leave_a_chain_only_while_it_is_retired(is_shared):
    envoy = await start("http", is_shared=is_shared)
    ((_, first, _),) = envoy.chains("public")
    await envoy.update(**LOGS)
    (name,) = (name for name in envoy.target[FILTER] if "handover" in name)
    assert bytes([len(name)]) + name.encode() in first
    envoy.delta.receive(Request(FILTER, (name,)))
    await envoy.update()
    await envoy.update(Kind="proxy-defaults", Name="global")
    assert [response.removed for response in envoy.responses if response.kind == FILTER] == [(name,)]


@pytest.mark.parametrize("match", [None, [{"Ports": [5000]}]])
async def test_a_plugin_for_a_pods_other_ports_ends_the_connections_that_would_pass_it(match):
    envoy = await start(proxy={"Config": {"pod_address": {}}})
    envoy.proxy = replace(envoy.proxy, address="10.1.0.5")
    envoy.pod = PodServices(ScopedID(envoy.proxy.id, ""), envoy.proxy)
    await envoy.update()
    (before,) = (chain for chain in envoy.chains("public") if b"other-ports" in chain[1])
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ReadsOtherPorts": True, "Match": match}}
    await envoy.update(Kind="workload-policy", Name="pod", EnvoyExtensions=[plugin])
    assert before not in envoy.chains("public")


async def test_a_new_service_ends_no_connection_that_passes_the_pods_plugin_already():
    envoy = await start(proxy={"Config": {"pod_address": {}}})
    envoy.proxy = replace(envoy.proxy, address="10.1.0.5")
    envoy.pod = PodServices(ScopedID(envoy.proxy.id, ""), envoy.proxy)
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ReadsOtherPorts": True}}
    await envoy.update(Kind="workload-policy", Name="pod", EnvoyExtensions=[plugin])
    (before,) = (chain for chain in envoy.chains("public") if b"any-port" in chain[1])
    admin = await envoy.sidecar("admin", LocalServicePort=5000, Config={"pod_address": {}})
    envoy.pod = envoy.pod._replace(further=(replace(admin, address="10.1.0.5"),))
    await envoy.update()
    assert before in envoy.chains("public") and any(b"5000" in chain[1] for chain in envoy.chains("public"))


async def test_an_upgrade_that_adds_the_close_delay_ends_no_connection(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(close_delay, "is_supported", lambda _: False)
        envoy = await start("", {"LocalServicePort": 8080, "Config": {"pod_address": {"undeclared_ports": [8080]}}})
        envoy.pod = PodServices(ScopedID(envoy.proxy.id, ""), envoy.proxy)
        await envoy.update()
    older = envoy.chains("public")
    await envoy.update()
    assert older < envoy.chains("public")
    assert all(close_delay.FILTER.encode() in chain[1] for chain in envoy.chains("public") - older)


async def start_pod(protocol):
    """Return the Envoy of a Pod that takes plain calls, too, and a function that gives it the service `admin`."""

    async def add_service(**fields):
        admin = await envoy.sidecar("admin", LocalServicePort=5000, Config={"pod_address": {}}, **fields)
        admin = replace(admin, address="10.1.0.5", proxy=replace(admin.proxy, config={**admin.proxy.config, **config}))
        envoy.pod = envoy.pod._replace(further=(admin,))
        await envoy.update()

    envoy, config = await start(proxy={"Mode": "transparent", "Config": {"pod_address": {}}}), {"protocol": protocol}
    envoy.proxy = replace(envoy.proxy, address="10.1.0.5")
    envoy.pod = PodServices(ScopedID(envoy.proxy.id, ""), envoy.proxy)
    await envoy.update(Kind="workload-policy", Name="tls", MutualTLS={"Mode": "permissive"})
    return envoy, add_service


def list_general_chains(envoy):
    return {chain for chain in envoy.chains("public") if b"other-ports" in chain[1]}


SERVICE_PLUGIN = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ServicePorts": ["*"]}}
SCRIPT = {
    "Name": "builtin/lua",
    "Arguments": {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "r:respond({})"},
}


@pytest.mark.parametrize("extension", [SERVICE_PLUGIN, SCRIPT])
@pytest.mark.parametrize("comes_later", [False, True])
async def test_a_services_plugin_ends_the_connections_that_are_older_than_the_service(extension, comes_later):
    envoy, add_service = await start_pod("http")
    older = list_general_chains(envoy)
    assert len(older) == 2, "with TLS and without"
    if comes_later:
        await add_service()
        assert older < list_general_chains(envoy)
    newer = list_general_chains(envoy) - older
    await add_service(EnvoyExtensions=[extension])
    assert older.isdisjoint(envoy.chains()) and newer <= envoy.chains()


async def test_a_services_plugin_also_ends_the_connections_from_before_an_upgrade(monkeypatch):
    with monkeypatch.context() as patch:  # 0.8 does not record the excepted ports.
        patch.setattr(admissions, "_add_excepted_ports", lambda admission, *_: admission)
        envoy, add_service = await start_pod("http")
    older = list_general_chains(envoy)
    await envoy.update(Kind="service-defaults", Name="web", Protocol="http")
    assert older and older <= envoy.chains()
    await add_service(EnvoyExtensions=[SERVICE_PLUGIN])
    assert older.isdisjoint(envoy.chains())


@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_a_tcp_connection_outlives_its_pods_service_while_the_pods_address_allows_it(protocol):
    envoy, add_service = await start_pod(protocol)
    envoy.default_allow = True
    await envoy.update(Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "allow"}])
    await add_service()
    own = {chain for chain in envoy.chains("public") if b"admin.default." in chain[1]}
    envoy.pod = envoy.pod._replace(further=())
    await envoy.update()
    assert len(own) == 1 and (own <= envoy.chains()) == (protocol == "tcp")
    await envoy.update(
        Kind="workload-policy", Name="deny", Authorization={"Action": "deny", "Ports": ["5000"], "Rules": [{}]}
    )
    assert own.isdisjoint(envoy.chains())


async def test_a_connection_to_a_pod_outlives_its_service_only_through_handovers():
    async def register(name, *handover):
        proxy = {"DestinationServiceName": name, "Config": {"pod_address": {"handover": list(handover)}}}
        meta = {"synthetic-node": "true", "k8s-main-service": "true"}
        await envoy.register("pods", "10.1.0.5", ID=name, Service=f"{name}-proxy", **common, Proxy=proxy, Meta=meta)

    envoy = await start(proxy={"Mode": "transparent", "Config": {"pod_address": {}}})
    envoy.default_allow, common = True, {"Kind": "connect-proxy", "Port": 20000, "Address": "10.1.0.5"}
    await register("first")
    await envoy.update()
    (before,) = (chain for chain in envoy.chains("outbound_listener:127") if b"pods~first" in chain[1])
    for earlier, later in (("first", "second"), ("second", "third")):
        await register(earlier, later, earlier)
        await register(later, later, earlier)
        await envoy.update()
        await envoy.server.call("Catalog.Deregister", node="pods", service_id=earlier)
        await register(later)
        await envoy.update()
        assert before in envoy.chains()
    await register("unrelated")
    await envoy.server.call("Catalog.Deregister", node="pods", service_id="third")
    await envoy.update()
    assert before not in envoy.chains()


@pytest.mark.parametrize("has_plugin", [False, True])
async def test_a_chain_is_retired_only_if_envoy_has_its_plugin(has_plugin):
    """Otherwise each later listener would wait for that plugin."""
    envoy = await start("http")
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "first", "Match": [{"Listener": "inbound"}]}}
    await envoy.update(Kind="proxy-defaults", Name="global", EnvoyExtensions=[plugin])
    (name,) = (name for name in envoy.target[FILTER] if "plugin" in name)
    if has_plugin:
        envoy.delta.receive(Request(FILTER, (name,)))
        await envoy.update()
    await envoy.update(Kind="proxy-defaults", Name="global")
    assert any(name.encode() in chain for _, chain, _ in envoy.chains("public")) == has_plugin


@pytest.mark.parametrize("change", ["port", "protocol"])
@pytest.mark.parametrize("revokes", [False, True])
async def test_after_a_new_port_or_protocol_connections_stay_for_long_while_allowed(change, revokes):
    envoy = await start()
    before = envoy.chains("public")
    await envoy.update(**LOGS)
    envoy.now += 2 * LONG_DRAIN
    envoy.proxy = replace(envoy.proxy, port=21001) if change == "port" else envoy.proxy
    await envoy.update(Kind="service-defaults", Name="web", Protocol="http" if change == "protocol" else "tcp")
    envoy.now += LONG_DRAIN - 1
    await envoy.update()
    assert before < envoy.chains() and not envoy.history.has_expired(envoy.now)
    envoy.now += 0 if revokes else 1
    await envoy.allow("batch" if revokes else "shop")
    assert before.isdisjoint(envoy.chains()) and len(envoy.listeners) == 2


@pytest.mark.parametrize(("report", "stays"), [("open", True), ("overflown", True), ("empty", True), ("idle", False)])
async def test_a_retired_chain_is_removed_when_reports_show_that_it_is_unused(report, stays):
    envoy = await start()
    (chain,) = envoy.chains("public")
    await envoy.allow("shop", "batch")
    while envoy.now <= UNUSED_AFTER:
        envoy.now += 5
        open_chains = {"open": {chain[0]}, "overflown": None}.get(report, set())
        envoy.history.record_open(open_chains, report != "empty", True, envoy.now)
    await envoy.update()
    assert (chain in envoy.chains()) == stays


async def test_a_burst_of_changes_leaves_few_chains_and_keeps_the_long_lived_one():
    envoy = await start()
    await envoy.allow("shop", "batch")
    before, envoy.now = envoy.chains(), 1000.0
    for count in range(1, MIN_CHAINS + 5):
        envoy.now += 0.1
        await envoy.allow("shop", "batch", *map("job-{}".format, range(count)))
    assert before < envoy.chains() and len(envoy.chains("public")) == 1 + MIN_CHAINS


async def test_a_chain_that_envoy_has_rejected_is_not_kept():
    envoy = await start()
    before, envoy.problem = envoy.chains(), f"Error adding/updating listener(s) {', '.join(envoy.listeners)}"
    await envoy.update(**LOGS)
    envoy.problem = None
    await envoy.update(Kind="proxy-defaults", Name="global")
    assert envoy.chains() == before


async def test_a_listener_is_not_taken_for_accepted_because_a_rejection_names_only_another():
    envoy = await start()
    before, (first, second) = envoy.chains(), envoy.listeners
    envoy.problem = first
    await envoy.update(**LOGS)
    envoy.problem = second
    await envoy.update(Kind="proxy-defaults", Name="global")
    envoy.problem = None
    await envoy.update()
    assert envoy.chains() == before


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_a_rejected_listener_keeps_its_connections_until_a_right_is_taken_away(protocol, reconnects, is_shared):
    envoy = await start(protocol, is_shared=is_shared, rejected_text=b"StdoutAccessLog")
    inbound, outbound = envoy.chains("public"), envoy.chains("db")
    await envoy.update(**LOGS)
    if reconnects:
        envoy.reconnect()
    await envoy.allow("shop", "batch")
    assert envoy.delta.problems and envoy.chains() == inbound | outbound

    for name in ("batch", "audit"):
        if reconnects:
            envoy.reconnect()
        await envoy.allow(name)
        assert envoy.delta.problems and envoy.chains("db") == outbound
        assert inbound.isdisjoint(envoy.chains()) and bool(envoy.chains("public")) == (protocol == "http")
        inbound = envoy.chains("public")

    await envoy.update(Kind="proxy-defaults", Name="global")
    await envoy.update()
    assert envoy.chains("public")


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("reconnects", [False, True])
async def test_withdrawing_a_grant_that_envoy_has_rejected_closes_nothing(reconnects, is_shared):
    envoy = await start(is_shared=is_shared, rejected_text=b"StdoutAccessLog")
    await envoy.allow("shop", "audit")
    before = envoy.chains()
    await envoy.update(**LOGS)
    await envoy.allow("shop", "audit", "batch")
    if reconnects:
        envoy.reconnect()
    await envoy.allow("shop", "audit")
    assert envoy.delta.problems and envoy.chains() == before
    await envoy.update(Kind="proxy-defaults", Name="global")
    assert not envoy.delta.problems and envoy.chains() == before


async def test_callers_are_moved_off_a_chain_only_once_envoy_has_its_successor():
    def has_handover():
        return any("handover" in name for name in envoy.target[FILTER])

    envoy = await start("http", rejected_text=b"StdoutAccessLog")
    await envoy.update(**LOGS)
    await envoy.update()
    assert envoy.delta.problems and not has_handover()
    envoy.rejected_text = None
    while not (responses := envoy.delta.responses()):
        envoy.delta.retry()
    needs_update = [envoy.history.receive(Request(item.kind, nonce=item.nonce)) for item in responses]
    assert any(needs_update)
    await envoy.update()
    assert not envoy.delta.problems and has_handover()


async def test_a_rejected_listener_gets_no_substitute_that_would_let_other_spellings_of_a_path_pass():
    async def deny_path(*paths):
        permissions = [*({"Action": "deny", "HTTP": {"PathPrefix": x}} for x in paths)]
        permissions.append({"Action": "allow", "HTTP": {"PathPrefix": "/"}})
        await envoy.update(
            Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Permissions": permissions}]
        )
        await envoy.update()

    envoy = await start("http", rejected_text=b"StdoutAccessLog")
    await envoy.update(**LOGS)
    await deny_path("/admin")
    assert not envoy.chains("public")

    await envoy.update(Kind="proxy-defaults", Name="global")
    await envoy.update()
    await envoy.update(**LOGS)
    await deny_path("/admin", "/debug")  # This listener normalizes paths already.
    assert envoy.delta.problems and envoy.chains("public")
    await envoy.allow("shop")
    assert envoy.delta.problems and envoy.chains("public")


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("correction", ["on the host", "of the entry", "with a denial"])
async def test_a_correction_keeps_the_connections_of_a_substitute_while_they_are_allowed(correction, is_shared):
    envoy = await start("http", is_shared=is_shared, rejected_text=b"StdoutAccessLog")
    before = envoy.chains("public")
    await envoy.update(**LOGS)
    await envoy.allow("batch")
    await envoy.update()
    substitute = envoy.chains("public")
    assert substitute and before.isdisjoint(substitute)
    envoy.rejected_text = None
    if correction == "with a denial":
        await envoy.allow("audit")
    elif correction == "of the entry":
        await envoy.update(Kind="proxy-defaults", Name="global", AccessLogs={"Enabled": True, "Type": "stderr"})
    while envoy.delta.problems:
        envoy.delta.retry()
        await envoy.update()
    assert before.isdisjoint(envoy.chains())
    assert (substitute < envoy.chains("public")) == (correction != "with a denial")


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_corrected", [False, True])
async def test_a_right_that_only_the_routes_have_granted_is_known_after_a_reconnect(is_corrected, is_shared):
    envoy = await start("http", is_shared=is_shared, rejected_text=b"StdoutAccessLog")
    before = envoy.chains("public")
    await envoy.update(**LOGS)
    await envoy.allow("shop", "batch")
    assert envoy.chains("public") == before
    envoy.reconnect()
    if is_corrected:
        await envoy.write(Kind="proxy-defaults", Name="global")
    await envoy.allow("shop")
    assert envoy.chains("public") and before.isdisjoint(envoy.chains())


async def test_a_grant_closes_no_rejected_listener_that_has_changed_before_its_first_answer():
    envoy = Envoy()
    envoy.rejected_text = b"StdoutAccessLog"
    await envoy.write(Kind="service-defaults", Name="web", Protocol="http")
    envoy.proxy = await envoy.sidecar("web")
    await envoy.prepare()
    while (responses := envoy.delta.responses())[0].kind != LISTENER:
        for response in responses:
            envoy.history.receive(Request(response.kind, nonce=response.nonce))
    await envoy.update(responses, **LOGS)
    before = envoy.chains()
    await envoy.allow("shop")
    assert before and envoy.delta.problems and envoy.chains() == before


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_corrected", [False, True])
async def test_a_large_rejected_listener_outlives_a_grant_but_not_its_withdrawal(is_corrected, is_shared, monkeypatch):
    monkeypatch.setattr(state, "MAX_BODY", 0)
    envoy = await start("http", is_shared=is_shared, rejected_text=b"StdoutAccessLog")
    before = envoy.chains("public")
    await envoy.write(**LOGS)

    def reconnect():
        envoy.reconnect(routes={name: table.version for name, table in envoy.target[ROUTES].items()})

    for _ in range(2):
        reconnect()
        await envoy.allow("shop", "batch")
        assert envoy.delta.problems and envoy.chains("public") == before
        assert any(b"batch" in table.encoded for table in envoy.target[ROUTES].values())
    reconnect()
    if is_corrected:
        await envoy.write(Kind="proxy-defaults", Name="global")
    await envoy.allow("shop")
    assert before.isdisjoint(envoy.chains()) and bool(envoy.chains("public")) == is_corrected


async def test_route_tables_lose_their_mark_once_a_large_listener_is_accepted(monkeypatch):
    monkeypatch.setattr(state, "MAX_BODY", 0)
    envoy = await start("http")
    envoy.reconnect()
    await envoy.allow("shop", "batch")
    assert find_marked({name: table.version for name, table in envoy.target[ROUTES].items()})
    assert envoy.history.receive(Request(LISTENER, nonce="a0"))
    await envoy.update()
    assert not find_marked({name: table.version for name, table in envoy.target[ROUTES].items()})


async def test_a_grant_closes_no_gateway_that_rejects_another_services_protocol():
    envoy = Envoy()
    for name in ("web", "db"):
        await envoy.write(Kind="service-defaults", Name=name, Protocol="http")
        await envoy.register(name, "10.0.0.1", Service=name, Port=80)
    await envoy.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "web"}, {"Name": "db"}])
    envoy.proxy = await envoy.register("exit", "10.0.0.7", Service="exit", Kind="terminating-gateway", Port=8443)
    await envoy.allow("shop")
    before, envoy.rejected_text = envoy.chains(), b"StdoutAccessLog"
    await envoy.update(**LOGS)
    await envoy.update(Kind="service-intentions", Name="db", Sources=[{"Name": "audit", "Action": "allow"}])
    await envoy.update(Kind="service-defaults", Name="db", Protocol="tcp")
    await envoy.allow("shop", "batch")
    assert before and envoy.delta.problems and envoy.chains() == before
    await envoy.update(Kind="service-intentions", Name="db", Sources=[{"Name": "audit", "Action": "deny"}])
    assert not envoy.chains()  # The routes of `db` still admit that caller.


async def test_a_guard_that_only_the_routes_have_disabled_is_known_after_a_reconnect():
    envoy, guard = await start("http", rejected_text=b"StdoutAccessLog"), lua("request:respond()")
    await envoy.update(**guard)
    before = envoy.chains("public")
    await envoy.update(**LOGS)
    assert envoy.chains("public") == before
    envoy.reconnect()
    await envoy.update(**guard)
    assert envoy.chains("public") and before.isdisjoint(envoy.chains())


async def test_an_external_host_that_only_the_routes_have_added_is_known_after_a_reconnect():
    envoy, chains = await start(proxy={"Mode": "transparent"}, rejected_text=b"StdoutAccessLog"), []
    await envoy.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    for hosts in ("[a.x.test]", "['*.x.test']", "[a.x.test]"):
        entries = await envoy.write_documents(service_entry(hosts, "HTTP"))
        await envoy.update()
        chains.append(envoy.chains("outbound"))
        await envoy.update(**LOGS)
        envoy.reconnect()
        for entry in reversed(entries):
            await envoy.server.call("ConfigEntry.Delete", op="delete", entry=entry)
    assert chains[0] == chains[1] and chains[2] and chains[1] - chains[2]


async def test_a_chain_that_serves_during_a_rejection_does_not_count_as_unused():
    envoy = await start(rejected_text=b"StdoutAccessLog")
    before = envoy.chains("public")
    await envoy.update(**LOGS)
    while envoy.now <= UNUSED_AFTER:
        envoy.now += 5
        envoy.history.record_open(set(), True, True, envoy.now)
    await envoy.update()
    await envoy.update(Kind="proxy-defaults", Name="global", AccessLogs={"Enabled": True, "Type": "stderr"})
    assert before < envoy.chains("public")


async def test_a_denial_does_not_fail_with_another_listener_that_envoy_rejects():
    envoy = await start(rejected_text=b"db:127.0.0.1:9000")
    inbound = envoy.chains("public")
    await envoy.write(**LOGS)
    await envoy.allow("batch")
    assert envoy.chains("public") and inbound.isdisjoint(envoy.chains())
    assert not any(response.removed for response in envoy.responses)


@pytest.mark.parametrize("is_rejected", [False, True])
async def test_a_listener_of_which_envoy_presents_no_version_loses_its_connections(is_rejected):
    """An earlier release may have sent it only together with one that Envoy rejected."""
    envoy = await start("http")
    envoy.rejected_text = b"public_listener" if is_rejected else None
    inbound = envoy.chains("public")
    envoy.reconnect({name: item.version for name, item in envoy.listeners.items() if name.startswith("db")})
    await envoy.allow("batch")
    assert inbound and inbound.isdisjoint(envoy.chains()) and bool(envoy.chains("public")) != is_rejected


async def test_a_rejected_listener_with_a_new_guard_is_not_served_without_it():
    envoy = await start("http", rejected_text=b"request:respond()")
    await envoy.update(**lua("request:respond()"))
    assert not envoy.chains("public")


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_rejected_route_table_is_emptied_after_a_change_while_envoy_was_away(is_shared):
    envoy = await start("http", is_shared=is_shared, rejected_text=b"batch")
    known = {name: table.version for name, table in envoy.target[ROUTES].items()}
    envoy.reconnect(routes=known)
    await envoy.allow("batch")
    tables = [table for response in envoy.responses if response.kind == ROUTES for table in response.resources]
    (name,) = {table.name for table in tables}
    assert [table for table in tables if b"batch" not in table.encoded] == [encode_empty_table(name)]


def test_a_wider_block_of_destinations_admits_all_of_a_narrower_one():
    narrow, wide = (
        Admission((), destinations=items) for items in (("10.9.0.2", "a.example"), ("10.9.0.0/24", "a.example"))
    )
    assert admits_all(narrow, wide) and not admits_all(wide, narrow)
    assert not admits_all(narrow, replace(wide, destinations=("10.9.0.0/24", "::/0")))


@pytest.mark.parametrize("content", [b"", b"\x80", bytes(state.MAX_STATE + 1)], ids=len)
async def test_an_unreadable_version_closes_the_streams_that_it_may_have_admitted(content):
    envoy = await start("http")
    inbound, outbound = envoy.chains("public"), envoy.chains("db")
    envoy.reconnect(dict.fromkeys(envoy.listeners, "0." + base64.b64encode(zlib.compress(content)).decode()))
    await envoy.update()
    assert inbound.isdisjoint(envoy.chains()) and outbound == envoy.chains("db")


async def test_a_large_listener_keeps_its_retired_chains_across_a_reconnect(monkeypatch):
    monkeypatch.setattr(state, "MAX_BODY", 0)
    envoy = await start()
    await envoy.update(**LOGS)
    before = envoy.chains()
    envoy.reconnect()
    await envoy.update()
    await envoy.allow("shop", "batch")
    assert before < envoy.chains()


async def test_a_gateway_closes_streams_only_when_one_of_its_routes_accepts_fewer_tokens():
    envoy = Envoy()
    await envoy.write(**issuer("okta")[0])
    await envoy.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await envoy.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "a", "Port": 80, "Protocol": "http"}])
    envoy.proxy = await envoy.register("edge", "10.0.0.7", Service="edge", Kind="api-gateway", Port=8443)

    def route(name, *claims, is_open=False):
        provider = {"Name": "okta", "VerifyClaims": [{"Path": [claim], "Value": "x"} for claim in claims]}
        rule = {"Services": [{"Name": "web"}], "Filters": {} if is_open else {"JWT": {"Providers": [provider]}}}
        public = {"Services": [{"Name": "web"}], "Matches": [{"Path": {"Match": "prefix", "Value": "/public"}}]}
        fields = {"Hostnames": [name], "Parents": [{"Name": "edge"}], "Rules": [rule, public]}
        return {"Kind": "http-route", "Name": name, **fields}

    for entry, closes in (
        (route("web", is_open=True), False),
        (route("admin"), False),
        (route("web"), True),
        (route("web", "role"), True),
        (route("web"), False),
        (issuer("okta")[0], False),  # New keys.
        (issuer("okta")[0] | {"Audiences": ["a"]}, True),
        (issuer("okta")[0] | {"Audiences": ["a", "b"]}, False),
        (issuer("okta")[0] | {"Issuer": "other"}, True),
    ):
        before = envoy.chains()
        await envoy.write(**entry)
        await envoy.bind()
        await envoy.update()
        assert envoy.chains() and before & envoy.chains() == (set() if closes else before), entry


def service_entry(hosts, protocol="TCP"):
    spec = f"{{hosts: {hosts}, ports: [{{number: 443, name: a, protocol: {protocol}}}], resolution: NONE}}"
    return f"{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: a}}, spec: {spec}}}"


async def test_connections_follow_their_address_to_another_external_host():
    envoy = await start(proxy={"Mode": "transparent"})
    await envoy.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    await envoy.update()
    for hosts in (
        "[r.test], addresses: [192.0.2.1]",
        "[q.test], addresses: [192.0.2.1]",
        "[r.test], addresses: [192.0.2.1, 192.0.2.2]",
    ):
        before = envoy.chains()
        await envoy.write_documents(service_entry(hosts))
        await envoy.update()
        assert before < envoy.chains()


@pytest.mark.parametrize(
    ("protocol", "narrow", "wide", "narrowing_closes"),
    [
        ("TCP", "[r.test], addresses: [192.0.2.1]", "[q.test, r.test], addresses: [192.0.2.1]", False),
        ("TCP", "[r.test], addresses: [192.0.2.1]", "[r.test], addresses: [192.0.2.0/24]", True),
        ("TCP", "[r.test], addresses: [192.0.2.2]", "[q.test, r.test], addresses: [192.0.2.1, 192.0.2.2]", True),
        ("HTTP", "[a.x.test]", "['*.x.test']", True),
        ("HTTP", "['*.x.test']", "['*.test']", True),
        ("TLS", "[a.x.test]", "['*.test']", True),
    ],
)
async def test_wider_external_hosts_close_nothing(protocol, narrow, wide, narrowing_closes):
    envoy, chains = await start(proxy={"Mode": "transparent"}), []
    await envoy.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    for hosts in (narrow, wide, narrow):
        entries = await envoy.write_documents(service_entry(hosts, protocol))
        await envoy.update()
        chains.append(envoy.chains("outbound"))
        for entry in reversed(entries):
            await envoy.server.call("ConfigEntry.Delete", op="delete", entry=entry)
    assert chains[0] <= chains[1] and bool(chains[1] - chains[2]) == narrowing_closes


async def test_a_tcp_route_closes_connections_only_when_it_keeps_none_of_its_services():
    envoy, chains = Envoy(), []
    await envoy.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "a", "Port": 80, "Protocol": "tcp"}])
    envoy.proxy = await envoy.register("edge", "10.0.0.7", Service="edge", Kind="api-gateway", Port=8443)
    for names in ("a", "ab", "a", "c"):
        services = [{"Name": name, "Weight": 1} for name in names]
        await envoy.write(Kind="tcp-route", Name="db", Parents=[{"Name": "edge"}], Services=services)
        await envoy.bind()
        await envoy.update()
        chains.append(envoy.chains())
    assert set() < chains[0] < chains[1] <= chains[2] and chains[2].isdisjoint(chains[3])


def test_one_more_ca_for_clients_admits_all_earlier_clients():
    def describe(*blocks):
        pem = "".join(f"-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n" for kind, text in blocks)
        chain = FilterChain(HttpProxy("routes"), "edge", tls=ServerTls(mutual=False, client_roots=pem))
        return describe_admissions(Listener("edge", "::", 443, "outbound", (chain,)), {}, {}, ())[0]

    first, second = ("CERTIFICATE", "a"), ("CERTIFICATE", "b")
    widening = describe(first, ("X509 CRL", "c")), describe(first), describe(second, first), describe()
    for narrow, wide in itertools.combinations(widening, 2):
        assert admits_all(narrow, wide) and not admits_all(wide, narrow)


async def test_connections_to_a_pods_other_ports_end_only_when_one_of_those_is_restricted():
    envoy = await start(proxy={"Config": {"pod_address": {"undeclared_ports": [8080]}}})
    envoy.proxy = replace(envoy.proxy, address="10.1.0.5")
    envoy.pod = PodServices(ScopedID(envoy.proxy.id, ""), envoy.proxy)
    await envoy.update()
    before = envoy.chains()
    await envoy.update(Kind="service-defaults", Name="web", Protocol="http")
    await envoy.update(Kind="workload-policy", Name="tls", MutualTLS={"Ports": {"9000": "strict"}})
    assert before <= envoy.chains()
    (other_ports,) = (chain for chain in before if b"any-port" in chain[1])
    await envoy.update(
        Kind="workload-policy", Name="deny", Authorization={"Action": "deny", "Ports": ["9100"], "Rules": [{}]}
    )
    assert other_ports not in envoy.chains()


@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_a_denial_overtakes_a_cluster_that_does_not_become_ready(protocol):
    envoy = await start(protocol)
    envoy.delta.receive(Request(CLUSTER))
    await envoy.update()
    envoy.proxy = await envoy.sidecar("web", Upstreams=[UPSTREAM, {"DestinationName": "far", "LocalBindPort": 9001}])
    await envoy.prepare(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "deny"}])
    assert [item.kind for item in envoy.delta.responses()] == [CLUSTER]  # Envoy does not acknowledge it.
    assert envoy.delta.has_waiting_denial and not envoy.delta.responses()
    envoy.delta.hurry_denials()
    sent = [(item.kind, item.resources[0].name.partition(":")[0]) for item in envoy.delta.responses()]
    assert sent == [*([(ROUTES, "public_listener")] if protocol == "http" else []), (LISTENER, "public_listener")]
    assert not envoy.delta.has_waiting_denial and not envoy.delta.is_delivered


async def test_a_grant_does_not_overtake_anything():
    envoy = await start()
    envoy.delta.receive(Request(CLUSTER))
    await envoy.update()
    envoy.proxy = await envoy.sidecar("web", Upstreams=[UPSTREAM, {"DestinationName": "far", "LocalBindPort": 9001}])
    sources = [{"Name": name, "Action": "allow"} for name in ("shop", "till")]
    await envoy.prepare(Kind="service-intentions", Name="web", Sources=sources)
    assert envoy.delta.responses() and not envoy.delta.has_waiting_denial


async def list_excess(envoy, held, **entry):
    await envoy.write(**entry)
    listeners = translate_snapshot(await envoy.compose(envoy.proxy), counts_traffic=True)[LISTENER]
    excess = list_excessive(held, {name: item.layout for name, item in listeners.items()}, is_gateway=False)
    return [name.partition(":")[0] for name in excess]


async def test_a_withdrawn_key_makes_the_presented_rules_excessive_but_a_delivered_one_does_not():
    envoy = await start("http")
    await envoy.write(**issuer("okta")[0])
    sources, required = [{"Name": "shop", "Action": "allow"}], {"Providers": [{"Name": "okta"}]}
    await envoy.write(Kind="service-intentions", Name="web", Sources=sources, JWT=required)
    await envoy.update()
    await envoy.write(**issuer("okta")[0])  # The chain with the first key is retired.
    await envoy.update()
    envoy.reconnect()
    held = envoy.history.list_held("", is_trusted=False)
    assert not await list_excess(envoy, held, **LOGS)
    assert await list_excess(envoy, held, **issuer("okta")[0]) == ["public_listener"]


@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_only_a_denial_makes_the_presented_rules_excessive(protocol):
    envoy = await start(protocol)
    envoy.reconnect()
    held = envoy.history.list_held("", is_trusted=False)
    sources = [{"Name": name, "Action": "allow"} for name in ("till", "shop")]
    assert not await list_excess(envoy, held, **LOGS)
    assert not await list_excess(envoy, held, Kind="service-intentions", Name="web", Sources=sources)
    assert await list_excess(envoy, held, Kind="service-intentions", Name="web", Sources=sources[:1]) == [
        "public_listener"
    ]


async def test_a_refused_envoy_cannot_present_rules_that_it_has_made_up():
    envoy = await start()
    envoy.signer = Signer(b"another key")
    envoy.reconnect()
    assert envoy.history.list_held("", is_trusted=True) and not envoy.history.list_held("", is_trusted=False)
