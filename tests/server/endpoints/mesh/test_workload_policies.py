"""Workload policies on servers: their validation and permissions, and the answers that depend on them."""

from typing import Any

import msgspec
import pytest

from mesh.proxy_code import is_marked
from mesh.services.labels import ACCOUNT
from model.feature_gates import RESTRICT_PROXY_CODE
from model.store.watches import Watch
from model.structs.acl import ACLAuthMethod, ACLAuthMethodBatchSetRequest, ACLTokenBatchSetRequest
from model.structs.catalog_rpc import UpstreamsRequest
from model.structs.intentions import (
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryMatch,
    IntentionQueryRequest,
)
from server.query.registry import READS
from tests.mesh.policies.entries import decoded, policy, rule
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal
from tests.server.endpoints.mesh.entries import entry
from tests.support.namespaces import create_command

LUA = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- none"}}
AUTHZ = {"Name": "builtin/ext-authz", "Arguments": {"Config": {"GrpcService": {"Target": {"URI": "localhost:9"}}}}}
PODS = {"AllNamespaces": True, "KubernetesNamespace": "*"}
FROM_CART = rule({"source.serviceAccount": "shop/buyer"})


@pytest.fixture
async def server() -> AclServer:
    server = await acl_server()
    for name in ("shop", "lab"):
        await server.raft.propose(create_command(name))
    return server


async def write(server: AclServer, raw: dict[str, Any], token: str = ROOT, op: str = "upsert") -> None:
    await server.call(
        "ConfigEntry.Delete" if op == "delete" else "ConfigEntry.Apply", op=op, entry=entry(**raw), token=token
    )


async def token_with(server: AclServer, name: str, rules: str, account: str = "") -> str:
    await server.policy(name, rules)
    token = msgspec.structs.replace(await server.token(name), service_account=account)
    server.store.acl.put_tokens(server.raft.index, ACLTokenBatchSetRequest(tokens=[token]))
    server.store.journal.commit()
    return token.secret_id


async def add_pod(server: AclServer, namespace: str, name: str, address: str = "10.96.0.1", **meta: str) -> None:
    meta["synthetic-node"] = "true"
    common = {"Namespace": namespace, "Meta": {"k8s-namespace": namespace or "other", "app": name, **meta}, "Port": 80}
    proxy = {"DestinationServiceName": name, "LocalServicePort": 80, "Mode": "transparent"}
    sidecar = {"Kind": "connect-proxy", "Proxy": proxy, "TaggedAddresses": {"virtual": {"Address": address}}}
    for service in ({"Service": name}, {"Service": f"{name}-proxy", **sidecar}):
        body = {
            "Datacenter": "dc1",
            "Node": "n",
            "Address": "10.0.0.1",
            "Service": {**common, **service},
            "Token": ROOT,
        }
        await server.call_wire("Catalog.Register", body)


def match_query(namespace: str, name: str) -> IntentionQueryMatch:
    return IntentionQueryMatch(type="destination", entries=[IntentionMatchEntry(name=name, namespace=namespace)])


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        (policy("p", "permit"), 'Authorization.Action: "permit"'),
        (policy("p", "deny", rule({"source.pod": "a"})), 'Rules[0].Conditions[0]: there is no key "source.pod"'),
        (policy("p", "deny", rule({"request.headers": "a"})), "there is no key"),
        (policy("p", "deny", {"Sources": [{"Conditions": [{"Key": "source.ip"}]}]}), "Sources[0].Conditions[0]"),
        (policy("p", "deny", rule({"source.ip": "10.0.0.0/33"})), "neither an address nor a CIDR block"),
        (policy("p", "deny", rule({"destination.port": "http"})), "not a port number"),
        (policy("p", "deny", rule({"request.path": "/{**}/{*}"})), "must be the last operator"),
        (policy("p", "deny", rule({"request.path.regex": "("})), "request.path.regex"),
        (policy("p", "deny", rule({"request.host": "a\nb"})), "line breaks"),
        (policy("p", "deny", Ports=["70000"]), "Authorization.Ports"),
        (policy("p", "deny", IsFallback=True), "IsFallback"),
        (policy("p", "custom"), "Extension: required"),
        (policy("p", "custom", Extension=LUA), "must be builtin/ext-authz"),
        (policy("p", "custom", rule({"request.auth.principal": "*"}), Extension=AUTHZ), "before tokens are verified"),
        (policy("p", Namespace="shop", Selector=PODS), "Selector.AllNamespaces"),
        (policy("p", Selector={"Services": ["*"]}), "Selector.Services"),
        (policy("p", MutualTLS={"Ports": {"80": "off"}}), "MutualTLS.Ports[80]"),
    ],
)
async def test_invalid_policies_are_refused(server: AclServer, raw: dict[str, Any], text: str) -> None:
    assert text in await refusal(write(server, raw))


