"""An agent's start, reloads and end, as its host sees them."""

import contextlib
import json
import os
import resource
import signal
import socket
import tempfile
from pathlib import Path

import pytest

from tests.support.process import free_ports


def wait_for_api(agent):
    agent.until(lambda: agent.get("agent/self"))
    return agent


def restart(agent, **options):
    agent.stop(signal.SIGKILL)
    agent.start(**options)
    wait_for_api(agent)


def closed_address():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(ports={"sidecar_min_port": (port := free_ports(1)[0]), "sidecar_max_port": port + 1})


def test_silent_http_connections_are_probed(server):
    with socket.create_connection(("127.0.0.1", server.ports["http"])) as connection:
        ends = [f"0100007F:{number:04X}" for number in (server.ports["http"], connection.getsockname()[1])]

        def has_keepalive_timer():
            rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
            return any(row[1:3] == ends and row[5].startswith("02:") for row in rows)

        server.until(has_keepalive_timer)


def test_a_silent_grpc_client_is_pinged_and_then_dropped(lab):
    server = lab.start_server(performance={"grpc_keepalive_interval": "1s", "grpc_keepalive_timeout": "1s"})
    preface, empty_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", bytes.fromhex("000000 04 00 00000000")
    ping_header = bytes.fromhex("000008 06 00 00000000")
    with socket.create_connection(("127.0.0.1", server.ports["grpc"]), timeout=60) as connection:
        connection.sendall(preface + empty_settings)
        received = b""
        with contextlib.suppress(ConnectionResetError):
            while data := connection.recv(4096):
                received += data
    assert ping_header in received


def test_an_agent_that_retries_without_limit_is_ready_after_a_join_by_hand(lab, server):
    client = lab.launch(node_name="late", retry_join=[closed_address()], retry_max=-1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path := str(lab.folder / "n"))
        systemd.settimeout(60)
        restart(client, env=os.environ | {"NOTIFY_SOCKET": path})
        client.until(lambda: "will retry" in client.log.read_text())
        client.put(f"agent/join/{server.address('serf_lan')}")
        assert systemd.recv(100) == b"READY=1"


def test_an_agent_that_waits_for_its_certificate_stops_cleanly(lab):
    pid_file, address = lab.folder / "pid", closed_address()
    ports = {"server": int(address.partition(":")[2])}
    client = lab.launch(auto_encrypt={"tls": True}, retry_join=[address], pid_file=str(pid_file), ports=ports)
    client.until(lambda: "connection refused" in client.log.read_text().lower())
    assert client.stop() in (0, 1)
    assert not pid_file.exists()


def test_a_second_signal_leaves_no_pid_file(lab):
    pid_file = lab.folder / "pid"
    server = lab.start_server(pid_file=str(pid_file), leave_on_terminate=True)
    lab.start_client(server)
    server.process.send_signal(signal.SIGTERM)
    server.until(lambda: "Gracefully shutting down" in server.log.read_text())
    server.stop()
    assert not pid_file.exists()


def test_the_socket_of_grpc_is_removed(lab):
    path = lab.folder / "grpc"
    client = lab.launch(addresses={"grpc": f"unix://{path}"}, ports={"grpc": 8502})
    client.until(lambda: "agent running" in client.log.read_text())
    assert path.exists()
    client.stop()
    assert not path.exists()


def test_sigquit_prints_the_stacks(lab):
    client = wait_for_api(lab.launch())
    resource.prlimit(client.process.pid, resource.RLIMIT_CORE, (0, 0))
    client.stop(signal.SIGQUIT, seconds=5)  # A shell lets its background jobs ignore it.
    assert any(text in client.log.read_text() for text in ("goroutine ", "most recent call first"))


def test_a_failed_start_is_reported_on_standard_error(lab):
    client = lab.launch(tls={"defaults": {"cert_file": "missing.pem", "key_file": "missing.pem"}})
    client.stop(signal.SIGKILL)
    result = client.cli("agent", f"-config-file={client.config}")
    assert result.returncode == 1
    assert "missing.pem" in result.stderr


def test_a_reload_neither_shares_nor_wastes_the_ports_of_sidecars(server):
    def reload(**ports):
        server.reload(
            services=[
                {"name": name, "port": 80, "connect": {"sidecar_service": {"port": port, "check": {"ttl": "1h"}}}}
                for name, port in ports.items()
            ]
        )
        return [server.get(f"agent/service/{name}-sidecar-proxy")["Port"] for name in ports]

    (first,) = reload(old=0)
    assert reload(fixed=first, old=0) == [first, first + 1]
    assert reload(new=0) == [first]


def test_a_check_that_moves_is_exposed_by_the_proxy_of_its_new_service(server):
    for name in ("from", "to"):
        sidecar = {"Port": 81, "Proxy": {"Expose": {"Checks": True}}, "Check": {"TTL": "1h"}}
        server.put("agent/service/register", {"Name": name, "Port": 80, "Connect": {"SidecarService": sidecar}})
        check = {"Name": "moved", "ServiceID": name, "HTTP": f"http://{closed_address()}", "Interval": "9000h"}
        server.put("agent/check/register", check)
    ports = [server.get("agent/checks")["moved"]["ExposedPort"]]
    server.put("agent/service/deregister/from")
    assert [server.get("agent/checks")["moved"]["ExposedPort"]] == ports != [0]


