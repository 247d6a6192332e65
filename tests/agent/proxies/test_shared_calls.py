"""Transparent proxies share queries, compositions and resources, as far as their tokens' rights allow."""

import asyncio
import contextlib
from collections import Counter
from typing import Any

import msgspec
import pytest

from agent.proxies import snapshot_handle
from agent.proxies import snapshots as module
from agent.proxies.reports import _lacks_route
from agent.proxies.translator import Translator
from mesh.envoy.resource import ENDPOINTS, FILTER, LISTENER, ORDER, changed_names, flatten
from mesh.snapshot.calls import transparent
from model.scoped_ids import ScopedID
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.leader.access import create_builtins
from tests.agent.proxies.agent import Agent
from tests.mesh.snapshot.world import TAIL
from tests.server.endpoints.acl_server import ROOT, AclServer
from tests.support.waiting import until_async

READ = 'service "%s" { policy = "write" }\nservice_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
HIDE = 'service "vault" { policy = "deny" }'


class SecuredAgent(Agent):
    """An agent whose transparent proxies each have a token. The test's own calls have all rights."""

    def __init__(self) -> None:
        super().__init__()
        server, self.token = self.server, ROOT
        settings = AclSettings(enabled=True, default_allow=False, initial_management=ROOT)
        server.acl = Resolver(settings, "dc1", lambda: server.fsm.store, server.now_nanoseconds)
        call_wire = server.call_wire
        server.call_wire = lambda method, fields: call_wire(method, {**fields, "Token": ROOT})
        self.policies, self.tokens, self.handles, self.stack = {}, {}, {}, contextlib.ExitStack()
        self.sent_tokens: list[str] = []
        self.tells_rights = asyncio.Event()
        self.tells_rights.set()

    def service_token(self, service_id: ScopedID) -> str:
        return self.tokens[service_id.id.removesuffix("-sidecar-proxy")].secret_id

    async def call(self, method: str, args: Any) -> Any:
        if method == "Health.ServiceNodes":
            self.sent_tokens.append(args.token)
        reply = await super().call(method, args)
        if method == "Internal.IntentionUpstreams" and not self.tells_rights.is_set():
            await self.tells_rights.wait()
            return await super().call(method, args)
        return reply

    async def start(self, name: str, rules: str = "", **proxy: Any) -> None:
        self.policies[name] = await AclServer.policy(self.server, name, READ % name + rules)
        self.tokens[name] = await AclServer.token(self.server, name)
        await self.put(name, f"10.1.0.{len(self.tokens)}", Mode="transparent", **proxy)
        self.handles[name] = self.stack.enter_context(self.snapshots.track(ScopedID(f"{name}-sidecar-proxy")))

    async def restrict(self, name: str, rules: str) -> None:
        policy = msgspec.structs.replace(self.policies[name], rules=READ % name + rules)
        await self.server.call("ACL.PolicySet", policy=policy, token=ROOT)

    def addresses(self, caller: str, service: str) -> list[str]:
        snapshot = self.handles[caller].snapshot
        return [item.address for item in snapshot.whole().endpoints.get(f"{service}.{TAIL}", ())] if snapshot else []

    async def move(self, service: str, address: str, *callers: str) -> None:
        await self.sidecar(service, address)
        await until_async(lambda: all(self.addresses(caller, service) == [address] for caller in callers))

    def asking(self) -> tuple[str, list[str]]:
        """The proxy whose token makes the shared queries, and the others."""
        name = next(name for name, token in self.tokens.items() if token.secret_id == self.sent_tokens[-1])
        return name, [other for other in self.tokens if other != name]


@pytest.fixture
async def agent():
    made = SecuredAgent()
    await create_builtins(made.server)
    anyone = {"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "*", "Action": "allow"}]}
    await made.write(**anyone)
    for name in ("vault", "web"):
        await made.sidecar(name, "10.0.0.1")
    for name in "abc":
        await made.start(name)
    await until_async(lambda: all(made.addresses(x, y) for x in "abc" for y in ("a", "b", "c", "web")))
    composer = made.snapshots._composer
    await until_async(lambda: not composer._held and composer.task.done())
    with made.stack:
        yield made
    made.snapshots.close()


async def test_a_changed_instance_costs_one_query_one_section_and_one_resource(agent, monkeypatch) -> None:
    pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    translators = {name: Translator(lambda: None) for name in "abc"}

    def translate() -> list[Any]:
        return [item.translate(name, agent.handles[name].snapshot, ()).resources for name, item in translators.items()]

    before, work = translate(), Counter()
    for owner, name in (
        (snapshot_handle, "compose"),
        (transparent, "compose_address_chains"),
        (transparent, "Outline"),
    ):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, name=name, real=real: work.update([name]) or real(*args))
    await agent.move("web", "10.0.0.2", *"abc")
    assert work == {"compose_address_chains": 1}
    assert (
        sum(getattr(key, "connect", False) and key.service == "web" for key, _ in agent.snapshots._composer.followed)
        == 1
    )
    after = translate()
    for old, new in zip(before, after, strict=True):
        changes = {kind: set(changed_names(old[kind], new[kind])) for kind in ORDER}
        assert changes == {kind: set() for kind in ORDER} | {ENDPOINTS: {f"web.{TAIL}"}}
        assert new[ENDPOINTS].shared is after[0][ENDPOINTS].shared


