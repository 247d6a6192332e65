"""Every route, RPC method, gRPC method and DNS form, with the token of another namespace: nothing seen or changed.

The operator makes each read first, so that the stranger meets warm caches, and so that it is known to find something.
"""

import asyncio
import base64
import itertools
import re
import typing
from urllib.parse import quote

import grpc
import pytest
from dnslib import DNSRecord

from mesh.identity.certificates import create_request, generate_key
from mesh.naming import ServiceIdentity
from model.codec.wire import Wire, fields_of, unwrap
from model.errors import RpcError
from model.methods import METHODS
from model.parsers.config_entry_input import parse_entry
from model.structs.base import Query
from model.structs.txn import TxnOp
from rpc.pool import Pool
from tests.server.endpoints.grpc.channel import rpc_port_channel
from tests.support.protobuf import field
from tests.system.namespaces.teams import (
    ROOT,
    TEAM_RULES,
    Cluster,
    Team,
    address,
    auth_method,
    dump,
    entries,
    mark,
    shared_cluster,
)

pytestmark = pytest.mark.timeout(600)

WALKS = [("staging", "prod"), ("staging", "default"), ("default", "prod")]
"""The namespace of the stranger's token, and the one that it tries to reach."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("teams"), 138) as made:
        yield made


class Witness:
    """Notes which calls show a namespace's values to the operator, and which to a stranger."""

    def __init__(self, cluster: Cluster, own: str, other: str) -> None:
        self.stranger, self.victim = cluster.teams[own], cluster.teams[other]
        word = mark(other)
        self._values = word, base64.b64encode(word.encode()).decode(), address(other), self.victim.secret
        self.agents = cluster.agents if (own, other) == WALKS[0] else cluster.agents[WALKS.index((own, other)) :][:1]
        """Where HTTP requests go: the first walk is at all agents, each further one at another."""
        self.shown: set[str] = set()
        self.leaks: dict[str, str] = {}

    def note(self, call: str, token: str, answer: str, details: object = "") -> None:
        if any(value in answer for value in self._values):
            if token == ROOT:
                self.shown.add(call)
            else:
                self.leaks.setdefault(call, f"{details}: {answer[:300]}")


@pytest.fixture(params=WALKS, ids="-to-".join)
def witness(request, cluster):
    witness = Witness(cluster, *request.param)
    before = dump(cluster, witness.victim.namespace)
    yield witness
    assert witness.leaks == {}
    assert dump(cluster, witness.victim.namespace) == before


# HTTP

SHOWN_BY_HTTP = (
    *("/v1/kv", "/v1/session/", "/v1/health/", "/v1/catalog/", "/v1/discovery-chain/", "/v1/config/{kind}"),
    *("/v1/acl/auth-m", "/v1/acl/binding", "/v1/acl/polic", "/v1/acl/role", "/v1/acl/tokens", "/v1/acl/token/{"),
    *("/v1/agent/service", "/v1/agent/checks", "/v1/agent/health/", "/v1/query/{id}/execute", "/v1/internal/ui/node"),
    *("/v1/connect/intentions/{id}", "/v1/connect/intentions/match", "/v1/internal/ui/service"),
    *("/v1/internal/ui/follow", "/v1/internal/ui/mesh", "/v1/agent/connect/proxy-state/", "/v1/namespace"),
)
"""The reads that must show the operator something, apart from `ABOUT_NODES`."""
ABOUT_NODES = ("/v1/catalog/datacenters", "/v1/catalog/nodes")
SECRET_REFUSED = ("/v1/agent/connect/ca/leaf/", "/v1/agent/connect/tap/")
"""Their answers have no value of the namespace, and must be refused."""


