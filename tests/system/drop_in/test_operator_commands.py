"""Commands about the catalog, keys, members, snapshots and remote execution: their rarer flags and inputs."""

import json
import subprocess
import tarfile

import pytest

from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(disable_remote_exec=False)


@pytest.fixture(scope="module")
def client(shared_lab, server):
    return shared_lab.start_client(server)


@pytest.fixture(scope="module")
def snapshot(shared_lab, server):
    file = shared_lab.folder / "backup.snap"
    run(server, "snapshot", "save", str(file))
    return file


def run(agent, *words):
    result = agent.cli(*words)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_services_accept_flags_that_have_no_effect(server, tmp_path):
    file = tmp_path / "web.json"
    file.write_text(json.dumps({"service": {"name": "web", "port": 80}}))
    run(server, "services", "register", "-datacenter=dc1", "-stale", "-port=81", str(file))
    assert server.get("agent/services")["web"]["Port"] == 80
    run(server, "services", "deregister", "-datacenter=dc1", "-stale", str(file))
    assert "web" not in server.get("agent/services")


def test_a_tagged_address_may_be_only_a_port(server):
    run(server, "services", "register", "-name=tagged", "-tagged-address=admin=:81")
    assert server.get("agent/service/tagged")["TaggedAddresses"] == {"admin": {"Address": "", "Port": 81}}


def test_nodes_have_a_row_for_each_instance_that_a_file_selects(server, tmp_path):
    for port in (1, 2, 3):
        service = {"ID": f"db{port}", "Service": "db", "Port": port, "Tags": [f"t{port}"]}
        server.put("catalog/register", {"Node": "external", "Address": "127.0.0.2", "Service": service})
    (tmp_path / "filter").write_text("ServicePort != 2\n")
    assert run(server, "catalog", "nodes", "-service=db", f"-filter=@{tmp_path}/filter").count("external") == 2
    assert run(server, "catalog", "services", "-node=external", "-tags") == "db      t1,t2,t3\n"


def test_a_read_of_a_key_ignores_a_doubled_slash(server):
    server.put("kv/app/port", b"80")
    assert run(server, "kv", "get", "app//port") == "80\n"


@pytest.mark.parametrize("action", ["put", "delete"])
def test_a_redirected_write_fails(lictor_only, server, action):
    server.put("kv/app/kept", b"1")
    result = server.cli("kv", action, "app//kept")
    assert (result.returncode, "redirect to /v1/kv/app/kept" in result.stderr) == (1, True)
    assert server.get("kv/app/kept?raw") == 1


def test_a_failed_creation_says_that_the_key_exists(server):
    server.put("kv/taken", b"1")
    assert "key already exists" in server.cli("kv", "put", "-cas", "taken", "2").stderr


def test_only_servers_are_in_all_segments(server, client):
    run(client, "join", "-partition=", server.address("serf_lan"))
    _, first, second = run(server, "members", "-detailed").splitlines()
    assert "segment=<all>" in first and "segment=<default>" in second


def test_rtt_ignores_the_case_of_a_servers_name(server):
    assert "using WAN coordinates" in run(server, "rtt", "-wan", "NODE1.dc1")


def test_usage_counts_other_datacenters(lab):
    first = lab.start_server()
    lab.start_server(datacenter="dc2").put(f"agent/join/{first.address('serf_wan')}?wan=1")
    first.until(lambda: "dc2" in first.get("operator/usage?global")["Usage"])
    assert "dc2 Billable" in run(first, "operator", "usage", "instances", "-all-datacenters")


def test_usage_counts_the_spellings_of_a_service_once(server):
    before = server.get("operator/usage")["Usage"]["dc1"]["Services"]
    for number, name in enumerate(("cased", "CASED")):
        server.put("catalog/register", {"Node": f"cased{number}", "Address": "127.0.0.2", "Service": {"Service": name}})
    assert server.get("operator/usage")["Usage"]["dc1"]["Services"] == before + 1


def test_null_is_the_default_of_an_autopilot_setting(server):
    server.put("operator/autopilot/configuration", {"MaxTrailingLogs": None, "RedundancyZoneTag": 'a"b'})
    lines = run(server, "operator", "autopilot", "get-config").splitlines()
    assert {"MaxTrailingLogs = 250", r'RedundancyZoneTag = "a\"b"'} < set(lines)


