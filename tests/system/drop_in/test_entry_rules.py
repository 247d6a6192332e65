"""Which entries are accepted and how they are stored, the case of their names, and the chains that they compile to."""

import base64
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.mesh import Mesh, ask
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    return server


def refusal(server, kind, name, **fields):
    response = server.send("PUT", "config", {"Kind": kind, "Name": name, **fields})
    assert response.status == 500, response.text
    return response.text


def spellings(server, kind, name):
    return [entry["Name"] for entry in server.get(f"config/{kind}") if entry["Name"].lower() == name]


def test_methods_of_permissions_are_stored_in_upper_case(server):
    permissions = [{"Action": "deny", "HTTP": {"Methods": ["post"]}}]
    server.write_entry("service-intentions", "methods", Sources=[{"Name": "a", "Permissions": permissions}])
    server.put("connect/intentions/exact?source=b&destination=methods", {"Permissions": permissions})
    sources = server.get("config/service-intentions/methods")["Sources"]
    assert [source["Permissions"][0]["HTTP"]["Methods"] for source in sources] == [["POST"], ["POST"]]


def test_the_source_of_wasm_code_is_validated(server):
    def fields(**code):
        arguments = {"Protocol": "http", "ListenerType": "inbound", "PluginConfig": {"VmConfig": {"Code": code}}}
        return {"EnvoyExtensions": [{"Name": "builtin/wasm", "Arguments": arguments}]}

    leftover = {"SHA256": "0" * 64}
    server.write_entry("service-defaults", "plugged", **fields(Local={"Filename": "/a.wasm"}, Remote=leftover))
    source = {"Service": {"Name": "files"}, "URI": "https://files/a.wasm"}
    retries = {"RetryBackOff": {"BaseInterval": "10s", "MaxInterval": "5s"}}
    remote = {**leftover, "HttpURI": source, "RetryPolicy": retries}
    assert "RetryBackOff.MaxInterval" in refusal(server, "service-defaults", "plugged", **fields(Remote=remote))


def test_a_denial_for_all_peers_is_refused(server):
    sources = [{"Name": "*", "Peer": "*", "Action": "deny"}]
    assert "cannot use wildcard" in refusal(server, "service-intentions", "peers", Sources=sources)


def test_a_permission_with_only_empty_lists_is_refused(server):
    permissions = [{"Action": "allow", "HTTP": {"Methods": [], "Header": []}}]
    sources = [{"Name": "a", "Permissions": permissions}]
    assert "HTTP should not be empty" in refusal(server, "service-intentions", "open", Sources=sources)
    response = server.send("PUT", "connect/intentions/exact?source=a&destination=open", {"Permissions": permissions})
    assert "HTTP should not be empty" in response.text


def test_an_empty_failover_target_is_ignored(server):
    server.write_entry("service-resolver", "sparse", Failover={"*": {"Targets": [{}, {"Service": "spare"}]}})
    assert len(server.get("discovery-chain/sparse")["Chain"]["Targets"]) == 2


def test_settings_for_upstreams_are_normalized(server):
    settings = {"Protocol": "HTTP", "ConnectTimeoutMs": -1}
    section = {"Defaults": settings, "Overrides": [{"Name": "db", **settings}]}
    server.write_entry("service-defaults", "caller", UpstreamConfig=section)
    stored = server.get("config/service-defaults/caller")["UpstreamConfig"]
    for item in (stored["Defaults"], *stored["Overrides"]):
        assert (item["Protocol"], item.get("ConnectTimeoutMs")) == ("http", None)