def fill_path(path: str, team: Team) -> list[str]:
    """Return the forms of a route that are about a team's rows."""
    by_prefix = {
        "/v1/acl/auth-method/": ["shared"],
        "/v1/acl/binding-rule/": [team.rule],
        "/v1/acl/policy/name/": ["shared"],
        "/v1/acl/policy/": [team.policy],
        "/v1/acl/role/name/": ["shared"],
        "/v1/acl/role/": [team.role],
        "/v1/acl/templated-policy/": ["builtin/service"],
        "/v1/acl/token/": [team.token, f"{team.token}/clone"],
        "/v1/agent/check/": ["web-up"],
        "/v1/agent/connect/proxy-": ["web-sidecar-proxy"],
        "/v1/agent/join/": ["127.0.0.1:1"],
        "/v1/agent/token/": ["default"],
        "/v1/catalog/gateway-services/": ["out"],
        "/v1/config/{kind}/": [f"{entry['Kind']}/{entry['Name']}" for entry in entries("")[:3]],
        "/v1/config/": ["service-intentions", "api-gateway"],
        "/v1/connect/intentions/": [team.intention],
        "/v1/health/state/": ["any"],
        "/v1/internal/ui/gateway-": ["out", "in"],
        "/v1/internal/ui/node/": ["n1"],
        "/v1/kv": ["k"],
        "/v1/namespace/": [team.namespace],
        "/v1/query/": [team.query],
        "/v1/session/node/": ["n1"],
        "/v1/session/": [team.session],
    }
    names = next((names for prefix, names in by_prefix.items() if path.startswith(prefix)), None)
    names = names or ["n1" if "{node}" in path else "web"]
    return list(dict.fromkeys(re.sub(r"\{.*\}", name, path) for name in names))


def query_of(path: str, namespace: str) -> list[str]:
    """Return the parameters that a route needs, and those that change what it reads."""
    web, db = f"{namespace}/web", f"{namespace}/db"
    by_prefix = {
        "/v1/kv": ["", "recurse", "keys", "recurse&at=1"],
        "/v1/acl/token/{": ["", "expanded=true"],
        "/v1/agent/connect/proxy-state": ["checks-namespaces"],
        "/v1/connect/intentions/match": [f"by=destination&name={web}", f"by=source&name={web}"],
        "/v1/connect/intentions/": [f"source={web}&destination={db}"],
        "/v1/internal/ui/explain": [f"source=web&destination={web}", f"source={web}&destination=web"],
        "/v1/internal/ui/follow": [f"read={quote(f'/v1/kv/?recurse&ns={namespace}', safe='')}"],
        "/v1/internal/ui/proxies": ["service=web"],
        "/v1/internal/ui/service-topology/": ["kind="],
        "/v1/catalog/services": ["", f"filter={quote('ServicePort == 80')}"],
        "/v1/health/connect/": ["", "merge-central-config"],
    }
    return next((queries for prefix, queries in by_prefix.items() if path.startswith(prefix)), [""])


