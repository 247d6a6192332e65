"""Entries, intentions, discovery chains and peering tokens, through the API and the commands."""

import base64
import json

import pytest

from tests.support.process import free_ports
from tests.system.drop_in.lab import establish_peering

INTENTIONS = "connect/intentions"


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    return server


def test_a_failover_to_a_peer_has_the_connect_timeout(server):
    server.write_entry("service-resolver", "far", ConnectTimeout="15s", Failover={"*": {"Targets": [{"Peer": "p"}]}})
    targets = server.get("discovery-chain/far")["Chain"]["Targets"].values()
    assert [target["ConnectTimeout"] for target in targets] == ["15s", "15s"]


def test_a_splitter_hashes_even_if_its_first_split_does_not(server):
    hashing = {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}
    server.write_entry("service-resolver", "any", LoadBalancer={"Policy": "random"})
    server.write_entry("service-resolver", "sticky", LoadBalancer=hashing)
    server.write_entry("service-splitter", "both", Splits=[{"Weight": 50, "Service": x} for x in ("any", "sticky")])
    chain = server.get("discovery-chain/both")["Chain"]
    assert chain["Nodes"][chain["StartNode"]]["LoadBalancer"] == hashing


@pytest.mark.parametrize("body", [b"null", {"OverrideConnectTimeout": -1}, {"OverrideMeshGateway": {"Other": 1}}])
def test_meaningless_overrides_change_nothing(server, body):
    assert server.call("POST", "discovery-chain/plain", body) == server.get("discovery-chain/plain")


def test_empty_routes_and_padding_are_shown(server):
    server.write_entry("service-router", "empty")
    assert server.get("config/service-router/empty")["Routes"] is None
    server.write_entry("jwt-provider", "a", JSONWebKeySet={"Local": {"Filename": "a"}}, Forwarding={"HeaderName": "a"})
    assert server.get("config/jwt-provider/a")["Forwarding"]["PadForwardPayloadHeader"] is False


def test_an_entry_may_be_named_by_a_number_and_is_shown_with_escapes(server, tmp_path):
    file = tmp_path / "entry.hcl"
    file.write_text('kind = "service-defaults" name = 0 meta { team = "R&D" }')
    assert server.cli("config", "write", str(file)).stdout.endswith("service-defaults/0\n")
    assert r"R\u0026D" in server.cli("config", "read", "-kind=service-defaults", "-name=0").stdout


def test_a_repeated_key_in_json_causes_a_warning(lictor_only, server, tmp_path):
    file = tmp_path / "entry.json"
    file.write_text('{"Kind": "service-defaults", "Name": "twice", "Meta": {"a": "1"}, "Meta": {"b": "2"}}')
    assert "repeats a key" in server.cli("config", "write", str(file)).stderr


def test_a_repeated_list_in_json_is_refused(lictor_only, server, tmp_path):
    file, first = tmp_path / "entry.json", '[{"Name": "*", "Action": "allow"}]'
    file.write_text(f'{{"Kind": "service-intentions", "Name": "twice", "Sources": {first}, "Sources": []}}')
    assert "two lists named 'Sources'" in server.cli("config", "write", str(file)).stderr
    assert server.send("GET", "config/service-intentions/twice").status == 404


def test_the_service_of_a_peer_is_a_source_of_its_own(server):
    server.write_entry("service-intentions", "db", Sources=[{"Name": "guest", "Peer": "p", "Action": "allow"}])
    assert "allow" in server.cli("intention", "get", "peer:p/guest", "/db").stdout
    assert not server.get(f"{INTENTIONS}/match?by=source&name=guest")["guest"]


def test_a_write_of_an_intention_ignores_computed_fields(server):
    body = {"SourceName": "a", "DestinationName": "b", "Action": "deny", "CreatedAt": "", "UpdatedAt": "", "Hash": "?"}
    created = server.call("POST", INTENTIONS, body)
    server.put(f"{INTENTIONS}/{created['ID']}", body)
    server.put(f"{INTENTIONS}/exact?source=a&destination=b", body)