def test_debug_records_metrics_more_often_than_its_interval(server, tmp_path):
    with server.running("debug", "-capture=metrics", "-duration=1h", "-interval=1h", f"-output={tmp_path}/state"):
        server.until(lambda: any(file.read_text().count("Timestamp") > 1 for file in tmp_path.rglob("metrics.json")))


def test_debug_refuses_the_current_directory(server):
    assert "already exists" in server.cli("debug", "-capture=agent", "-output=.").stderr


def test_exec_outwaits_a_silent_command(server):
    output = run(server, "exec", "-prefix=jobs/", "-verbose", "sleep 3; echo done")
    assert "node1: heartbeat received" in output and "node1: done" in output


def test_the_job_of_a_killed_exec_ends_with_its_session(server):
    with server.running("exec", "-prefix=killed", "-wait-repl=10m", "true") as process:
        (key,) = server.until(lambda: server.get("kv/killed/?keys"))
        process.kill()
    server.put(f"session/destroy/{key.split('/')[1]}")
    assert server.send("GET", f"kv/{key}").status == 404


def test_debug_saves_static_targets_at_once_and_privately(server, tmp_path):
    run(server, "debug", "-capture=agent", "-duration=1h", f"-output={tmp_path}/new/state")
    file = tmp_path / "new" / "state.tar.gz"
    assert file.stat().st_mode & 0o777 == 0o600
    with tarfile.open(file) as archive:
        assert json.load(archive.extractfile("state/index.json"))["Version"] == 1


def test_debug_since_saves_the_current_state(lictor_only, server, tmp_path):
    run(server, "debug", "-since=1h", "-archive=false", f"-output={tmp_path}/state")
    assert {file.stem for file in (tmp_path / "state").iterdir()} == {"agent", "host", "members", "index"}


def test_a_help_flag_may_precede_the_command(server):
    assert "-recurse" in run(server, "-h", "kv", "get")


def test_the_records_of_a_snapshot_add_up_to_its_size(server, snapshot):
    flags = ("-format=json", "-kvdetails", "-kvdepth=0", "-kvfilter=nothing")
    report = json.loads(run(server, "snapshot", "inspect", *flags, str(snapshot)))
    assert (report["TotalSize"], report["StatsKV"]) == (report["Meta"]["Size"], None)


def test_a_restore_ignores_stale(server, snapshot):
    assert run(server, "snapshot", "restore", "-stale", str(snapshot)) == "Restored snapshot\n"


@pytest.mark.parametrize("action", ["inspect", "restore"])
def test_a_snapshot_is_read_from_a_pipe(server, snapshot, action):
    command, environment = server.command("snapshot", action, "/dev/stdin")
    subprocess.run(command, env=environment, input=snapshot.read_bytes(), timeout=120, check=True)


def run_with_replies(agent, replies, *words):
    """Run a command against a stand-in that has a status and a body for some paths, and denies the others."""

    def respond(request):
        status, request.reply = replies.get(request.path.removeprefix("/v1/"), (403, b""))
        return status

    with serve(respond) as web:
        return agent.cli(*words, CONSUL_HTTP_ADDR=web.address).stdout


def test_a_snapshot_of_an_unhealthy_cluster_is_named_by_its_leaders_version(server, snapshot, tmp_path):
    health = json.dumps({"Servers": [{"Leader": True, "Version": "1.16.1"}]}).encode()
    replies = {"operator/autopilot/health": (429, health), "snapshot": (200, snapshot.read_bytes())}
    run_with_replies(server, replies, "snapshot", "save", "-append-filename=version", str(tmp_path / "a.snap"))
    assert (tmp_path / "a-1.16.1.snap").exists()


def test_a_deleted_peering_shows_whole_seconds_and_its_address(server):
    peer = {"Name": "west", "ID": "1", "State": "DELETING", "CreateIndex": 1, "ModifyIndex": 2}
    peer |= {"DeletedAt": "2026-01-02T03:04:05.678Z", "PeerServerAddresses": ["127.0.0.1:8503"]}
    replies = {"peering/west": (200, json.dumps(peer).encode())}
    text = run_with_replies(server, replies, "peering", "read", "-name=west")
    assert "03:04:05Z\n" in text and ":8503\nImported Services" in text