def bodies_of(path: str, team: Team) -> list:
    """Return valid bodies that would change a team's rows, or grant rights to them."""
    own = {"Namespace": team.namespace}
    service, check = {"ID": "web", "Service": "web", "Port": 1}, {"CheckID": "web-up", "ServiceID": "web"}
    node = {"Node": "n1", "Address": "10.0.0.1", "SkipNodeUpdate": True}
    intention = {"SourceName": "x", "DestinationName": "db", "DestinationNS": team.namespace, "Action": "allow"}
    kv_verbs = ("get", "get-tree", "check-index", "set", "delete", "delete-tree")
    by_prefix = {
        "/v1/acl/auth-method": [auth_method("x")],
        "/v1/acl/binding-rule": [{"AuthMethod": "shared", "BindType": "role", "BindName": "shared"}],
        "/v1/acl/policy": [{"Name": "taken", "Rules": TEAM_RULES}],
        "/v1/acl/role": [{"Name": "taken", "Policies": [{"ID": team.policy}]}],
        "/v1/acl/token": [{"Policies": [{"ID": team.policy}]}, {"Roles": [{"ID": team.role}]}],
        "/v1/agent/check/register": [{"Name": "web-up", "ServiceID": "web", "TTL": "1h"}],
        "/v1/agent/service/register": [{"Name": "web", "Port": 1}],
        "/v1/catalog/deregister": [{"Node": "n1", "ServiceID": "web"}, {"Node": "n1", "CheckID": "db-up"}],
        "/v1/catalog/register": [{**node, "Service": service}, {**node, "Check": check}],
        "/v1/session/create": [{"Node": "n1", "NodeChecks": []}],
    }
    if (plain := next((rows for prefix, rows in by_prefix.items() if path.startswith(prefix)), None)) is not None:
        return [*plain, *({**body, **own} for body in plain)]
    others = {
        "/v1/agent/check/update/{id}": [{"Status": "critical"}],
        "/v1/agent/connect/authorize": [{"Target": "web", "ClientCertURI": "spiffe://a/ns/prod/dc/dc1/svc/x"}],
        "/v1/config": [*entries("x"), *({**entry, **own} for entry in entries("x"))],
        "/v1/connect/intentions": [intention],
        "/v1/connect/intentions/{id}": [intention],
        "/v1/connect/intentions/exact": [{"Action": "allow"}],
        "/v1/internal/service-virtual-ip": [{"ServiceName": "web", "ManualVIPs": ["10.1.1.1"]}],
        "/v1/kv/{key}": [b"x"],
        "/v1/namespace": [{"Name": team.namespace}],
        "/v1/namespace/{name}": [{"Name": team.namespace}],
        "/v1/query/{id}": [{"Service": {"Service": "web"}}],
        "/v1/txn": [
            *([{"KV": {"Verb": verb, "Key": "k", **more}}] for verb in kv_verbs for more in ({}, own)),
            *([{"Service": {"Verb": verb, "Node": "n1", "Service": {**service, **own}}}] for verb in ("get", "delete")),
            *([{"Check": {"Verb": verb, "Check": {"Node": "n1", **check, **own}}}] for verb in ("get", "set")),
        ],
    }
    return others.get(path, [{}])


def ways_to_name(namespace: str) -> list[tuple[str, dict[str, str]]]:
    return [(f"ns={namespace}", {}), ("", {"X-Consul-Namespace": namespace}), ("ns=*", {})]


def list_operations(cluster: Cluster) -> list[tuple[str, str]]:
    paths = cluster.leader.json("GET", "/v1/openapi.json")["paths"]
    return [(method.upper(), path) for path, methods in paths.items() for method in methods]


def test_no_route_shows_anything(cluster, witness):
    victim, secret = witness.victim, witness.stranger.secret
    paths = [path for method, path in list_operations(cluster) if method == "GET" and path != "/v1/openapi.json"]
    for path, agent in itertools.product(paths, witness.agents):
        is_slow = path.endswith(("/monitor", "/stream", "/snapshot", "/host", "/check", "/keyring")) or "/tap/" in path
        for target, query in itertools.product(fill_path(path, victim), query_of(path, victim.namespace)):
            for naming, headers in (*ways_to_name(victim.namespace), (f"cached&ns={victim.namespace}", {}), ("", {})):
                url = f"{target}?{query}&{naming}"
                for token in (
                    (secret,) if is_slow else (ROOT, secret) if "/ui/" in path else (ROOT, ROOT, secret, secret)
                ):
                    status, text = agent.send("GET", url, token, **headers)
                    witness.note(path, token, text, url)
                    if token == secret and path.startswith(SECRET_REFUSED) and (naming or headers):
                        assert status in (400, 403), url
    expected = {path for path in paths if path.startswith(SHOWN_BY_HTTP) and path not in ABOUT_NODES}
    assert expected - witness.shown == set()


def test_no_route_changes_anything(cluster, witness):
    victim = witness.victim
    operations = [row for row in list_operations(cluster) if row[0] != "GET" and row[1] != "/v1/acl/logout"]
    for (method, path), agent in itertools.product(operations, witness.agents):
        bodies = [None] if method == "DELETE" else bodies_of(path, victim)
        for target, query, body in itertools.product(fill_path(path, victim), query_of(path, victim.namespace), bodies):
            ways = ways_to_name(victim.namespace)
            if victim.namespace in str(body) or re.search(r"[0-9a-f]{8}-", f"{target} {body}"):
                ways += [("", {}), (f"ns={witness.stranger.namespace}", {})]
            for naming, headers in ways:
                url = f"{target}?{query}&{naming}&enable=true"
                status, text = agent.send(method, url, witness.stranger.secret, body, **headers)
                witness.note(f"{method} {path}", witness.stranger.secret, text, (url, body))
                if body not in (None, {}) and naming == f"ns={victim.namespace}":
                    assert status != 400 or "name" in text.lower(), f"the walk's body is invalid: {url} {body} {text}"


