"""Requests about a team's rows, for every route, RPC method and gRPC method."""

import asyncio
import re
import typing
from urllib.parse import quote

import grpc
from dnslib import DNSRecord

from mesh.identity.certificates import create_request, generate_key
from mesh.naming import ServiceIdentity
from model.codec.wire import Wire, fields_of, unwrap
from model.parsers.config_entry_input import parse_entry
from model.structs.txn import TxnOp
from tests.support.protobuf import field
from tests.system.namespaces.teams import (
    ROOT,
    TEAM_RULES,
    Cluster,
    Team,
    auth_method,
    entries,
)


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
        "/v1/agent/connect/authorize": [{"Target": "web", "ClientCertURI": "spiffe://a.consul/ns/prod/dc/dc1/svc/x"}],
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


def list_operations(cluster: Cluster) -> list[tuple[str, str]]:
    paths = cluster.leader.json("GET", "/v1/openapi.json")["paths"]
    return [(method.upper(), path) for path, methods in paths.items() for method in methods]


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


_PUBLIC = "/hashicorp.consul."
SUBSCRIBE = "/subscribe.StateChangeSubscription/Subscribe"
XDS = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
PEERING = f"{_PUBLIC}internal.peering.PeeringService/"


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
        XDS: field(1, envoy) + field(2, "type.googleapis.com/envoy.config.cluster.v3.Cluster"),
        "/lictor.mesh.PodProxies/DeltaAggregatedResources": field(1, envoy),
        "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs": field(1, field(1, envoy)),
        f"{_PUBLIC}internal.peerstream.PeerStreamService/ExchangeSecret": b"",
        f"{_PUBLIC}internal.peerstream.PeerStreamService/StreamResources": b"",
        SUBSCRIBE: field(1, 1) + field(3, token) + field(10, field(1, "web") + field(2, namespace)),
        **{f"{PEERING}{name}": field(1, "web") for name in ("PeeringList", "PeeringRead", "TrustBundleRead")},
        **{f"{PEERING}{name}": b"" for name in ("GenerateToken", "Establish", "PeeringDelete")},
        f"{PEERING}TrustBundleListByService": field(1, "web") + field(2, namespace),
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