def test_an_entry_is_found_replaced_and_deleted_in_any_case(server):
    server.put("agent/service/register", {"Name": "cased"})
    server.until(lambda: server.get("catalog/service/cased"))
    server.write_entry("service-defaults", "cased", Protocol="grpc")
    assert server.get("config/service-defaults/CASED")["Protocol"] == "grpc"
    assert server.get("config/proxy-defaults/Global")["Name"] == "global"
    assert server.put("config?cas=0", {"Kind": "service-defaults", "Name": "Cased"}) is False
    server.write_entry("service-defaults", "Cased", Protocol="http2")
    assert len(spellings(server, "service-defaults", "cased")) == 1
    assert server.get("discovery-chain/cased")["Chain"]["Protocol"] == "http2"
    server.call("DELETE", "config/service-defaults/CASED")
    assert not spellings(server, "service-defaults", "cased")


def test_intentions_in_another_case_replace_the_earlier_ones(server):
    server.write_entry("service-intentions", "vault", Sources=[{"Name": "old", "Action": "allow"}])
    server.write_entry("service-intentions", "Vault", Sources=[{"Name": "*", "Action": "deny"}])
    matches = server.get("connect/intentions/match?by=destination&name=vault")["vault"]
    assert [item["SourceName"] for item in matches] == ["*"]


def test_a_blocking_read_sees_an_entry_in_another_case(server):
    index = server.send("GET", "config/service-resolver/Awaited").headers["X-Consul-Index"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(server.get, f"config/service-resolver/Awaited?index={index}&wait=5m")
        server.write_entry("service-resolver", "AWAITED")
        assert waiting.result()["Name"] == "AWAITED"


def test_a_write_corrects_the_spelling_to_that_of_the_service(server):
    server.put("agent/service/register", {"Name": "Ledger"})
    server.until(lambda: server.get("catalog/service/Ledger"))
    server.write_entry("service-defaults", "ledger", Protocol="grpc")
    server.write_entry("service-defaults", "Ledger", Protocol="grpc")
    assert spellings(server, "service-defaults", "ledger") == ["Ledger"]


def test_another_spelling_needs_permission_for_the_stored_one(lictor_only, lab):
    server = lab.start_server(acl=acl_settings())
    server.write_entry("service-defaults", "web", Protocol="grpc")
    token = server.create_token('service "WEB" { policy = "write" }')
    assert server.send("GET", "config/service-defaults/WEB", token=token).status == 404
    assert server.send("DELETE", "config/service-defaults/WEB", token=token).status == 403
    server.put("config", {"Kind": "service-defaults", "Name": "WEB"}, token)
    assert server.get("config/service-defaults/web")["Protocol"] == "grpc"


def test_nested_splits_round_up_and_the_last_change_of_a_header_wins(server):
    def changes(value):
        return {key: {"Set": {"x-by": value}, "Remove": ["x-gone"]} for key in ("RequestHeaders", "ResponseHeaders")}

    inner = [{"Weight": 25, "Service": "left", **changes("inner")}, {"Weight": 75, "Service": "right"}]
    server.write_entry("service-splitter", "inner", Splits=inner)
    outer = [{"Weight": 0.5, "Service": "inner", **changes("outer")}, {"Weight": 99.5, "Service": "rest"}]
    server.write_entry("service-splitter", "outer", Splits=outer)
    chain = server.get("discovery-chain/outer")["Chain"]
    split = chain["Nodes"][chain["StartNode"]]["Splits"][0]
    assert split["Weight"] == 0.13
    assert split["Definition"]["RequestHeaders"] == changes("inner")["RequestHeaders"]
    assert split["Definition"]["ResponseHeaders"] == changes("outer")["ResponseHeaders"]


def test_a_resolver_without_settings_leaves_the_chain_default(server):
    server.write_entry("service-resolver", "labelled", Meta={"team": "a"})
    assert server.get("discovery-chain/labelled")["Chain"]["Default"]


def test_defaults_without_a_protocol_fit_a_tcp_service(server):
    server.write_entry("service-defaults", "primary", Protocol="tcp")
    server.write_entry("service-defaults", "standby", MaxInboundConnections=9)
    server.write_entry("service-resolver", "primary", Failover={"*": {"Service": "standby"}})
    chain = server.get("discovery-chain/primary")["Chain"]
    assert (chain["Protocol"], len(chain["Targets"])) == ("tcp", 2)
    failover = {"*": {"Service": "without-defaults"}}
    assert "inconsistent protocols" in refusal(server, "service-resolver", "primary", Failover=failover)


def test_a_tcp_listener_relays_calls_to_services_that_inherit_or_take_up_http(server):
    ports = dict(zip(("inherits", "changes"), free_ports(2), strict=True))
    server.write_entry("service-defaults", "inherits", MaxInboundConnections=9)
    server.write_entry("service-defaults", "changes", Protocol="tcp")
    listeners = [{"Port": port, "Protocol": "tcp", "Services": [{"Name": name}]} for name, port in ports.items()]
    server.write_entry("ingress-gateway", "edge", Listeners=listeners)
    server.write_entry("service-defaults", "changes", Protocol="http")
    server.write_entry("ingress-gateway", "edge", Listeners=listeners)
    assert "does not match" in refusal(server, "service-router", "changes")
    assert "does not match" in refusal(server, "ingress-gateway", "second", Listeners=listeners)
    with Mesh(server, server.folder / "mesh") as mesh:
        for name in ports:
            mesh.service(name)
        gateway = {"Kind": "ingress-gateway", "Name": "edge", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
        server.put("agent/service/register", gateway)
        mesh.envoy("edge", "-proxy-id=edge")
        until(lambda: all(ask(port) == (200, name) for name, port in ports.items()))


def test_the_global_protocol_may_have_a_capital(lab):
    server = lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"Protocol": "http"})
    server.write_entry("service-router", "web")