# RPC

SHOWN_BY_RPC = ("KVS.Get", "KVS.List", "KVS.History", "Session.", "Health.", "Txn.Read", "DiscoveryChain.")
SHOWN_BY_RPC += ("Catalog.Node", "Catalog.Service", "ConfigEntry.Get", "Internal.Node", "Internal.ServiceDump")
SHOWN_BY_RPC += ("ACL.TokenRead", "ACL.PolicyRead", "ACL.RoleRead", "ACL.BindingRuleRead", "Intention.List")
OPERATIONS = {
    "KVS": ("set", "delete-tree", "cas"),
    "Session": ("create", "destroy"),
    "ConfigEntry": ("upsert", "delete"),
    "Intention": ("create", "update", "upsert", "delete"),
    "PreparedQuery": ("update", "delete"),
    "Txn": ("get", "get-tree", "set", "delete"),
    "Namespace": ("upsert", "mark-deleted", "purge"),
}


def signing_request(cluster: Cluster, namespace: str) -> str:
    domain = cluster.leader.json("GET", "/v1/connect/ca/roots")["TrustDomain"]
    return create_request(generate_key(), ServiceIdentity(domain, namespace, "dc1", "web"))


def values_of(method: str, team: Team, csr: str) -> dict[str, typing.Any]:
    """Return what a call about a team's rows has in its fields, by their names or by struct and name."""
    namespace, gateway = team.namespace, "Gateway" in method
    return {
        **dict.fromkeys(("name", "service", "service_name", "service_id"), "out" if gateway else "web"),
        **dict.fromkeys(("namespace", "source_ns", "destination_ns", "evaluate_in_namespace"), namespace),
        **dict.fromkeys(("auth_method_name", "auth_method", "ACLAuthMethod.name"), "shared"),
        **dict.fromkeys(("token_id", "accessor_id", "accessor_ids"), team.token),
        **dict.fromkeys(("policy_id", "policy_ids", "ACLPolicy.id", "ACLLink.id"), team.policy),
        **dict.fromkeys(("role_id", "role_ids", "ACLRole.id"), team.role),
        **dict.fromkeys(("binding_rule_id", "ACLBindingRule.id"), team.rule),
        **dict.fromkeys(("session_id", "Session.id"), team.session),
        **dict.fromkeys(("query_id", "query_id_or_name", "PreparedQuery.id"), team.query),
        **dict.fromkeys(("intention_id", "Intention.id"), team.intention),
        **dict.fromkeys(("Namespace.name", "NamespaceQuery.name"), namespace),
        **dict.fromkeys(("source_name", "destination_name"), "web"),
        "key": "k",
        "node": "n1",
        "nodes": "a3",
        "state": "any",
        "check_id": "web-up",
        "NodeService.id": "web",
        "token_id_type": "accessor",
        "action": "allow",
        "csr": csr,
        "datacenter": "dc1",
        "include_global": True,
        "ConfigEntryQuery.kind": "service-defaults",
        "kinds": "service-defaults",
        "skip_node_update": True,
        "IntentionQueryMatch.type": "destination",
        "entry": parse_entry({**entries("x")[0], "Namespace": namespace}),
    }


ROWS = (
    *("dir_ent", "session", "acl_token", "policy", "policies", "role", "auth_method", "binding_rule", "intention"),
    *("row", "query", "match", "entries", "exact", "check", "service"),
)
"""The fields of arguments that hold the rows which a call is about."""


