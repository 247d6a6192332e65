"""Every read about one namespace, against every kind of change in an unrelated one."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from mesh.services.labels import ACCOUNT, KUBERNETES_NAMESPACE
from model.methods import METHODS
from model.parsers.config_entry_input import parse_entry
from model.store.watches import Watch
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLPolicy, ACLRole, ACLToken
from model.structs.catalog import ConnectProxyConfig, HealthCheck, NodeService, ServiceAddress, ServiceConnect, Upstream
from model.structs.intentions import IntentionMatchEntry, IntentionQueryCheck, IntentionQueryExact, IntentionQueryMatch
from model.structs.kv import DirEntry
from model.structs.namespace import Namespace
from model.structs.operator import Retention, SystemMetadataEntry
from model.structs.peering import Peering
from model.structs.session import Session
from server.query.registry import ACROSS_NAMESPACES, READS
from server.query.state_cache import StateQuery
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.support.namespaces import create_command, mark_command, namespaces_in_json, purge_command

WEB, GATEWAY, NODE = {"service_name": "web"}, {"service_name": "out"}, {"node": "n1"}
PUBLIC_KEY = (
    ec.generate_private_key(ec.SECP256R1()).public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
)
SIDES = {"source_name": "web", "destination_name": "db"}


def match(by: str, name: str) -> dict[str, Any]:
    return {"match": IntentionQueryMatch(type=by, entries=[IntentionMatchEntry(name=name)])}


READ_ARGS: list[tuple[str, dict[str, Any]]] = [
    *((f"ACL.{kind}List", {}) for kind in ("AuthMethod", "BindingRule", "Policy", "Role")),
    ("ACL.TokenList", {"include_local": True, "include_global": True}),
    ("ACL.AuthMethodRead", {"auth_method_name": "login"}),
    ("ACL.OIDCAuthMethods", {}),
    ("ACL.PolicyRead", {"policy_name": "team"}),
    ("ACL.RoleRead", {"role_name": "team"}),
    ("Catalog.GatewayServices", GATEWAY),
    *((method, {}) for method in ("Catalog.ListServices", "Catalog.ServiceList", "Session.List")),
    *((method, NODE) for method in ("Catalog.NodeServiceList", "Catalog.NodeServices", "Health.NodeChecks")),
    *((method, NODE) for method in ("Internal.NodeInfo", "Session.NodeSessions")),
    *((method, WEB) for method in ("Catalog.ServiceNodes", "Catalog.VirtualIPForService", "Health.ServiceChecks")),
    ("ConfigEntry.Get", {"kind": "service-defaults", "name": "web"}),
    ("ConfigEntry.Get", {"kind": "service-router", "name": "none"}),
    ("ConfigEntry.List", {"kind": "service-defaults"}),
    ("ConfigEntry.ListAll", {}),
    ("ConfigEntry.ListDocuments", {}),
    ("ConfigEntry.ResolveServiceConfig", {"name": "web"}),
    ("DiscoveryChain.Get", {"name": "web"}),
    ("Health.ChecksInState", {"state": "any"}),
    *(("Health.ServiceNodes", WEB | extra) for extra in ({}, {"connect": True}, {"ingress": True})),
    ("Health.ServiceNodes", WEB | {"connect": True, "merge_central_config": True}),
    ("Intention.CallerAccounts", WEB),
    ("Intention.Check", {"check": IntentionQueryCheck(**SIDES)}),
    ("Intention.Get", {"exact": IntentionQueryExact(**SIDES)}),
    ("Intention.List", {}),
    ("Intention.Match", match("source", "web")),
    ("Intention.Match", match("destination", "db")),
    *((f"Internal.{name}", {}) for name in ("CatalogOverview", "MeshCalls", "NodeDump", "ServiceDump")),
    ("Internal.GatewayIntentions", match("destination", "out")),
    ("Internal.GatewayServiceDump", GATEWAY),
    *((f"Internal.{name}", WEB) for name in ("IntentionUpstreams", "IntentionUpstreamsDestination", "ServiceTopology")),
    ("Internal.ServiceGateways", {"service_name": "db", "service_kind": "terminating-gateway"}),
    *((f"KVS.{name}", {"key": "k"}) for name in ("Get", "List", "History", "ListAt")),
    ("KVS.ListKeys", {}),
    ("Internal.ExportedPeeredServices", {}),
    ("Internal.ExportedServicesForPeer", {"peer_name": "west"}),
    ("Peering.TrustBundles", {"name": "web"}),
    *((f"Namespace.{name}", {}) for name in ("Read", "Status")),
    *((method, {}) for method in ("ACL.BindingRuleRead", "ACL.TokenRead", "Session.Get")),
]
SHARED = {
    "about nodes, servers or the CA": (
        *("Catalog.ListNodes", "Cluster.", "ConnectCA.", "Coordinate.", "FederationState.", "Operator."),
        "Internal.Expiries",
    ),
    "about the whole cluster's exports, imports or namespaces": (
        *("Internal.Imported", "Internal.PeeredUpstreams", "Peering.List", "Peering.Read"),
        *("Internal.ExportedServices", "Namespace.List"),
    ),
    "for servers and agents, by IDs of any namespace": (
        *("ACL.PolicyBatchRead", "ACL.PolicyResolve", "ACL.RoleBatchRead", "ACL.RoleResolve", "ACL.TokenBatchRead"),
    ),
    "only for tokens that may read everything": ("ConfigEntry.GetManual",),
    "shared rows, or never blocking": ("ACL.LoginHoldRead", "Internal.MissingNames", "PreparedQuery.", "Txn.Read"),
}
"""The beginnings of the reads that are not about one namespace."""
NARROWED_BY_INTENTIONS = {"Internal.IntentionUpstreams", "Internal.IntentionUpstreamsDestination"}


@pytest.fixture(autouse=True)
def trust_domain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AclServer, "ca", SimpleNamespace(trust_domain="test.consul"))


async def register(server: AclServer, namespace: str, service: NodeService, status: str = "passing") -> None:
    check = HealthCheck(check_id=f"{service.service}-up", service_id=service.service, status=status)
    fields = {"node": "n1", "skip_node_update": True, "service": service, "check": check}
    await server.call("Catalog.Register", address="10.0.0.1", namespace=namespace, token=ROOT, **fields)


async def write(server: AclServer, namespace: str, kind: str, name: str, **fields: Any) -> None:
    with namespaces_in_json(True):
        entry = parse_entry({"Kind": kind, "Name": name, **fields})
    await server.call("ConfigEntry.Apply", op="upsert", entry=entry, namespace=namespace, token=ROOT)


def sidecar(mode: str = "transparent", address: str = "10.96.0.1") -> NodeService:
    upstreams = [Upstream(destination_name="db", local_bind_port=1)]
    proxy = ConnectProxyConfig(destination_service_name="web", mode=mode, upstreams=upstreams)
    addresses = {"virtual": ServiceAddress(address=address)}
    return NodeService(
        service="web-proxy",
        kind="connect-proxy",
        port=1,
        proxy=proxy,
        tagged_addresses=addresses,
        meta={"synthetic-node": "true"},
    )


def additions(server: AclServer, namespace: str) -> Iterator[Callable[[], Awaitable[Any]]]:
    """One change of each kind of row."""
    call = partial(server.call, namespace=namespace, token=ROOT)
    add, entry = partial(register, server, namespace), partial(write, server, namespace)
    yield partial(server.call, "Namespace.Write", row=Namespace(name=namespace, description="changed"), token=ROOT)
    for service in (NodeService(service="web"), NodeService(service="db"), sidecar()):
        yield partial(add, service)
    yield partial(add, NodeService(service="db"), "critical")
    yield partial(call, "Internal.AssignManualServiceVIPs", service="web", manual_vips=[f"10.1.0.{ord(namespace[0])}"])
    yield partial(entry, "service-defaults", "web", Protocol="http")
    yield partial(entry, "service-defaults", "api", Destination={"Addresses": ["192.0.2.1"], "Port": 1})
    yield partial(entry, "service-resolver", "web", ConnectTimeout="1s")
    for destination in ("db", "api", "*"):
        yield partial(entry, "service-intentions", destination, Sources=[{"Name": "web", "Action": "allow"}])
    yield partial(entry, "terminating-gateway", "out", Services=[{"Name": "*"}])
    yield partial(
        entry, "ingress-gateway", "in", Listeners=[{"Port": 1, "Protocol": "http", "Services": [{"Name": "*"}]}]
    )
    yield partial(entry, "api-gateway", "edge", Listeners=[{"Name": "a", "Port": 1, "Protocol": "http"}])
    for name, kind in (("out", "terminating-gateway"), ("in", "ingress-gateway")):
        yield partial(add, NodeService(service=name, kind=kind, port=1))
    yield partial(server.call, "KVS.Apply", op="set", dir_ent=DirEntry(key="k", namespace=namespace), token=ROOT)
    session = Session(node="n1", node_checks=[], namespace=namespace)
    yield partial(server.call, "Session.Apply", op="create", session=session, token=ROOT)
    yield partial(call, "ACL.PolicySet", policy=ACLPolicy(name="team"))
    yield partial(call, "ACL.RoleSet", role=ACLRole(name="team"))
    yield partial(call, "ACL.TokenSet", acl_token=ACLToken())
    config = {"JWTValidationPubKeys": [PUBLIC_KEY.decode()]}
    yield partial(call, "ACL.AuthMethodSet", auth_method=ACLAuthMethod(name="login", type="jwt", config=config))
    rule = ACLBindingRule(auth_method="login", bind_type="role", bind_name="team")
    yield partial(call, "ACL.BindingRuleSet", binding_rule=rule)


def changes(server: AclServer, namespace: str) -> Iterator[Callable[[], Awaitable[Any]]]:
    """The whole life of a namespace."""
    yield partial(server.raft.propose, create_command(namespace))
    yield from additions(server, namespace)
    yield partial(server.raft.propose, mark_command(namespace))
    while namespace in server.store.namespaces.rows:
        yield partial(server.raft.propose, purge_command(namespace))


async def make_server(namespace: str, default_allow: bool) -> AclServer:
    server = await acl_server(default_allow=default_allow)
    server.store.metadata.rows.put(SystemMetadataEntry(key="virtual-ips", value="true"))
    await server.raft.propose(create_command(namespace))
    await server.call("Operator.RetentionSet", retention=Retention(key_history_bytes=1 << 20), token=ROOT)
    server.store.peerings.rows.put(Peering(id="1", name="west"))
    everything = {"Name": "*", "Namespace": "*", "Consumers": [{"Peer": "west"}]}
    await write(server, "default", "exported-services", "default", Services=[everything])
    for add in additions(server, namespace):
        await add()
    return server


async def compose_args(server: AclServer, namespace: str) -> list[tuple[str, Any]]:
    call = partial(server.call, namespace=namespace, token=ROOT)
    token = await call("ACL.TokenSet", acl_token=ACLToken())
    by_id = {
        "ACL.BindingRuleRead": {"binding_rule_id": (await call("ACL.BindingRuleList")).binding_rules[0].id},
        "ACL.TokenRead": {"token_id": token.accessor_id, "token_id_type": "accessor"},
        "Session.Get": {"session_id": (await call("Session.List")).sessions[0].id},
        "Namespace.Read": {"name": namespace},
        "Namespace.Status": {"name": namespace},
        "KVS.ListAt": {"since": server.raft.index},
    }
    return [
        (method, METHODS[method].args(namespace=namespace, token=ROOT, **fields, **by_id.get(method, {})))
        for method, fields in READ_ARGS
    ]


class Observation(Watch):
    """A read, and whether its watch has fired since."""

    def __init__(self, server: AclServer, method: str, args: Any) -> None:
        super().__init__()
        self.method, self.args, self.has_fired = method, args, False
        self.reply = READS[method](server, args, self)
        server.store.watches.add(self)

    def fire(self) -> None:
        self.has_fired = True


def test_every_read_is_observed_or_shared() -> None:
    shared = tuple(start for starts in SHARED.values() for start in starts)
    observed = {method for method, _ in READ_ARGS}
    assert observed <= READS.keys() and all(method.startswith(shared) for method in READS.keys() - observed)


@pytest.mark.parametrize(("namespace", "default_allow"), [("prod", False), ("default", False), ("prod", True)])
async def test_no_change_in_an_unrelated_namespace_wakes_a_read_or_moves_its_index(
    namespace: str, default_allow: bool
) -> None:
    server = await make_server(namespace, default_allow)
    observations = [Observation(server, *read) for read in await compose_args(server, namespace)]
    for change in changes(server, "staging"):
        await change()
    across = ACROSS_NAMESPACES.keys() - (set() if default_allow else NARROWED_BY_INTENTIONS)
    assert {seen.method for seen in observations if seen.has_fired} == across
    assert {seen.method for seen in observations if READS[seen.method](server, seen.args, None) != seen.reply} == across


@pytest.mark.parametrize("is_slow", [False, True])
async def test_a_read_across_namespaces_blocks_until_its_result_changes(
    is_slow: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = await make_server("prod", True)
    monkeypatch.setattr(StateQuery, "is_deferred", is_slow)
    await server.raft.propose(create_command("staging"))
    waiting = {}
    for method, args in await compose_args(server, "prod"):
        if method in ACROSS_NAMESPACES:
            fields = msgspec.structs.asdict(args) | {"min_query_index": READS[method](server, args, None).index}
            waiting[method] = asyncio.create_task(server.call(method, **fields))

    async def settle() -> None:
        for _ in range(100):
            await asyncio.sleep(0)

    await settle()
    for status in ("passing", "critical"):
        await register(server, "staging", NodeService(service="gw", kind="mesh-gateway", port=1), status)
        await write(server, "staging", "service-intentions", "db", Sources=[{"Name": status, "Action": "deny"}])
        await settle()
    assert not any(task.done() for task in waiting.values())
    await write(server, "prod", "service-intentions", "db", Sources=[{"Name": "web", "Action": "deny"}])
    await write(server, "prod", "service-intentions", "api", Sources=[{"Name": "web", "Action": "deny"}])
    meta = {KUBERNETES_NAMESPACE: "prod", ACCOUNT: "web"}
    await register(
        server, "prod", NodeService(id="pod", service="web", port=1, meta=meta, connect=ServiceConnect(native=True))
    )
    async with asyncio.timeout(5):
        await asyncio.gather(*waiting.values())


async def test_a_transparent_proxy_follows_what_it_may_call_or_must_avoid_in_other_namespaces() -> None:
    server = await make_server("prod", False)
    await server.raft.propose(create_command("staging"))
    await register(server, "staging", NodeService(service="db"))
    args = METHODS["Internal.IntentionUpstreams"].args(namespace="prod", token=ROOT, **WEB)

    async def after(change: Awaitable[Any]) -> tuple[list[str], list[str] | None]:
        seen = Observation(server, "Internal.IntentionUpstreams", args)
        await change
        reply = READS[seen.method](server, args, None)
        assert seen.has_fired and reply.index > seen.reply.index
        return [service.name for service in reply.services if service.namespace == "staging"], reply.barred

    def intend(namespace: str, name: str, source: str) -> Awaitable[None]:
        sources = [{"Name": "*", "Namespace": source, "Action": "allow"}]
        return write(server, namespace, "service-intentions", name, Sources=sources)

    assert await after(register(server, "staging", sidecar("direct", "10.96.0.2"))) == ([], ["10.96.0.2"])
    assert await after(register(server, "staging", sidecar("transparent", "10.96.0.2"))) == ([], None)
    assert await after(intend("staging", "*", "prod")) == (["db", "web"], None)
    assert (await after(register(server, "staging", NodeService(service="new"))))[0] == ["db", "new", "web"]
    assert await after(intend("staging", "*", "other")) == ([], None)
    assert await after(intend("staging", "db", "*")) == (["db"], None)
    assert await after(intend("*", "*", "prod")) == (["db", "new", "web"], None)
