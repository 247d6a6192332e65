"""Routes and intentions that an earlier release has translated keep their meaning."""

import json

import msgspec
import pytest

from mesh.dialects import has_kubernetes_dialect
from mesh.documents import translation
from mesh.documents.compat import istio_rules
from mesh.policies.rules import rules_of
from model.structs.catalog import NodeService, ServiceConnect, ServiceRef
from server.endpoints.mesh.intentions import intentions_to
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.leader.config_secondary import Secondary

ROUTE = {"match": [{"withoutHeaders": {"x-env": {"exact": "live"}}}], "route": [{"destination": {"host": "staging"}}]}
SERVER = {"port": {"number": 8080, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
SPECS = {
    "Gateway": {"selector": {"istio": "ingressgateway"}, "servers": [SERVER]},
    "VirtualService": {"hosts": ["web"], "gateways": ["mesh", "edge"], "http": [ROUTE]},
}
ENTRIES = [("service-router", "web"), ("http-route", "edge")]


async def write_documents(server, specs=SPECS, group="networking"):
    common = {"apiVersion": f"{group}.istio.io/v1", "metadata": {"name": "edge"}}
    body = {"Documents": [{"Document": {**common, "kind": kind, "spec": spec}} for kind, spec in specs.items()]}
    reply = await server.call("ConfigEntry.ApplyDocuments", body=json.dumps(body).encode())
    assert json.loads(reply.body)["Written"], reply.body


@pytest.fixture
async def server():
    server = MeshServer()
    await server.ca.initialize()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(translation, "with_kubernetes_dialect", lambda entry: entry)
        await write_documents(server)
    assert not any(has_kubernetes_dialect(server.store.config_entries.get(*key)[0]) for key in ENTRIES)
    return server


@pytest.mark.parametrize(("kind", "name"), ENTRIES)
async def test_reads_replication_and_the_next_write_add_the_mark(server, kind, name):
    assert has_kubernetes_dialect((await server.call("ConfigEntry.Get", kind=kind, name=name)).entry)
    secondary = Secondary(server)
    await secondary.copy()
    assert has_kubernetes_dialect(secondary.store.config_entries.get(kind, name)[0])
    await write_documents(server)
    assert has_kubernetes_dialect(server.store.config_entries.get(kind, name)[0])


async def test_a_chain_has_the_mark_until_its_router_is_replaced_by_hand(server):
    async def is_marked():
        chain = (await server.call("DiscoveryChain.Get", name="web")).chain
        return chain.nodes[chain.start_node].routes[0].has_kubernetes_dialect

    assert await is_marked()
    router, _ = server.store.config_entries.get("service-router", "web")
    await server.call("ConfigEntry.Apply", entry=msgspec.structs.replace(router, meta={"by": "hand"}))
    assert not await is_marked()


async def test_not_values_in_intentions_allow_absent_headers_whichever_release_translated_them(server):
    native = NodeService(service="native", port=80, connect=ServiceConnect(native=True))  # Policies become intentions.
    await server.call("Catalog.Register", node="host", address="10.0.0.1", service=native)
    conditions = [{"key": f"request.headers[{name}]", "notValues": ["guest"]} for name in "ab"]
    specs = {"AuthorizationPolicy": {"selector": {"matchLabels": {"app": "web"}}, "rules": [{"when": conditions}]}}

    def list_absent_headers(sources):
        allowing = [row for source in sources for row in source.permissions or () if row.action == "allow"]
        return sorted("".join(header.name for header in row.http.header if header.present) for row in allowing)

    def read_stored_and_enforced():
        entry, _ = server.store.config_entries.get("service-intentions", "web")
        enforced, _ = intentions_to(server.store, ServiceRef("web"), None)
        return list_absent_headers(entry.sources), list_absent_headers(enforced)

    translate = istio_rules._RuleBuilder._translate
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(istio_rules._RuleBuilder, "_translate", lambda *arguments: translate(*arguments)[:1])
        await write_documents(server, specs, "security")
    variants = ["", "a", "ab", "b"]
    assert read_stored_and_enforced() == ([""], variants)
    await write_documents(server, specs, "security")
    assert read_stored_and_enforced() == (variants, variants)


async def test_a_translated_permission_with_a_token_leaves_other_requests_to_later_ones(server):
    native = NodeService(service="native", port=80, connect=ServiceConnect(native=True))  # Policies become intentions.
    await server.call("Catalog.Register", node="host", address="10.0.0.1", service=native)
    rules = [{"from": [{"source": {"requestPrincipals": ["login/*"]}}]}, {"to": [{"operation": {"paths": ["/open"]}}]}]
    specs = {
        "RequestAuthentication": {"jwtRules": [{"issuer": "login", "jwksUri": "https://login.example/keys"}]},
        "AuthorizationPolicy": {"selector": {"matchLabels": {"app": "web"}}, "rules": rules},
    }

    def list_finality():
        enforced, _ = intentions_to(server.store, ServiceRef("web"), None)
        return {item.is_final for rule in rules_of(enforced) for item in rule.permissions if item.jwt}

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(translation, "with_kubernetes_dialect", lambda entry: entry)
        await write_documents(server, specs, "security")
    entry, _ = server.store.config_entries.get("service-intentions", "web")
    assert not has_kubernetes_dialect(entry)
    assert list_finality() == {False}
    await server.call("ConfigEntry.Apply", entry=msgspec.structs.replace(entry, meta={"by": "hand"}))
    assert list_finality() == {True}
