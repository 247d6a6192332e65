"""`connect expose`, `connect redirect-traffic`, `config`, `intention`, `peering` and `troubleshoot`."""

import json
import os
import re
import subprocess

import pytest

from tests.support.process import free_ports
from tests.support.tools import lacking, need_namespaces, need_program
from tests.system.drop_in.lab import acl_settings, establish_peering

EXPOSE = ("connect", "expose", "-ingress-gateway=edge", "-port=8888")


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(acl=acl_settings())


def write_config(server, text):
    words, environment = server.command("config", "write", "-")
    return subprocess.run(words, env=environment, input=text, capture_output=True, text=True, timeout=120)


def test_exposing_a_service_again_replaces_its_hosts(server):
    server.write_entry("service-defaults", "shop", Protocol="http")
    assert server.cli(*EXPOSE, "-service=shop", "-protocol=HTTP", "-host=old.example.com").returncode == 0
    assert server.cli(*EXPOSE, "-service=shop", "-protocol=http").returncode == 0
    assert not server.get("config/ingress-gateway/edge")["Listeners"][0]["Services"][0]["Hosts"]


def test_an_empty_namespace_is_no_part_of_an_exposed_name(server):
    assert server.cli(*EXPOSE, "-service=/cart", "-ingress-gateway=/porch").returncode == 0
    assert server.get("config/ingress-gateway/porch")["Listeners"][0]["Services"][0]["Name"] == "cart"


def test_a_denied_service_is_not_exposed(lictor_only, server):
    server.write_entry("service-intentions", "vault", Sources=[{"Name": "door", "Action": "deny"}])
    result = server.cli(*EXPOSE, "-service=vault", "-ingress-gateway=door")
    assert result.returncode == 1 and "an intention denies" in result.stderr
    assert server.send("GET", "config/ingress-gateway/door").status == 404


def test_the_default_protocol_ignores_case(lab):
    server = lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "HTTP"})
    server.write_entry("service-splitter", "upper", Splits=[{"Weight": 100}])
    assert server.get("discovery-chain/upper")["Chain"]["Protocol"] == "http"


def test_writing_the_permissive_mode_warns(server):
    server.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    result = write_config(server, 'kind = "service-defaults"\nname = "open"\nmutual_tls_mode = "permissive"')
    assert result.returncode == 0 and "MutualTLSMode=permissive" in result.stderr


@pytest.mark.parametrize("indent", [None, "\t"])
def test_json_documents_may_be_separated_by_dashes(lictor_only, server, indent):
    entries = [{"Kind": "service-resolver", "Name": f"{name}-{bool(indent):d}"} for name in ("one", "two")]
    result = write_config(server, "\n---\n".join(json.dumps(entry, indent=indent) for entry in entries))
    assert result.returncode == 0, result.stderr
    assert all(server.get(f"config/service-resolver/{entry['Name']}") for entry in entries)


def test_a_conditional_deletion_of_several_entries_is_refused(server, tmp_path):
    server.write_entry("service-defaults", "kept")
    file = tmp_path / "entries.json"
    file.write_text(json.dumps([{"Kind": "service-defaults", "Name": name} for name in ("kept", "other")]))
    assert server.cli("config", "delete", "-cas", "-modify-index=1", f"-filename={file}").returncode == 1
    assert server.get("config/service-defaults/kept")


def test_an_intention_is_shown_in_the_local_time_zone(server):
    assert server.cli("intention", "get", "a", "b").stderr.startswith('Intention not found with source "a" and')
    server.call("POST", "connect/intentions", {"SourceName": "a", "DestinationName": "b", "Action": "allow"})
    if not os.path.exists("/usr/share/zoneinfo/Asia/Tokyo"):
        lacking("needs tzdata")
    assert server.cli("intention", "get", "a", "b", TZ="Asia/Tokyo").stdout.endswith(" JST\n")


def test_a_wrong_flag_does_not_look_like_a_denial(server):
    assert server.cli("intention", "check", "-unknown", "a", "b").returncode == 2
    assert server.cli("intention", "match", "-unknown", "a").returncode == 2


def test_a_peering_is_shown_with_its_addresses_and_times(server, lab):
    assert server.cli("peering", "read", "-name=dc2").stderr.startswith("No peering with name dc2 found.")
    establish_peering(server, lab.start_server(datacenter="dc2"))
    server.until(lambda: server.get("peering/dc2")["StreamStatus"]["LastReceive"])
    text = server.cli("peering", "read", "-name=dc2").stdout
    assert "Peer Server Addresses:\n    127.0.0.1:" in text
    assert re.search(r"Last Receive: +[\d-]+ [\d:.]+ \+0000 UTC", text)


@pytest.mark.parametrize("command", ["upstreams", "proxy"])
def test_troubleshoot_reads_the_environment_and_takes_connection_flags(server, command):
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    result = server.cli("troubleshoot", command, "-token=x", ENVOY_ADMIN_ENDPOINT=endpoint, UPSTREAM_ENVOY_ID="db")
    assert result.returncode == 1 and endpoint in result.stdout + result.stderr


def redirect(server, *flags):
    """Install rules in a new network namespace, and return them."""
    need_namespaces()
    need_program("nft")
    holder = ["unshare", "-n", "sh", "-c", "echo; cat; nft list ruleset"]
    with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline()
        result = server.cli("connect", "redirect-traffic", "-proxy-uid=7", f"-netns=/proc/{process.pid}/ns/net", *flags)
        assert result.returncode == 0, result.stderr
        assert result.stdout == "    Successfully applied traffic redirection rules\n"
        return process.communicate()[0]


