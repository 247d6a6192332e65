"""Code for proxies needs mesh:write, or is kept out of Envoys that hold the keys of others."""

import json
from typing import Any

import pytest

from mesh.proxy_code import UNPRIVILEGED, is_marked, is_raw_setting
from mesh.services.central_defaults import with_defaults
from mesh.snapshot.settings import PROXY_KEYS, UPSTREAM_KEYS
from model.errors import classify
from model.feature_gates import RESTRICT_PROXY_CODE
from model.go.weak_decode import decode_weakly
from model.parsers.config_entry_input import parse_entry
from model.structs.catalog import NodeService
from model.structs.txn import TxnOp, TxnServiceOp
from server.endpoints.operator.feature_gates import is_enabled
from server.leader.housekeeping import Housekeeping
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal

LUA = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- one"}}
WASM_CODE = {"VmConfig": {"Code": {"Local": {"Filename": "/a.wasm"}}}}
WASM = {"Name": "builtin/wasm", "Arguments": {"Protocol": "http", "ListenerType": "inbound", "PluginConfig": WASM_CODE}}
PATCH = {"ResourceFilter": {"ResourceType": "cluster", "TrafficDirection": "inbound"}, "Op": "remove", "Path": "/name"}
OVERRIDE = {"Name": "builtin/property-override", "Arguments": {"Patches": [PATCH]}}
OTEL = {"GrpcService": {"Target": {"URI": "127.0.0.1:4317"}}, "Body": "%ENVIRONMENT(HOME)%"}
ENTRY_CODE: list[dict[str, Any]] = [
    *({"EnvoyExtensions": [extension]} for extension in (LUA, WASM, OVERRIDE)),
    {"UpstreamConfig": {"Defaults": {"EnvoyClusterJSON": "{}"}}},
    {"UpstreamConfig": {"Overrides": [{"Name": "db", "EnvoyListenerJSON": "{}"}]}},
    {"EnvoyExtensions": [{"Name": "builtin/otel-access-logging", "Arguments": {"Config": OTEL}}]},
]
PROXY_CODE: list[dict[str, Any]] = [
    {"EnvoyExtensions": [LUA]},
    {"Config": {"envoy_local_cluster_json": "{}"}},
    {"Config": {"EnvoyPublicListenerJSON": "{}"}},
    {"Config": {"ENVOY_BOOTSTRAP_JSON_TPL": "{}"}},
    {"Config": {"envoy_tracing_j\N{LATIN SMALL LETTER LONG S}on": "{}"}},  # Go's decoders fold it to an s.
    {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 1, "Config": {"Envoy_Cluster_Json": "{}"}}]},
    {"AccessLogs": {"Enabled": True, "Type": "file", "Path": "/var/log/web"}},
    {"AccessLogs": {"Enabled": True, "TextFormat": "%ENVIRONMENT(HOME)%"}},
    {"AccessLogs": {"Enabled": True, "JSONFormat": r'{"home": "\u0025\u0045NVIRONMENT(HOME)%"}'}},
    {"AccessLogs": {"Path": "/var/log/web"}},  # The central settings may enable them.
    {"AccessLogs": {"TextFormat": "%ENVIRONMENT(HOME)%"}},
]


async def server_and_token(is_restricted: bool, **node_meta: str) -> tuple[AclServer, str]:
    server = await acl_server()
    await server.policy("web", 'service_prefix "web" { policy = "write" }')
    await server.call("Operator.FeatureGateSet", name=RESTRICT_PROXY_CODE, enabled=is_restricted, token=ROOT)
    await server.call("Catalog.Register", node="n", address="10.0.0.1", node_meta=node_meta, token=ROOT)
    return server, (await server.token("web")).secret_id


async def write_defaults(server: AclServer, token: str, fields: dict[str, Any], by: str = "entry") -> Any:
    """Write the defaults of web, and return them as they are stored."""
    entry = {"Kind": "service-defaults", "Name": "web", **fields}
    if by == "entry":
        await server.call("ConfigEntry.Apply", entry=parse_entry(entry), token=token)
    else:
        document = {"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceDefaults", "spec": fields}
        body = {"Documents": [{"Document": {**document, "metadata": {"name": "web"}}}]}
        await server.call("ConfigEntry.ApplyDocuments", body=json.dumps(body).encode(), token=token)
    return server.store.config_entries.get("service-defaults", "web")[0]


def proxy(fields: dict[str, Any], kind: str = "connect-proxy") -> NodeService:
    destination = {"DestinationServiceName": "web"} if kind == "connect-proxy" else {}
    return decode_weakly(NodeService, {"Service": "web-proxy", "Kind": kind, "Port": 1, "Proxy": destination | fields})


async def register(server: AclServer, token: str, service: NodeService, by: str = "catalog") -> None:
    if by == "catalog":
        await server.call("Catalog.Register", node="n", skip_node_update=True, service=service, token=token)
        return
    reply = await server.call(
        "Txn.Apply", ops=[TxnOp(service=TxnServiceOp(verb="set", node="n", service=service))], token=token
    )
    if reply.errors:
        raise classify(reply.errors[0].what)


def test_every_setting_with_json_is_raw() -> None:
    keys = (*PROXY_KEYS, *UPSTREAM_KEYS)
    assert [key for key in keys if is_raw_setting(key)] == [key for key in keys if "json" in key] != []