def build(cls: type[Wire], values: dict[str, typing.Any], only: str = "") -> Wire:
    """Return a struct with the values that it has fields for; of an operation in a transaction, `only` one member."""
    made = {}
    for item in fields_of(cls):
        is_list = typing.get_origin(item.kind) is list
        kind = unwrap(typing.get_args(item.kind)[0], [])[0] if is_list else item.kind
        value = values.get(f"{cls.__name__}.{item.attribute}", values.get(item.attribute))
        if kind is TxnOp:
            made["ops"] = [build(TxnOp, values, values["member"])]
        elif isinstance(kind, type) and issubclass(kind, Wire):
            if item.attribute == only if only else item.attribute in ROWS:
                made[item.attribute] = [build(kind, values)] if is_list else build(kind, values)
        elif value is not None and (kind is typing.Any or isinstance(value, typing.get_origin(kind) or kind)):
            made[item.attribute] = [value] if is_list else value
    return cls(**made)


async def test_no_rpc_method_shows_or_changes_anything(cluster, witness):
    victim, pool = witness.victim, Pool()
    csr = signing_request(cluster, victim.namespace)
    servers = [f"{server.agent.host}:{server.agent.ports['server']}" for server in cluster.agents[:2]]
    try:
        for (name, method), server in itertools.product(METHODS.items(), servers):
            is_read = issubclass(method.args, Query) and method.service != "Operator" and "Keyring" not in name
            is_read = is_read and name not in ("Internal.EventFire", "ACL.BootstrapTokens")
            members = ("kv", "service", "check", "session") if method.service == "Txn" else ("",)
            namings = (victim.namespace, "*", "") if is_read else (victim.namespace, "*")
            for op, member, named in itertools.product(OPERATIONS.get(method.service, ("",)), members, namings):
                for token, is_stale in itertools.product((ROOT, witness.stranger.secret), (False, True)):
                    if name == "ACL.Logout" or (not is_read and (token == ROOT or is_stale)):
                        continue
                    values = {**values_of(name, victim, csr), "namespace": named, "member": member, "op": op}
                    args = build(
                        method.args,
                        {**values, "verb": op, f"{method.args.__name__}.token": token} | {"allow_stale": is_stale},
                    )
                    try:
                        reply = await pool.call(server, name, args)
                    except RpcError as error:
                        reply = error.text
                    else:
                        assert "Sign" not in name, name
                    witness.note(name, token, repr(reply), args)
    finally:
        await pool.close()
    expected = {name for name in METHODS if name.startswith(SHOWN_BY_RPC)} - {"Session.Apply", "KVS.ListAt"}
    assert expected - witness.shown == set()


# gRPC and DNS

_PUBLIC = "/hashicorp.consul."
_SUBSCRIBE = "/subscribe.StateChangeSubscription/Subscribe"
_XDS = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
_PEERING = f"{_PUBLIC}internal.peering.PeeringService/"


def grpc_requests(namespace: str, csr: str, token: str, node: str) -> dict[str, bytes]:
    """Return a request for each method, by the field numbers of the public definitions."""
    metadata = b"".join(
        field(1, field(1, key) + field(2, field(3, value)))
        for key, value in (("namespace", namespace), ("node_name", node))
    )
    envoy = field(1, "web-sidecar-proxy") + field(3, metadata)
    return {
        f"{_PUBLIC}connectca.ConnectCAService/Sign": field(1, csr),
        f"{_PUBLIC}connectca.ConnectCAService/WatchRoots": b"",
        f"{_PUBLIC}dataplane.DataplaneService/GetEnvoyBootstrapParams": (
            field(2, node) + field(3, "web-sidecar-proxy") + field(5, namespace)
        ),
        f"{_PUBLIC}dataplane.DataplaneService/GetSupportedDataplaneFeatures": b"",
        f"{_PUBLIC}serverdiscovery.ServerDiscoveryService/WatchServers": b"",
        f"{_PUBLIC}acl.ACLService/Login": field(1, "shared") + field(2, "a.b.c") + field(4, namespace),
        f"{_PUBLIC}acl.ACLService/Logout": field(1, "unknown"),
        f"{_PUBLIC}dns.DNSService/Query": field(1, DNSRecord.question("web.service.consul", "SRV").pack())
        + field(2, 1),
        _XDS: field(1, envoy) + field(2, "type.googleapis.com/envoy.config.cluster.v3.Cluster"),
        "/lictor.mesh.PodProxies/DeltaAggregatedResources": field(1, envoy),
        "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs": field(1, field(1, envoy)),
        f"{_PUBLIC}internal.peerstream.PeerStreamService/ExchangeSecret": b"",
        f"{_PUBLIC}internal.peerstream.PeerStreamService/StreamResources": b"",
        _SUBSCRIBE: field(1, 1) + field(3, token) + field(10, field(1, "web") + field(2, namespace)),
        **{f"{_PEERING}{name}": field(1, "web") for name in ("PeeringList", "PeeringRead", "TrustBundleRead")},
        f"{_PEERING}TrustBundleListByService": field(1, "web") + field(2, namespace),
    }


