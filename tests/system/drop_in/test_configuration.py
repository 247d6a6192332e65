"""Unusual settings with which an agent starts, their precedence, and what a reload changes."""

import json
import os
import signal
import socket
import subprocess
import uuid

import pytest

from tests.support.netns import ports_of_its_own
from tests.support.process import free_ports
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, LabAgent, acl_settings
from tests.system.drop_in.web_server import serve

ENTRIES = {"bootstrap": [{"kind": "service-defaults", "name": "web", "protocol": "http"}]}


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(
        advertise_addr_ipv6="::1",
        advertise_addr_wan_ipv6="::9",
        addresses={"grpc": f"unix://{shared_lab.folder}/grpc"},
        auto_config={"authorization": {"static": {"allow_reuse": True}}},
        cache={"entry_fetch_rate": -1},
        config_entries=ENTRIES,
        discovery_max_stale="-1s",
        http_config={"allow_write_http_from": [" 127.0.0.0/8 "]},
        limits={"rpc_handshake_timeout": "0s", "https_handshake_timeout": "0s"},
        log_json=True,
        log_rotate_max_files=-2,
        node_meta={"rack": None},
        protocol=0,
        raft_logstore={"disable_log_cache": True},
        recursors=["localhost:1"],
        retry_join=[None, '{{ GetInterfaceIP "no-such-interface" }}'],
        telemetry={"prefix_filter": ["raft"]},
        tls={"defaults": {"tls_min_version": "TLS_AUTO"}},
        ui_config={"content_path": ""},
    )


def describe(agent):
    return agent.until(lambda: agent.get("agent/self"))["DebugConfig"]


def test_addresses_of_the_other_family_are_only_tagged(server):
    tagged = describe(server)["TaggedAddresses"]
    assert (tagged["lan"], tagged["lan_ipv6"]) == ("127.0.0.1", "::1")
    assert (tagged["wan"], tagged["wan_ipv6"]) == ("127.0.0.1", "::9")


def test_empty_values_are_not_taken_literally(server):
    assert describe(server)["NodeMeta"] == {"rack": ""}
    assert describe(server)["UIConfig"]["ContentPath"] == "/ui/"


def test_log_json_prints_only_json(server):
    for record in map(json.loads, server.log.read_text().split("\n")[:-1]):
        assert record["@timestamp"].partition(".")[2][:6].isdigit()


def test_grpc_is_served_at_a_unix_socket(shared_lab, server):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(f"{shared_lab.folder}/grpc")
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
        assert connection.recv(9)[3] == 4  # The type of a SETTINGS frame.


def test_limits_of_zero_refuse_no_calls(shared_lab, server):
    client = shared_lab.start_client(server, limits={"rpc_client_timeout": "0s", "rpc_rate": 100, "rpc_max_burst": 0})
    assert client.put("kv/a", 1)


def test_a_reload_restores_a_bootstrap_entry(server):
    path = "config/service-defaults/web"
    server.until(lambda: server.send("GET", path).status == 200)
    server.call("DELETE", path)
    server.reload()
    server.until(lambda: server.send("GET", path).status == 200)


def test_a_reload_changes_the_limit_of_values(server):
    for limit, status in ((3, 413), (1000, 200)):
        server.reload(limits={"kv_max_value_size": limit})
        assert server.send("PUT", "kv/large", b"12345").status == status


def test_a_reload_changes_the_headers_of_responses(server):
    for is_on in (True, False):
        server.reload(http_config={"response_headers": {"X-On": str(is_on)}}, translate_wan_addrs=is_on)
        for _ in range(3):  # A repeated request may be answered from a cache.
            headers = server.send("GET", "catalog/nodes").headers
            assert (headers["X-On"], "X-Consul-Translate-Addresses" in headers) == (str(is_on), is_on)


def test_a_reload_restricts_writes(lab):
    agent = lab.launch()
    describe(agent)
    agent.reload(http_config={"allow_write_http_from": ["127.0.0.9/32"]})
    assert agent.send("PUT", "agent/service/register", {"Name": "web"}).status == 403