@pytest.mark.parametrize("by", ["entry", "document"])
@pytest.mark.parametrize("fields", ENTRY_CODE)
async def test_code_in_defaults_needs_mesh_write_under_the_gate(fields: dict[str, Any], by: str) -> None:
    server, token = await server_and_token(True)
    assert "'mesh:write', which code for a proxy needs" in await refusal(write_defaults(server, token, fields, by))
    assert not any(row.key.startswith("lictor-doc") for row in server.store.metadata.rows)
    assert await write_defaults(server, token, {"Protocol": "http"}, by)
    assert not is_marked((await write_defaults(server, ROOT, fields, by)).meta)


@pytest.mark.parametrize("by", ["catalog", "txn"])
@pytest.mark.parametrize("fields", PROXY_CODE)
async def test_code_in_the_catalog_needs_mesh_write_under_the_gate(fields: dict[str, Any], by: str) -> None:
    server, token = await server_and_token(True)
    assert "mesh:write" in await refusal(register(server, token, proxy(fields), by))
    await register(server, token, proxy({"Config": {"envoy_prometheus_bind_addr": ":1", "envoy_tracing_json": ""}}), by)
    await register(server, ROOT, proxy(fields), by)
    await register(server, token, proxy(fields), by)  # An agent sends the same again with each check.


@pytest.mark.parametrize(
    ("is_restricted", "logs"), [(True, {"TextFormat": "%REQ(:PATH)%"}), (False, {"Type": "file", "Path": "/log"})]
)
async def test_sidecars_keep_their_access_logs(is_restricted: bool, logs: dict[str, Any]) -> None:
    server, token = await server_and_token(is_restricted)
    await register(server, token, proxy({"AccessLogs": {"Enabled": True, **logs}}))
    assert server.store.catalog.instance("n", "web-proxy")


async def test_agents_sync_proxies_with_central_code_under_the_gate() -> None:
    server, token = await server_and_token(True)
    common: dict[str, Any] = {"Kind": "proxy-defaults", "Name": "global", "Config": {"envoy_tracing_json": "{}"}}
    common |= PROXY_CODE[6]
    await server.call("ConfigEntry.Apply", entry=parse_entry(common), token=ROOT)
    await write_defaults(server, ROOT, {"Mode": "transparent", **ENTRY_CODE[0], **ENTRY_CODE[3]})
    defaults = await server.call("ConfigEntry.ResolveServiceConfig", name="web", token=token)
    await register(server, token, with_defaults(proxy({"AccessLogs": {"TextFormat": "%BYTES_SENT%"}}), defaults))
    assert server.store.catalog.instance("n", "web-proxy")


@pytest.mark.parametrize("by", ["entry", "document"])
async def test_unprivileged_code_is_marked_without_the_gate(by: str) -> None:
    server, token = await server_and_token(False)
    assert is_marked((await write_defaults(server, token, ENTRY_CODE[0], by)).meta)
    assert is_marked((await write_defaults(server, token, {**ENTRY_CODE[0], "Protocol": "http"}, by)).meta)
    defaults = await server.call("ConfigEntry.ResolveServiceConfig", name="web", token=token)
    assert is_marked(with_defaults(proxy({"Config": {UNPRIVILEGED: None}}), defaults).proxy.config)
    assert not is_marked((await write_defaults(server, token, {"Protocol": "http"}, by)).meta)


async def test_code_that_mesh_write_has_written_stays_unmarked_until_it_changes() -> None:
    server, token = await server_and_token(False)
    await write_defaults(server, token, ENTRY_CODE[0])
    assert not is_marked((await write_defaults(server, ROOT, ENTRY_CODE[0])).meta)
    assert not is_marked((await write_defaults(server, token, {**ENTRY_CODE[0], "Protocol": "http"})).meta)
    assert is_marked((await write_defaults(server, token, ENTRY_CODE[1])).meta)


@pytest.mark.parametrize("kind", ["terminating-gateway", "api-gateway"])
async def test_code_for_gateways_with_keys_needs_mesh_write_without_the_gate(kind: str) -> None:
    server, token = await server_and_token(False)
    await register(server, token, proxy(PROXY_CODE[1]))
    assert "mesh:write" in await refusal(register(server, token, proxy(PROXY_CODE[1], kind)))
    await register(server, token, NodeService(service="web", kind=kind, port=1))
    assert "mesh:write" in await refusal(write_defaults(server, token, ENTRY_CODE[0]))


async def test_code_for_pods_needs_mesh_write_or_the_mark_without_the_gate() -> None:
    server, token = await server_and_token(False, **{"synthetic-node": "true"})
    await write_defaults(server, token, ENTRY_CODE[0])
    await register(server, token, proxy({**PROXY_CODE[0], "Config": {UNPRIVILEGED: True}}))
    assert "mesh:write" in await refusal(register(server, token, proxy(PROXY_CODE[0])))


@pytest.mark.parametrize("is_new", [True, False])
async def test_the_gate_is_enabled_by_default_only_in_a_new_datacenter(is_new: bool) -> None:
    server = await acl_server()
    if not is_new:
        await server.call("Catalog.Register", node="n", address="10.0.0.1", token=ROOT)
    for _ in range(2):  # The second leader finds existing state.
        await Housekeeping(server).set_markers()
        (gate,) = (await server.call("Operator.FeatureGates", name=RESTRICT_PROXY_CODE, token=ROOT)).features
        assert (gate.effective_enabled, gate.policy_index) == (is_new, 0)
    await server.call("Operator.FeatureGateSet", name=RESTRICT_PROXY_CODE, enabled=not is_new, token=ROOT)
    assert is_enabled(server.store, RESTRICT_PROXY_CODE) is not is_new