async def first_answer(channel, method: str, request: bytes, token: str, namespace: str) -> str:
    """Return the first message of a call, or its error; the operator's may take longer."""
    metadata = (("x-consul-token", token), ("x-consul-namespace", namespace))
    call = channel.stream_stream(method)(metadata=metadata, timeout=10 if token == ROOT else 1)
    try:
        await call.write(request)
        if "Delta" not in method:
            await call.done_writing()
        message = await call.read()
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return f"error: {await call.details()}"
    finally:
        call.cancel()
    if "dns" in method and message:
        return str(DNSRecord.parse(message[message.index(b"\x00\x01", 4) - 4 :]))
    return repr(message)


async def test_no_grpc_method_shows_anything(cluster, witness):
    namespace = witness.victim.namespace
    csr = signing_request(cluster, namespace)
    for connection, token in itertools.product(cluster.agents, (ROOT, witness.stranger.secret)):
        agent = connection.agent
        server = cluster.leader.agent if connection is cluster.client else agent
        async with (
            grpc.aio.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as public,
            rpc_port_channel(server.ports["server"], server.host) as internal,
        ):
            for method, request in grpc_requests(namespace, csr, token, f"a{agent.host[-1]}").items():
                channel = internal if method.startswith((_SUBSCRIBE, _PEERING)) else public
                if token == ROOT and ("lictor" in method or "accesslog" in method or "peerstream" in method):
                    continue
                answer = await first_answer(channel, method, request, token, namespace)
                witness.note(method.rpartition("/")[2], token, answer)
                if method.endswith("/Sign") and connection is not cluster.client:
                    assert ("BEGIN CERTIFICATE" in answer) == (token == ROOT), answer
    assert witness.shown >= {"Subscribe", "Query", "DeltaAggregatedResources"}


def test_no_dns_name_shows_anything(cluster, witness):
    namespace = witness.victim.namespace
    places = f"{namespace}.ns", f"{namespace}.ns.default.ap", f"{namespace}.ns.dc1.dc", f"{namespace}.dc1"
    kinds = "web.service", "v1.web.service", "_web._v1.service", "web.connect", "web.ingress"
    names = [f"{kind}.{place}.consul" for kind in kinds for place in places]
    names += [f"in-{namespace}.query.consul", f"{'.'.join(address(namespace).split('.')[::-1])}.in-addr.arpa"]
    virtual = f"web.virtual.{namespace}.ns.consul"
    for token, connection in itertools.product((ROOT, witness.stranger.secret, ROOT), cluster.agents):
        connection.json("PUT", "/v1/agent/token/dns", {"Token": token})
        for name, _ in itertools.product((*names, virtual, "web.service.consul"), range(3)):
            question = DNSRecord.question(name, "PTR" if name.endswith("arpa") else "SRV" if name[0] == "_" else "A")
            answer = DNSRecord.parse(question.send("127.0.0.1", connection.agent.ports["dns"], timeout=10))
            witness.note(name, token, str(answer))
            if name == virtual or name.endswith("arpa"):
                assert bool(answer.rr) == (token == ROOT), name
    assert {name for name in names if "connect" not in name and "arpa" not in name} - witness.shown == set()