async def test_a_policy_needs_the_permissions_for_everything_that_it_may_select(server: AclServer) -> None:
    everything = 'service_prefix "" { policy = "write" intentions = "write" }'
    one = await token_with(server, "one", 'service "p" { policy = "write" intentions = "write" }')
    intentions = await token_with(server, "intentions", 'service_prefix "" { policy = "read" intentions = "write" }')
    owner = await token_with(server, "owner", everything)
    await write(server, policy("p", "deny"), intentions)
    await write(server, policy("p", MutualTLS={"Mode": "strict"}), owner)
    await write(server, policy("wide", "deny", Selector=PODS))
    for token, raw, op in (
        (one, policy("p", "deny"), "upsert"),
        (intentions, policy("new", MutualTLS={"Mode": "strict"}), "upsert"),
        (intentions, policy("p"), "delete"),
        (owner, policy("p", "deny", Namespace="shop"), "upsert"),
        (owner, policy("p", "deny", Selector=PODS), "upsert"),
        (owner, policy("wide"), "upsert"),
        (owner, policy("wide"), "delete"),
        (owner, policy("p", MutualTLS={"Mode": "permissive"}), "upsert"),
    ):
        assert "Permission denied" in await refusal(write(server, raw, token, op)), raw
    assert not (await server.call("ConfigEntry.List", kind="workload-policy", token=one)).entries
    (own,) = (
        await server.call("Intention.Match", match=match_query("", "p"), token=one, enforces_policies=True)
    ).policies[:1]
    assert own.name == "p"

    await server.call("Operator.FeatureGateSet", name=RESTRICT_PROXY_CODE, enabled=False, token=ROOT)
    await write(server, policy("code", EnvoyExtensions=[LUA]), owner)
    assert is_marked(server.store.config_entries.get("workload-policy", "code")[0].meta)
    for_gateway = policy("code", EnvoyExtensions=[LUA], Selector={"Gateways": ["edge"]})
    assert "which code for a proxy needs" in await refusal(write(server, for_gateway, owner))


async def test_a_change_wakes_only_the_proxies_that_it_may_concern(server: AclServer) -> None:
    def find_woken(raw: dict[str, Any]) -> list[str]:
        watches = {(namespace, method): Watch() for namespace in ("default", "shop", "lab") for method in ("in", "out")}
        for namespace in ("default", "shop", "lab"):
            args = IntentionQueryRequest(match=match_query(namespace, "web"), token=ROOT, enforces_policies=True)
            READS["Intention.Match"](server, args, watches[namespace, "in"])  # type: ignore[arg-type]
            upstreams = UpstreamsRequest(service_name="web", namespace=namespace, token=ROOT)
            READS["Internal.IntentionUpstreams"](server, upstreams, watches[namespace, "out"])  # type: ignore[arg-type]
        server.store.config_entries.put(server.raft.index + 1, decoded(raw))
        touched = server.store.journal.commit()
        return [" ".join(key) for key, watch in watches.items() if not touched.isdisjoint(watch.topics)]

    assert find_woken(policy("a", "deny", rule())) == ["default in", "default out"]
    assert find_woken(policy("b", "allow", FROM_CART, Namespace="lab")) == ["shop out", "lab in", "lab out"]
    assert len(find_woken(policy("c", "deny", Selector=PODS))) == 6