def test_deleting_an_empty_id_fails(server):
    assert server.send("DELETE", f"{INTENTIONS}/").status == 403


def test_the_file_of_an_intention_may_have_other_fields(server, tmp_path):
    file = tmp_path / "intention.json"
    file.write_text(json.dumps({"SourceName": "a", "DestinationName": "c", "Action": "deny", "Comment": "why"}))
    assert server.cli("intention", "create", "-file", str(file)).stdout == "Created: a => c (deny)\n"


def test_metadata_that_an_entry_cannot_take_is_reported(lictor_only, server):
    server.write_entry("service-intentions", "d", Sources=[{"Name": "a", "Action": "deny"}])
    assert "metadata is ignored" in server.cli("intention", "create", "-replace", "-meta=k=v", "a", "d").stderr


def test_a_token_may_name_any_host(server):
    addresses = ["project_server_1:8503", "servers.example.:8503"]
    server.call("POST", "peering/token", {"PeerName": "named", "ServerExternalAddresses": addresses})
    assert server.get("peering/Named")["Name"] == "named"


def test_a_peering_is_not_reported_as_deleted_while_it_stays(lictor_only, server):
    server.call("POST", "peering/token", {"PeerName": "kept"})
    assert server.send("DELETE", "peering/Kept").status == 500


def test_a_used_token_is_forbidden(server, lab):
    dialer = lab.start_server(datacenter="dc2")
    body = {"PeerName": "dc1", **server.call("POST", "peering/token", {"PeerName": "dc2"})}
    dialer.until(lambda: dialer.send("POST", "peering/establish", body).status == 200)
    server.until(lambda: server.get("peering/dc2").get("PeerCAPems"))
    response = dialer.send("POST", "peering/establish", body)
    assert response.status == 403 and "a new peering token must be generated" in response.text


def test_a_connected_peer_is_reached_with_a_token_whose_addresses_are_outdated(server, lab):
    dialer = lab.start_server(datacenter="dc3")
    establish_peering(dialer, server)
    token = json.loads(base64.b64decode(server.call("POST", "peering/token", {"PeerName": "dc3"})["PeeringToken"]))
    outdated = json.dumps(token | {"ServerAddresses": [f"127.0.0.1:{free_ports(1)[0]}"]}).encode()
    dialer.call("POST", "peering/establish", {"PeerName": "dc1", "PeeringToken": base64.b64encode(outdated).decode()})
    dialer.until(lambda: dialer.get("peering/dc1")["PeerServerAddresses"] == token["ServerAddresses"])
    dialer.until(lambda: dialer.get("peering/dc1")["State"] == "ACTIVE")


def test_writes_of_intentions_ignore_the_case_of_the_destination(server):
    for source, destination in (("first", "cased"), ("second", "CASED")):
        server.put(f"{INTENTIONS}/exact?source={source}&destination={destination}", {"Action": "deny"})
    assert server.get(f"{INTENTIONS}/exact?source=second&destination=CASED")["Action"] == "deny"
    server.call("DELETE", f"{INTENTIONS}/exact?source=first&destination=Cased")
    assert [source["Name"] for source in server.get("config/service-intentions/cased")["Sources"]] == ["second"]


def test_false_replaces_zero_in_a_config(lab):
    server = lab.start_server()
    for value in (0, False, 0):
        config = {"setting": value}
        server.write_entry("proxy-defaults", "global", Config=config)
        assert isinstance(server.get("config/proxy-defaults/global")["Config"]["setting"], bool) is (value is False)
        proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "a", "Config": {"own": value}}}
        server.put("catalog/register", {"Node": "far", "Address": "10.0.0.1", "Service": proxy | {"Service": "p"}})
        server.put("agent/service/register", proxy | {"Name": "p"})

        def list_types():
            return [isinstance(row["ServiceProxy"]["Config"]["own"], bool) for row in server.get("catalog/service/p")]

        server.until(lambda value=value: list_types() == [value is False] * 2)