def test_an_ejection_share_of_zero_is_kept(server):
    check = {"MaxEjectionPercent": 0, "BaseEjectionTime": 0}
    server.write_entry("service-defaults", "never-ejects", UpstreamConfig={"Defaults": {"PassiveHealthCheck": check}})
    stored = server.get("config/service-defaults/never-ejects")["UpstreamConfig"]["Defaults"]["PassiveHealthCheck"]
    assert {key: stored.get(key) for key in check} == check


def test_a_log_format_with_text_after_it_is_refused(server):
    logs = {"Enabled": True, "JSONFormat": '{"code": "%RESPONSE_CODE%"}}'}
    response = server.send("PUT", "config", {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
    assert (response.status, "invalid access log json" in response.text) == (500, True)


def test_inline_bytes_may_be_plain_pem(server):
    pem = "-----BEGIN CERTIFICATE-----\nYQ==\n-----END CERTIFICATE-----\n"
    cluster = {"TLSCertificates": {"TrustedCA": {"InlineBytes": pem}}}
    remote = {"URI": f"https://{server.address('http')}/keys", "JWKSCluster": cluster}
    server.write_entry("jwt-provider", "plain-pem", JSONWebKeySet={"Remote": remote})
    stored = server.get("config/jwt-provider/plain-pem")["JSONWebKeySet"]["Remote"]["JWKSCluster"]
    assert base64.b64decode(stored["TLSCertificates"]["TrustedCA"]["InlineBytes"]).decode() == pem


def test_peering_through_gateways_is_shown_while_it_is_off(server):
    server.put("config", {"Kind": "mesh", "Peering": {}})
    assert server.get("config/mesh/mesh")["Peering"] == {"PeerThroughMeshGateways": False}


def test_nested_weights_are_rounded_in_single_precision(server):
    for name, shares in (("halves", {"left": 50, "right": 50}), ("nested", {"halves": 99.99, "rest": 0.01})):
        splits = [{"Service": service, "Weight": weight} for service, weight in shares.items()]
        server.write_entry("service-splitter", name, Splits=splits)
    chain = server.get("discovery-chain/nested")["Chain"]
    assert [split["Weight"] for split in chain["Nodes"][chain["StartNode"]]["Splits"]] == [50, 50, 0.01]