async def test_clients_that_do_not_enforce_policies_get_denials(server: AclServer) -> None:
    async def actions(name: str, **fields: Any) -> list[str]:
        reply = await server.call("Intention.Match", match=match_query("", name), token=ROOT, **fields)
        return [f"{item.source_ns}/{item.source_name} {item.action}" for item in reply.matches[0]]

    await add_pod(server, "", "pod")
    await write(server, {"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "cart", "Action": "allow"}]})
    allowed, denied = ["default/cart allow"], ["default/* deny", "*/* deny"]
    await write(server, policy("open", "allow", rule()))
    await write(server, policy("trial", "deny", rule(), DryRun=True))
    assert await actions("pod") == allowed
    await write(server, policy("pods", "deny", rule({"request.path": "/admin"}), Selector=PODS))
    assert (await actions("pod"), await actions("host")) == (denied, allowed)
    assert await actions("pod", enforces_policies=True) == allowed
    await write(server, policy("host", DefaultAction="deny", Selector={"Labels": {"app": "host"}}))
    assert await actions("host") == denied


async def test_checks_and_the_topology_know_policies(server: AclServer) -> None:
    await add_pod(server, "shop", "cart", **{"k8s-service-account": "buyer"})
    for name in ("db", "api", "vault"):
        await add_pod(server, "shop", name)
    for name, rules in (("db", [FROM_CART]), ("api", [rule({"request.method": "GET"})]), ("vault", [])):
        await write(server, policy(name, "allow", *rules, Namespace="shop", Selector={"Labels": {"app": name}}))
    checks = (IntentionQueryCheck(source_name="cart", destination_name=name) for name in ("db", "api", "vault"))
    replies = [await server.call("Intention.Check", check=check, namespace="shop", token=ROOT) for check in checks]
    assert [reply.allowed for reply in replies] == [True, False, False]
    reply = await server.call("Internal.ServiceTopology", service_name="cart", namespace="shop", token=ROOT)
    decisions = reply.service_topology.upstream_decisions
    assert {name.rpartition("/")[2]: (item.allowed, item.has_permissions) for name, item in decisions.items()} == {
        "db": (True, False),
        "api": (False, True),
    }


async def test_a_transparent_proxy_gets_what_its_account_may_call(server: AclServer) -> None:
    for number, (namespace, name) in enumerate((("shop", "cart"), ("shop", "web"), ("lab", "db"), ("lab", "vault"))):
        await add_pod(server, namespace, name, f"10.96.0.{number}")
    rules = 'namespace_prefix "" { service_prefix "" { policy = "read" } }'
    buyer, other = [await token_with(server, name, rules, f"shop/{name}") for name in ("buyer", "other")]
    await write(server, {"Kind": "service-defaults", "Name": "web", "Namespace": "shop", "Protocol": "http"})

    async def upstreams(token: str) -> tuple[set[str], Any, Any]:
        reply = await server.call("Internal.IntentionUpstreams", service_name="cart", namespace="shop", token=token)
        return {item.name for item in reply.services}, reply.barred, reply.forbidden

    await write(server, policy("db", "allow", FROM_CART, Namespace="lab", Selector={"Labels": {"app": "db"}}))
    assert (await upstreams(buyer), await upstreams(other)) == (({"db"}, None, None), (set(), None, None))
    await write(server, policy("all", DefaultAction="allow", MutualTLS={"Mode": "permissive"}, Selector=PODS))
    assert await upstreams(other) == ({"cart", "web", "vault"}, ["10.96.0.2"], None)
    await write(server, policy("web", "deny", FROM_CART, Namespace="shop", Selector={"Services": ["web"]}))
    assert await upstreams(buyer) == ({"cart", "db", "vault"}, ["10.96.0.1"], ["10.96.0.1"])


async def test_a_pods_further_service_is_offered_to_the_callers_of_its_main_one(server: AclServer) -> None:
    await add_pod(server, "shop", "web", **{"pod-uid": "1", "k8s-main-service": "true"})
    for name, uid in (("web-v2", "1"), ("named", "1"), ("db", "2")):
        await add_pod(server, "shop", name, **{"pod-uid": uid})
    for name, source in (("web", "cart"), ("named", "other")):
        sources = [{"Name": source, "Action": "allow"}]
        await write(server, {"Kind": "service-intentions", "Name": name, "Namespace": "shop", "Sources": sources})
    reply = await server.call("Internal.IntentionUpstreams", service_name="cart", namespace="shop", token=ROOT)
    assert [item.name for item in reply.services] == ["web", "web-v2"]


async def test_an_unregistered_caller_has_no_account_unless_pods_can_log_in(server: AclServer) -> None:
    async def list_accounts(name: str, namespace: str = "") -> Any:
        reply = await server.call("Intention.CallerAccounts", service_name=name, namespace=namespace, token=token)
        return reply.accounts

    token = await token_with(server, "db", 'service "db" { policy = "write" }')
    await add_pod(server, "shop", "cart", **{ACCOUNT: "buyer"})
    assert (await list_accounts("cart", "shop"), await list_accounts("web")) == (["shop/buyer"], [""])
    methods = ACLAuthMethodBatchSetRequest(auth_methods=[ACLAuthMethod(name="pods", type="kubernetes")])
    server.store.acl.put_methods(server.raft.index, methods)
    server.store.journal.commit()
    assert (await list_accounts("cart", "shop"), await list_accounts("web")) == (["shop/buyer"], [])