def test_redirecting_to_a_proxy_without_a_port_causes_a_warning(lictor_only, server):
    proxy = {"Kind": "connect-proxy", "Name": "portless", "SocketPath": "/a", "Proxy": {"DestinationServiceName": "a"}}
    server.put("agent/service/register", proxy)
    result = server.cli("connect", "redirect-traffic", "-proxy-uid=7", "-proxy-id=portless", "-dry-run")
    assert "has no port" in result.stderr


def test_exclusions_have_the_forms_of_iptables(server):
    ports = "-exclude-inbound-port=8000:8100", "-exclude-outbound-port=1024:"
    others = "-exclude-uid=500-600", "-exclude-outbound-cidr=10.1.0.0/16,10.3.0.0/16"
    rules = redirect(server, "-proxy-inbound-port=20000", *ports, *others)
    assert all(text in rules for text in ("8000-8100", "1024-65535", "500-600", "10.3.0.0/16")), rules


def test_a_dns_port_alone_redirects_only_queries_to_loopback(server):
    lines = redirect(server, "-proxy-inbound-port=20000", "-consul-dns-port=8600").splitlines()
    assert ["daddr 127.0.0.1 " in line for line in lines if "127.0.0.1:8600" in line] == [True, True]


@pytest.mark.parametrize("flags", [(), ("-node-name=node1",)])
def test_redirecting_needs_no_agent_read(server, flags):
    server.put("agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Port": 21007}}})
    server.until(lambda: server.get("catalog/service/web-sidecar-proxy"))
    token = server.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
    assert ":21007" in redirect(server, "-proxy-id=web-sidecar-proxy", f"-token={token}", *flags)


@pytest.mark.parametrize(
    ("kind", "fields", "stored"),
    [
        ("service-defaults", 'namespace = "" partition = "" protocol = "http"', '"Protocol":"http"'),
        ("exported-services", 'services = [{name = "a", consumers = [{peer_name = "p"}]}]', '"Peer":"p"'),
        (
            "api-gateway",
            'listeners = [{name = "a", port = 1, protocol = "tcp", tls {tls_min_version = "TLSv1_2"}}]',
            '"MinVersion":"TLSv1_2"',
        ),
    ],
)
def test_files_may_have_empty_tenants_and_older_keys(server, tmp_path, kind, fields, stored):
    (tmp_path / "entry.hcl").write_text(f'kind = "{kind}" name = "default" {fields}')
    assert server.cli("config", "write", str(tmp_path / "entry.hcl")).returncode == 0
    assert stored in server.send("GET", f"config/{kind}/default").text


@pytest.mark.parametrize(("settings", "inbound"), [({"Bind_Port": 21009}, 21009), ({"bind_port": "0"}, 21008)])
def test_connections_are_redirected_to_the_ports_in_use(server, settings, inbound):
    proxy = {"DestinationServiceName": "a", "Config": settings, "TransparentProxy": {"OutboundListenerPort": 16000}}
    server.put("agent/service/register", {"Kind": "connect-proxy", "Name": "moved", "Port": 21008, "Proxy": proxy})
    rules = redirect(server, "-proxy-id=moved", "-proxy-outbound-port=15001", "-consul-dns-ip=127.0.0.1:8600")
    assert all(text in rules for text in (f"to :{inbound}", "to :16000", "to 127.0.0.1:8600")), rules


def test_a_ca_configuration_may_have_other_fields(server, tmp_path):
    file = tmp_path / "ca.json"
    file.write_text(json.dumps({"Provider": "consul", "config": {"LeafCertTTL": "50h"}, "Comment": "shorter"}))
    assert server.cli("connect", "ca", "set-config", f"-config-file={file}").returncode == 0
    assert server.get("connect/ca/configuration")["Config"]["LeafCertTTL"] == "50h"


def test_a_misspelled_ca_configuration_is_refused(lictor_only, server, tmp_path):
    file = tmp_path / "ca.json"
    file.write_text(json.dumps({"Provider": "consul", "Confg": {"LeafCertTTL": "60h"}}))
    assert server.cli("connect", "ca", "set-config", f"-config-file={file}").returncode == 1


@pytest.mark.parametrize("side", ["Source", "Destination"])
def test_an_update_for_another_partition_leaves_the_local_intention(server, side):
    body = {"SourceName": side.lower(), "DestinationName": "ledger", "Action": "deny"}
    path = "connect/intentions/" + server.call("POST", "connect/intentions", body)["ID"]
    assert server.send("PUT", path, body | {"Action": "allow", f"{side}Partition": "other"}).status == 400
    assert server.get(path)["Action"] == "deny"
    server.put(path, body | {f"{side}Partition": "default"})


def test_a_peer_without_a_name_changes_no_local_intention(server):
    server.write_entry("service-intentions", "till", Sources=[{"Name": "web", "Action": "deny"}])
    pair = "source=peer:/web&destination=till"
    for method, endpoint in (("PUT", "exact"), ("DELETE", "exact"), ("GET", "check")):
        assert server.send(method, f"connect/intentions/{endpoint}?{pair}", {"Action": "allow"}).status == 500
    assert server.get(f"connect/intentions/exact?{pair}")["Action"] == "deny"


def test_a_description_from_a_heredoc_is_shown_trimmed(server):
    source = {"Name": "web", "Action": "deny", "Description": "  Not yet\n"}
    server.write_entry("service-intentions", "notes", Sources=[source])
    assert "Description:  Not yet" in server.cli("intention", "get", "web", "notes").stdout.splitlines()