def test_a_reload_allows_and_forbids_script_checks(server):
    for is_enabled in (True, False):
        server.reload(enable_script_checks=is_enabled)
        response = server.send("PUT", "agent/check/register", {"Name": "a", "Args": ["true"], "Interval": "1h"})
        assert (response.status == 200) == is_enabled


def test_a_forbidden_script_check_is_critical_until_it_is_allowed_again(lictor_only, server):
    server.reload(enable_script_checks=True)
    server.put("agent/check/register", {"Name": "b", "Args": ["true"], "Interval": "1s", "Status": "passing"})
    server.reload(enable_script_checks=False)
    server.until(lambda: server.get("agent/checks")["b"]["Status"] == "critical")
    server.reload(enable_script_checks=True)
    server.until(lambda: server.get("agent/checks")["b"]["Status"] == "passing")


def test_a_reload_allows_and_forbids_remote_commands(server):
    marker = server.folder / "executed"
    server.reload(disable_remote_exec=False)
    server.until(lambda: server.cli("exec", "-wait=500ms", "touch", str(marker)) and marker.exists())
    server.reload(disable_remote_exec=True)
    server.cli("exec", "-wait=500ms", "rm", str(marker))
    assert marker.exists()


def test_a_reload_enables_token_persistence(lab):
    tokens = {"agent_recovery": MANAGEMENT_TOKEN}
    agent = lab.launch(acl=acl_settings(tokens))
    describe(agent)
    agent.reload(acl=acl_settings(tokens, enable_token_persistence=True))
    agent.put("agent/token/default", {"Token": "secret"})
    assert json.loads((agent.folder / "data/acl-tokens.json").read_text()) == {"default": "secret"}


def test_the_node_id_is_the_configured_one_or_else_the_stored_one(lab):
    agent = lab.launch()
    stored, configured = describe(agent)["NodeID"], str(uuid.uuid4())
    for settings, expected in (({"disable_host_node_id": False}, stored), ({"node_id": configured}, configured)):
        agent.stop(signal.SIGKILL)
        agent.configure(**settings)
        agent.start()
        assert describe(agent)["NodeID"] == expected


def test_listeners_share_a_port_at_different_addresses(lab):
    [port] = free_ports(1)
    assert describe(lab.launch(ports={"http": port, "dns": port}, addresses={"dns": "127.0.0.2"}))["DNSPort"] == port


def test_flags_and_linked_files_are_merged(lab):
    directory, target = lab.folder / "conf", lab.folder / "more.hcl"
    directory.mkdir()
    target.write_text('recursors = ["127.0.0.2"]')
    (directory / "link").symlink_to(target)
    words = [f"-config-dir={directory}", "-recursor=127.0.0.3", "-node= padded "]
    agent = LabAgent(lab.folder, words, {"data_dir": str(lab.folder / "data"), "disable_update_check": True})
    agent.program = (lab.program,)
    agent.start()
    lab.callback(agent.stop, signal.SIGKILL)
    assert describe(agent)["DNSRecursors"] == ["127.0.0.3", "127.0.0.2"]
    assert describe(agent)["NodeName"] == "padded"


def test_a_secondary_datacenter_writes_no_bootstrap_entries(shared_lab, server):
    secondary = shared_lab.start_server(
        datacenter="dc2", primary_datacenter="dc1", retry_join_wan=[server.address("serf_wan")]
    )
    secondary.until(lambda: secondary.send("GET", "config/service-defaults/web").status == 200)
    secondary.reload(config_entries={"bootstrap": [{"kind": "service-defaults", "name": "local"}]})
    secondary.write_entry("service-defaults", "later")
    secondary.until(lambda: secondary.send("GET", "config/service-defaults/later").status == 200)
    assert server.send("GET", "config/service-defaults/local").status == 404


def test_dns_listens_once_http_responds(lab):
    agent = lab.launch(addresses={"dns": " ".join(f"127.0.0.{number}" for number in range(1, 41))})
    agent.until(lambda: agent.get("agent/members"))
    socket.create_connection(("127.0.0.40", agent.ports["dns"]), timeout=60).close()