def test_exposed_checks_keep_their_ports_over_a_restart(lictor_only, lab):
    def ports():
        return {name: check["ExposedPort"] for name, check in client.get("agent/checks").items()}

    def register(name):
        sidecar = {"Port": 81, "Proxy": {"Expose": {"Checks": True}}, "Check": {"TTL": "1h"}}
        check = {"HTTP": f"http://{closed_address()}", "Interval": "9000h"}
        service = {"Name": name, "Port": 80, "Check": check, "Connect": {"SidecarService": sidecar}}
        client.put("agent/service/register", service)

    client = wait_for_api(lab.launch())
    for name in ("gone", "a", "b", "c", "d"):
        register(name)
    freed = ports()["service:gone"]
    client.put("agent/service/deregister/gone")
    before = ports()
    client.stop()
    client.start()
    wait_for_api(client)
    assert ports() == before
    register("new")
    assert ports()["service:new"] == freed


def test_the_family_of_wan_ipv6_is_not_checked(server):
    server.put("agent/service/register", {"Name": "any", "TaggedAddresses": {"wan_ipv6": {"Address": "192.0.2.1"}}})


def test_earlier_output_is_discarded_too(lab):
    client = wait_for_api(lab.launch())
    client.put("agent/check/register", {"Name": "beat", "TTL": "1h"})
    client.put("agent/check/pass/beat?note=private")
    for _ in range(2):  # Consul applies the setting after it has loaded the checks.
        client.reload(discard_check_output=True)
    assert client.get("agent/checks")["beat"]["Output"] == ""
    restart(client)
    assert client.get("agent/checks")["beat"]["Output"] == ""


def test_a_stored_service_may_have_any_file_name_and_no_weights(lab):
    (folder := lab.folder / "data/services").mkdir(parents=True)
    (folder / "web.json").write_text(json.dumps({"Service": {"ID": "web", "Service": "web"}}))
    client = wait_for_api(lab.launch(data_dir=str(folder.parent)))
    assert client.get("agent/service/web")["Weights"] == {"Passing": 1, "Warning": 1}
    client.put("agent/service/deregister/web")
    assert not list(folder.iterdir())


def test_a_pipe_as_pid_file_does_not_prevent_the_end(lab, tmp_path):
    os.mkfifo(path := tmp_path / "pid")
    with open(path, "r+b", buffering=0):
        assert wait_for_api(lab.launch(pid_file=str(path))).stop() != -signal.SIGKILL


def test_minus_one_keeps_the_owner_of_sockets(server, tmp_path):
    (path := tmp_path / "sockets.json").write_text(json.dumps({"unix_sockets": {"user": "-1", "group": "-1"}}))
    assert server.cli("validate", str(server.config), str(path)).returncode == 0


def test_only_scripts_count_as_monitors(lab):
    checks = [{"name": "script", "args": ["true"], "interval": "1h"}, {"name": "alias", "alias_service": "web"}]
    agent = wait_for_api(lab.launch(enable_local_script_checks=True, checks=checks))
    assert agent.get("agent/self")["Stats"]["agent"]["check_monitors"] == "1"


def test_a_sidecar_in_maintenance_gets_its_default_checks_at_a_start(lab):
    server = lab.start_server()
    server.put("agent/service/register", {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}})
    for file in Path(server.settings["data_dir"], "checks").iterdir():  # Consul removes them at a reload.
        file.unlink()
    server.put("agent/service/maintenance/web-sidecar-proxy?enable=true")
    server.restart()
    assert {"service:web-sidecar-proxy:1", "service:web-sidecar-proxy:2"} < server.get("agent/checks").keys()


def test_a_socket_does_not_inherit_the_group_of_its_directory(lab):
    with tempfile.TemporaryDirectory() as folder:
        try:
            os.chown(folder, -1, next((group for group in os.getgroups() if group != os.getegid()), 1))
        except OSError:
            pytest.skip("needs a second group")
        os.chmod(folder, 0o2770)
        path = Path(folder, "http.sock")
        lab.start_server(addresses={"http": f"127.0.0.1 unix://{path}"}, unix_sockets={"mode": "0660"})
        assert path.stat().st_gid == os.getegid()


def test_only_the_owner_may_write_an_agents_data_whatever_the_umask(lab):
    previous = os.umask(0)
    try:
        server = lab.start_server(data_dir=str(lab.folder / "new" / "data"))
    finally:
        os.umask(previous)
    server.put("agent/service/register", {"Name": "web", "Check": {"TTL": "1h"}})
    server.put("agent/check/pass/service:web")
    paths = [lab.folder / "new", *(lab.folder / "new").rglob("*")]
    assert [path for path in paths if path.stat().st_mode & 0o022] == []
