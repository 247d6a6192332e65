"""`migrate check`: findings in Consul's responses and files, and the exit code."""

import json
from pathlib import Path

from agent.cli.commands.migrate.findings import MUST
from server.raft.hashicorp.log_entries import LogEntry
from tests.support.consul.data_directory import NODE, members, put, write_server
from tests.support.process import dev_agent


def test_a_running_agent_and_files_are_checked(tmp_path: Path) -> None:
    data = tmp_path / "consul"
    write_server(data, [LogEntry(1, 1, 5, members({NODE: "10.0.0.1:8300"})), put(2, 1, "a", b"1")])
    file = tmp_path / "aws.hcl"
    file.write_text('data_dir = "/x"\nbind_addr = "127.0.0.1"\nconnect { ca_provider = "aws-pca" }\n')
    with dev_agent(tmp_path / "agent") as agent:
        free = agent.cli("migrate", "check", f"-data-dir={data}")
        assert (free.returncode, free.stderr) == (0, "")
        assert "Raft index 2 in term 1, 2 log entries" in free.stdout
        assert free.stdout.endswith("Nothing needs a change.\n")
        agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        barred = agent.cli("migrate", "check", "-format=json", str(file))
        said = json.loads(barred.stdout)
        assert barred.returncode == 2
        assert not said["Ready"]
        assert "already been migrated" in said["Consul"].pop("Program")
        assert said["Consul"] == {"Version": "1.16.4", "Datacenter": "dc1", "Servers": 1}
        assert [(one["Level"], one["Subject"]) for one in said["Findings"]] == [(MUST, "configuration files")]
        assert "ca_provider" in said["Findings"][0]["Text"]
    away = agent.cli("migrate", "check")
    assert away.returncode == 1
    assert "connection refused" in away.stderr
    file.write_text('data_dir = "/x"\nbind_addr = "127.0.0.1"\npartition = "a"\n')
    only_files = agent.cli("migrate", "check", str(file))
    assert only_files.returncode == 2
    assert "partition: is set" in only_files.stdout and "connection refused" in only_files.stdout
    damaged = data / "raft" / "raft.db"
    damaged.write_bytes(b"\0" * 99_999)
    offline = agent.cli("migrate", "check", "-offline", f"-data-dir={data}")
    assert offline.returncode == 2
    assert "is not a BoltDB file" in offline.stdout


def test_policies_that_cannot_be_read_are_named(tmp_path: Path) -> None:
    acl = {"enabled": True, "tokens": {"initial_management": "root"}}
    with dev_agent(tmp_path / "agent", acl=acl) as agent:
        done = agent.cli("migrate", "check", "-token=root")
        assert done.returncode == 0, done.stdout
        assert "/v1/acl/polic" in agent.cli("migrate", "check", "-token=").stdout  # Reading is denied.


def test_a_running_lictor_is_checked_for_the_return_to_consul(tmp_path: Path) -> None:
    entry = {"Kind": "mesh", "HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}}
    with dev_agent(tmp_path) as agent:
        new = agent.cli("migrate", "check", "-back")
        assert new.returncode == 0 and "feature gate restrict-proxy-code: Consul accepts Lua" in new.stdout
        assert new.stdout.endswith("what is listed above is lost or has no effect there.\n")
        agent.json("PUT", "/v1/config", entry)
        for flags, code in (((), 0), (("-back",), 2)):
            done = agent.cli("migrate", "check", *flags)
            assert done.returncode == code
            assert "Change before you return to Consul\n  mesh/mesh: Consul drops HTTP.Incoming\n" in done.stdout