async def test_a_new_service_wakes_one_query_for_all_callers_that_no_rule_names(agent, monkeypatch) -> None:
    await agent.write(Kind="service-intentions", Name="vault", Sources=[{"Name": "c", "Action": "deny"}])
    await until_async(lambda: not agent.addresses("c", "vault"))
    answered, call = [], agent.call

    async def note(method, args):
        reply = await call(method, args)
        if method == "Internal.IntentionUpstreams":
            answered.append(args.service_name)
        return reply

    monkeypatch.setattr(agent, "call", note)
    await agent.move("first", "10.0.0.3", *"abc")  # The queries that were waiting have begun without the note.
    answered.clear()
    composed, compose = set(), snapshot_handle.compose
    monkeypatch.setattr(
        snapshot_handle, "compose", lambda own, *rest: composed.add(own.service.id) or compose(own, *rest)
    )
    await agent.move("second", "10.0.0.4", *"abc")
    assert set(answered) == {"*", "c"} and composed == {"c-sidecar-proxy"}
    assert agent.addresses("a", "vault") and not agent.addresses("c", "vault")


async def test_proxies_ask_for_themselves_if_an_older_server_gets_the_query_of_their_class(agent, monkeypatch) -> None:
    call = agent.call

    async def forget_class(method, args):
        if getattr(args, "caller_class", None) is None:
            return await call(method, args)
        reply = await call(method, msgspec.structs.replace(args, caller_class=None))
        return msgspec.structs.replace(reply, services=[])

    monkeypatch.setattr(agent, "call", forget_class)
    agent.snapshots.refresh()
    await agent.move("new", "10.0.0.3", *"abc")
    assert all(agent.addresses(caller, "web") for caller in "abc")


@pytest.mark.parametrize("version", ["1.27.0", "1.40.0"])
async def test_shared_and_own_resources_are_those_of_the_whole_snapshot(agent, version) -> None:
    translate = pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    extensions = [
        {"Name": "builtin/lua", "Arguments": {"Listener": side, "Script": f"-- {side}"}}
        for side in ("inbound", "outbound")
    ]
    await agent.write(Kind="service-defaults", Name="web", Protocol="http")
    await agent.start("d", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}], EnvoyExtensions=extensions)
    translator = Translator(lambda: None, version, counts_traffic=True)
    for address in ("10.0.0.2", "10.0.0.3"):
        await agent.move("vault", address, "d")
        snapshot = agent.handles["d"].snapshot
        found = translator.translate("d", snapshot, ()).resources
        expected = translate.translate_snapshot(snapshot.whole(), print, version, counts_traffic=True)
        assert {kind: flatten(items) for kind, items in found.items()} == expected


async def test_a_token_that_may_not_read_a_service_gets_nothing_of_it(agent) -> None:
    await agent.start("d", HIDE)
    await agent.move("web", "10.0.0.2", *"abcd")
    assert "vault" not in repr(agent.handles["d"].snapshot.whole())
    assert agent.addresses("a", "vault")


@pytest.mark.parametrize("rules", [HIDE, 'node "node-vault" { policy = "deny" }'])
async def test_the_others_lose_nothing_when_the_token_that_asks_for_all_loses_rights(agent, rules) -> None:
    name, others = agent.asking()
    seen = list[list[str]]()
    for other in others:
        agent.handles[other].on_change.append(lambda other=other: seen.append(agent.addresses(other, "vault")))
    await agent.restrict(name, rules)
    await agent.move("vault", "10.0.0.2", *others)
    await agent.move("web", "10.0.0.3", *"abc")
    assert all(seen) and agent.addresses(name, "vault") == []


async def test_a_proxy_whose_token_is_deleted_keeps_its_last_snapshot_and_learns_nothing_new(agent) -> None:
    name, others = agent.asking()
    await agent.server.call("ACL.TokenDelete", token_id=agent.tokens[name].accessor_id, token=ROOT)
    for address in ("10.0.0.2", "10.0.0.3"):
        await agent.move("web", address, *others)
    assert agent.addresses(name, "web") == ["10.0.0.1"]