def test_connections_to_servers_come_from_the_bound_address(lab):
    with ports_of_its_own():
        for address in ("10.9.0.1", "10.9.0.2"):
            subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
        server = lab.start_server(bind_addr="10.9.0.1")
        lab.launch(bind_addr="10.9.0.2", retry_join=[f"10.9.0.1:{server.ports['serf_lan']}"]).ready()
        assert "10.9.0.2:" in subprocess.check_output(["ss", "-tn", "dst", f":{server.ports['server']}"], text=True)


def test_files_that_keep_changing_are_reloaded(lab):
    server = lab.start_server(auto_reload_config=True)

    def change_and_look():
        draft = server.config.with_suffix(".new")
        draft.write_text(json.dumps(server.settings | {"node_meta": {"changed": "yes"}}))
        draft.replace(server.config)
        return server.get("agent/self")["Meta"].get("changed")

    server.until(change_and_look, 30)


def test_a_change_that_keeps_the_time_and_size_of_a_file_is_reloaded(lab):
    """As with `cp -p` from a reproducible build."""
    server = lab.start_server(auto_reload_config=True, node_meta={"rack": "rack-1"})
    before = server.config.stat()
    server.config.write_text(server.config.read_text().replace("rack-1", "rack-2"))
    os.utime(server.config, ns=(before.st_atime_ns, before.st_mtime_ns))
    server.until(lambda: server.get("agent/self")["Meta"]["rack"] == "rack-2", 30)


def test_empty_hosts_and_templates_have_defaults(lab):
    with serve() as handler:
        settings = {"path": f"http://:{handler.server_port}/"}
        server = lab.start_server(
            addresses={"http": '{{ GetInterfaceIP "nosuch0" }}'},
            recursors=[f":{handler.server_port}"],
            services=[{"name": "web", "port": 80, "connect": {"sidecar_service": {"port": -1}}}],
            watches=[{"type": "nodes", "handler_type": "http", "http_handler_config": settings}],
        )
        server.until(lambda: handler.requests)
    assert server.get("agent/service/web-sidecar-proxy")["Port"] > 0


@pytest.fixture(scope="module")
def generated(shared_lab):
    """An agent with the kinds of values that templates and converters write."""
    agent = shared_lab.launch(
        addresses={"http": ["127.0.0.1"]},
        advertise_addr=["::ffff:127.0.0.1"],
        autopilot={"min_quorum": 2.5},
        node_meta={"rack": ["a"]},
        ports={"dns": -1},
        service={"name": "web", "port": 1.5, "weights": {"passing": None, "warning": None}},
        services=[{"name": "web", "port": 2}],
        check={"name": "disk", "ttl": "1h", "notes": "single"},
        checks=[{"name": "disk", "ttl": "1h", "notes": "listed"}],
    )
    describe(agent)
    return agent


def test_generated_values_are_converted(generated):
    shown = describe(generated)
    assert (shown["AdvertiseAddrLAN"], shown["AutopilotMinQuorum"]) == ("127.0.0.1", 2)
    assert (shown["NodeMeta"], shown["DNSAddrs"]) == ({"rack": "a"}, [])
    assert generated.get("agent/service/web")["Weights"] == {"Passing": 1, "Warning": 1}


def test_a_single_definition_follows_the_list_in_its_file(generated):
    assert generated.get("agent/service/web")["Port"] == 1
    assert generated.get("agent/checks")["disk"]["Notes"] == "single"


def test_unusual_files_are_valid(program, tmp_path):
    settings = {
        "data_dir": [str(tmp_path)],
        "bind_addr": "127.0.0.1",
        "server": True,
        "auto_encrypt": {"allow_tls": True},
        "connect": {"enabled": False, "enable_mesh_gateway_wan_federation": True},
        "tls_min_version": ["tls13"],
        "ui_config": {
            "metrics_provider_options_json": "null",
            "metrics_proxy": {"base_url": "http://:9090", "add_headers": [{"name": ["X-A"], "value": None}]},
        },
        "watches": [{"type": ["key"], "key": ["a"], "args": ["true"]}],
    }
    path = tmp_path / "agent.json"
    path.write_text(json.dumps(settings))
    subprocess.run([program, "validate", "-config-format=json", path, "/dev/null", path], check=True)