@pytest.mark.parametrize(("later_rules", "expected"), [(HIDE, []), ("", ["10.0.0.2"])], ids=["lost", "restored"])
async def test_a_token_in_doubt_gets_denials_but_no_replies_to_other_tokens(agent, later_rules, expected) -> None:
    name, others = agent.asking()
    agent.tells_rights.clear()
    await agent.restrict(name, HIDE)
    await agent.move("vault", "10.0.0.2", *others)
    await agent.write(Kind="service-intentions", Name=name, Sources=[{"Name": "web", "Action": "deny"}])
    await until_async(lambda: "web" in repr(agent.handles[name].snapshot.listeners))
    assert agent.addresses(name, "vault") == ["10.0.0.1"]
    await agent.restrict(name, later_rules)
    agent.tells_rights.set()
    await until_async(lambda: agent.addresses(name, "vault") == expected)
    await agent.move("web", "10.0.0.2", *"abc")


async def test_a_route_for_some_callers_reaches_only_those(agent) -> None:
    def list_paths(name: str) -> list[str]:
        tables = agent.handles[name].snapshot.whole().routes
        return [route.match.path_prefix for table in tables for host in table.hosts for route in host.routes]

    await agent.write(Kind="service-defaults", Name="web", Protocol="http")
    match = {"HTTP": {"PathPrefix": "/b"}, "Callers": {"Labels": {"app": "b"}}}
    await agent.write(Kind="service-router", Name="web", Routes=[{"Match": match}])
    await until_async(lambda: [list_paths(name) for name in "abc"] == [["/"], ["/b", "/"], ["/"]])
    await agent.move("web", "10.0.0.2", *"abc")
    assert agent.handles["a"].snapshot.calls is agent.handles["c"].snapshot.calls


async def test_nothing_is_followed_after_the_last_proxy(agent, monkeypatch) -> None:
    monkeypatch.setattr(module, "SNAPSHOT_TTL", 0)
    agent.stack.close()
    await until_async(lambda: not agent.snapshots._composer.followed and not agent.snapshots._composer._answers)


@pytest.mark.parametrize(("tracer", "is_shared"), [("zipkin", True), ("opentelemetry", False)])
async def test_workloads_share_their_listener_unless_spans_name_their_service(agent, tracer, is_shared) -> None:
    pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    tracing = [{"Provider": {"Type": tracer, "Host": "collector", "Port": 80}}]
    extensions = [{"Name": "lictor/istio-metrics"}, {"Name": "lictor/telemetry", "Arguments": {"Tracing": tracing}}]
    await agent.write(Kind="service-defaults", Name="web", Protocol="http")
    for name in "de":
        await agent.start(name, EnvoyExtensions=extensions)
    await until_async(lambda: all(agent.addresses(name, "e") for name in "de"))
    first, second = (Translator(lambda: None).translate(x, agent.handles[x].snapshot, ()).resources for x in "de")
    name = "outbound_listener:127.0.0.1:15001"
    assert (first[LISTENER][name] is second[LISTENER][name]) is is_shared
    assert first[FILTER]["lictor.workload"] != second[FILTER]["lictor.workload"]


async def test_services_that_are_created_together_cost_one_outline_and_delay_no_denial(agent, monkeypatch) -> None:
    def has_denial() -> bool:
        return "web" in repr(agent.handles["a"].snapshot.listeners)

    composer, outlines = agent.snapshots._composer, set()
    monkeypatch.setattr(composer, "interval", lambda: 600)
    await agent.write(Kind="service-intentions", Name="a", Sources=[{"Name": "web", "Action": "deny"}])
    agent.handles["b"].on_change.append(lambda: outlines.add(agent.handles["b"].snapshot.calls.outline))
    for name in "xyz":
        await agent.sidecar(name, "10.0.0.1")
        await until_async(
            lambda name=name: (
                all(repr(name) in repr(composer.followed[key].last_answer) for key in composer._held)
                and len(composer._held) == 1
            )
        )
    await until_async(has_denial)
    assert not outlines
    composer._notify_held()
    await until_async(lambda: agent.addresses("b", "z"))
    assert len(outlines) == 1


async def test_a_redirect_to_a_hidden_service_is_no_route_to_it(agent) -> None:
    await agent.write(Kind="service-resolver", Name="web", Redirect={"Service": "vault"})
    await agent.start("d", HIDE)
    await until_async(lambda: all(handle.snapshot for handle in agent.handles.values()))
    assert [_lacks_route(agent.handles[name].snapshot, "vault") for name in "ad"] == [False, True]
