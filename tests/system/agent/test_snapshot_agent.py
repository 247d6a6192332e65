"""`snapshot agent`: single snapshots, and agents that take turns, with directories and object stores."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.netns import SmallDisk
from tests.support.process import Agent, denying, dev_agent
from tests.support.services.object_stores import ACCOUNT, ACCOUNT_KEY, PRINCIPAL, AzureStore, GoogleStore
from tests.support.services.s3 import KEY, REGION, SECRET, S3Store

NO_AWS = {"AWS_EC2_METADATA_DISABLED": "true", "HOME": "/nonexistent", "NO_PROXY": "*"}
ROOT = "10000000-0000-4000-8000-000000000001"
OLD = 10**18
SAVED = re.compile(r"^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[INFO\] Saved snapshot (\d+)$", re.MULTILINE)


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        yield running


def _save(agent: Agent, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return agent.cli("snapshot", "agent", "-interval=0", *words, **NO_AWS, **environment)


def _findings(agent: Agent) -> list[tuple[str, str]]:
    findings = agent.json("GET", "/v1/internal/ui/check")["Findings"]
    return [(finding["Result"], finding["Text"]) for finding in findings if finding["Subject"] == "snapshots"]


def _write(folder: Path, **settings: Any) -> str:
    file = folder / "snapshots.json"
    file.write_text(json.dumps({"snapshot_agent": settings}))
    return f"-config-file={file}"


def test_single_snapshots_are_kept_up_to_a_number_and_can_be_restored(agent: Agent, tmp_path: Path) -> None:
    (tmp_path / "consul-notes.snap").write_text("not a snapshot")
    (tmp_path / f"consul-{OLD}.snap.partial").write_text("of an agent that was killed")
    agent.json("PUT", "/v1/kv/restored", b"before")
    saved = []
    for _ in range(3):
        run = _save(agent, f"-local-path={tmp_path}", "-retain=2")
        assert run.returncode == 0, run.stderr
        saved += SAVED.findall(run.stdout)
    names = {file.name for file in tmp_path.iterdir()}
    assert names == {"consul-notes.snap", f"consul-{saved[1]}.snap", f"consul-{saved[2]}.snap"}
    last = tmp_path / f"consul-{saved[2]}.snap"
    assert last.stat().st_mode & 0o777 == 0o600
    agent.json("PUT", "/v1/kv/restored", b"after")
    assert agent.cli("snapshot", "restore", str(last)).returncode == 0
    assert agent.request("GET", "/v1/kv/restored?raw") == (200, b"before")


def test_new_servers_do_not_push_out_the_snapshots_of_a_lost_state(agent: Agent, tmp_path: Path) -> None:
    earlier = [tmp_path / f"consul-{OLD + number}.snap" for number in (1, 2)]
    for file in earlier:
        file.touch()
    words = f"-local-path={tmp_path}", "-retain=1", "-retain-lost-state"
    with denying(tmp_path / "agent", {"tokens": {"initial_management": ROOT}}) as new:
        runs = [_save(new, *words, f"-token={ROOT}") for _ in range(2)]
    assert f"the last snapshot from before is {earlier[1].name}" in runs[1].stdout
    kept = {*earlier, tmp_path / f"consul-{SAVED.findall(runs[1].stdout)[0]}.snap"}
    assert set(tmp_path.glob("*.snap")) == kept
    without_acls = _save(agent, *words)
    assert without_acls.returncode == 1 and "the age of the servers' state is unknown" in without_acls.stderr
    assert kept < set(tmp_path.glob("*.snap"))


@pytest.mark.parametrize("kind", ["s3", "azure key", "azure principal", "google"])
def test_the_last_snapshot_of_a_bucket_can_be_restored(agent: Agent, tmp_path: Path, kind: str) -> None:
    store = {"s3": S3Store, "google": GoogleStore}.get(kind, AzureStore)()
    azure = {"account_name": ACCOUNT, "container_name": "backups", "endpoint": store.url}
    s3 = {"s3_bucket": "backups", "s3_region": REGION, "s3_endpoint": store.url, "s3_key_prefix": "/"}
    prefix, settings = {
        "s3": ("aws", {**s3, "access_key_id": KEY, "secret_access_key": SECRET}),
        "azure key": ("azure-blob", {**azure, "account_key": ACCOUNT_KEY}),
        "azure principal": ("azure-blob", {**azure, **PRINCIPAL}),
        "google": ("gcs", {"bucket": "backups"}),
    }[kind]
    words = [f"-{prefix}-{key.replace('_', '-')}={value}" for key, value in settings.items()]
    others = {"/backups/consul-dc2/consul-1.snap": b"", "/backups/consul-notes": b""}
    store.objects = {**others, **{f"/backups/consul-{OLD + number}.snap": b"" for number in (8, 9, 10)}}
    agent.json("PUT", "/v1/kv/restored", kind.encode())
    with store:
        run = _save(agent, *words, "-retain=2", **({} if kind == "s3" else store.environment(tmp_path)))
    assert run.returncode == 0, run.stderr
    last = f"/backups/consul-{SAVED.findall(run.stdout)[0]}.snap"
    assert set(store.objects) == {*others, f"/backups/consul-{OLD + 10}.snap", last}
    agent.json("PUT", "/v1/kv/restored", b"after")
    agent.json("PUT", "/v1/snapshot", store.objects[last])
    assert agent.request("GET", "/v1/kv/restored?raw") == (200, kind.encode())


def test_one_file_configures_all_kinds_of_stores(agent: Agent, tmp_path: Path) -> None:
    with AzureStore() as azure, GoogleStore() as google:
        container = {"account_name": ACCOUNT, "account_key": ACCOUNT_KEY, "container_name": "b", "endpoint": azure.url}
        destinations = {
            "local_storage": [{"path": str(tmp_path)}],
            "aws_storage": [{"s3_bucket": ""}],
            "azure_blob_storage": [container],
            "google_storage": [{"bucket": "b"}],
        }
        run = _save(agent, _write(tmp_path, backup_destinations=destinations), **google.environment(tmp_path))
    assert run.returncode == 0, run.stderr
    (local,) = tmp_path.glob("*.snap")
    assert azure.objects == google.objects == {f"/b/{local.name}": local.read_bytes()}


def test_a_busy_bucket_still_gets_snapshots(agent: Agent, tmp_path: Path) -> None:
    with S3Store() as store:
        account = {"access_key_id": KEY, "secret_access_key": SECRET, "s3_region": REGION, "s3_endpoint": store.url}
        bucket = {**account, "s3_bucket": "backups", "s3_server_side_encryption": True}
        file = _write(
            tmp_path,
            snapshot={"retain": 1, "interval": "1h"},
            backup_destinations={"aws_storage": [bucket], "local_storage": [{"path": str(tmp_path)}]},
        )
        assert _save(agent, file).returncode == 0
        store.failures = 1
        run = _save(agent, file)
        assert run.returncode == 0, run.stderr
        assert "[WARN] cannot store a snapshot, trying again: s3://backups/consul-snapshot: " in run.stdout
        (name,) = SAVED.findall(run.stdout)
        assert list(store.objects) == [f"/backups/consul-snapshot/consul-{name}.snap"]
        assert store.encryption == {"AES256"}
        (local,) = tmp_path.glob("*.snap")
        assert store.objects.popitem()[1] == local.read_bytes()


def test_a_store_that_refuses_is_reported_and_leaves_nothing_behind(agent: Agent, tmp_path: Path) -> None:
    with S3Store() as store:
        run = _save(
            agent,
            *(f"-aws-s3-endpoint={store.url}", f"-aws-s3-region={REGION}", "-aws-s3-bucket=b"),
            *(f"-aws-access-key-id={KEY}", "-aws-secret-access-key=hush", f"-local-scratch-path={tmp_path}"),
        )
    assert run.returncode == 1
    assert "Error saving snapshot: s3://b/consul-snapshot: " in run.stderr and "SignatureDoesNotMatch" in run.stderr
    assert "hush" not in run.stdout + run.stderr
    assert not list(tmp_path.iterdir())


def test_of_two_agents_one_saves_and_the_other_takes_over(agent: Agent, tmp_path: Path) -> None:
    def checks() -> dict[str, list[str]]:
        instances = agent.json("GET", "/v1/health/service/consul-snapshot")
        return {i["Service"]["ID"]: sorted(c["Name"] for c in i["Checks"] if c["ServiceID"]) for i in instances}

    alive, saving = "Consul Snapshot Agent Alive", "Consul Snapshot Agent Saving Snapshots"
    words = ("snapshot", "agent", f"-local-path={tmp_path}", "-interval=1h")
    with agent.running(*words, **NO_AWS) as first:
        agent.until(lambda: list(checks().values()) == [[alive, saving]])
        assert len(list(tmp_path.iterdir())) == 1
        assert _findings(agent) == [("ok", "consul-snapshot saves them on node1")]
        with agent.running(*words, **NO_AWS) as second:
            agent.until(lambda: sorted(checks().values()) == [[alive], [alive, saving]])
            first.terminate()
            output, _ = first.communicate(timeout=60)
            lines = [line.partition("] ")[2] for line in output.splitlines()]
            assert lines[:3] == ["Snapshot agent running", "Waiting to obtain leadership...", "Obtained leadership"]
            assert lines[3].startswith("Saved snapshot ") and lines[4:] == ["Snapshot agent stopped"]
            agent.until(lambda: list(checks().values()) == [[alive, saving]])
            assert len(list(tmp_path.iterdir())) == 1
            second.terminate()
            assert second.wait(60) == 0
    assert checks() == {} and _findings(agent) == []


def test_a_restart_adds_no_snapshot_to_a_store_that_cannot_be_listed(agent: Agent) -> None:
    with S3Store() as store:
        words = (
            *("snapshot", "agent", "-lock-key=static/lock", "-service=static", "-aws-s3-static-snapshot-name=latest"),
            *(f"-aws-s3-endpoint={store.url}", f"-aws-s3-region={REGION}", "-aws-s3-bucket=b"),
            *(f"-aws-access-key-id={KEY}", f"-aws-secret-access-key={SECRET}"),
        )
        for expected in (["/b/latest"], []):
            store.objects.clear()
            with agent.running(*words, **NO_AWS) as process:
                agent.until(lambda: len(agent.json("GET", "/v1/health/checks/static")) == 2)
                process.terminate()
                assert process.wait(60) == 0
            agent.until(lambda: not agent.json("GET", "/v1/health/checks/static"))
            assert list(store.objects) == expected


def test_an_agent_that_cannot_save_gives_up_its_lock_and_is_reported(agent: Agent, tmp_path: Path) -> None:
    def critical() -> list[dict[str, Any]]:
        checks: list[dict[str, Any]] = agent.json("GET", "/v1/health/checks/failing")
        return [check for check in checks if check["Status"] == "critical"]

    words = ("snapshot", "agent", f"-local-path={tmp_path}/none", "-max-failures=1", "-lock-key=other/lock")
    with agent.running(*words, "-service=failing", **NO_AWS) as process:
        agent.until(lambda: "no such file or directory" in critical()[0]["Output"])
        agent.until(lambda: "Session" not in agent.json("GET", "/v1/kv/other/lock")[0])
        check = agent.cli("check")
        assert check.returncode != 0 and "failing cannot save them on node1: " in check.stdout
        process.terminate()
        output, _ = process.communicate(timeout=60)
    assert "[ERROR] Failed to save snapshot: " in output and "[WARN] Giving up leadership after 1 failures" in output


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (("-interval=often",), "interval: "),
        (("-interval=1ms",), "interval must be 0 or at least 1s"),
        (("-retain=-1",), "retain must be at least 0"),
        (("-azure-blob-container-name=a",), "account_name must have"),
        (("-login-auth-method=a", "-login-bearer-token-file=/nowhere"), "auth method a: Error reading bearer token"),
        (("-aws-s3-bucket=a",), "the S3 region is missing"),
        (("-log-level=loud",), "unknown log level 'loud'"),
        (("-config-file=/nowhere.json",), "no such file"),
        (("-datacenter=dc9", "-interval=1h"), "another datacenter need -interval=0"),
        (("extra",), "Too many arguments"),
    ],
)
def test_errors_name_invalid_flags(agent: Agent, words: tuple[str, ...], problem: str) -> None:
    run = _save(agent, *words)
    assert run.returncode == 1 and problem in run.stderr


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"snapshot": {"retian": 1}}, "unknown field `retian` - at `$.snapshot`"),
        ({"snapshot": {"retain": "many"}}, "at `$.snapshot.retain`"),
        ({"login": {"auth_method": "kubernetes"}}, "login needs bearer_token or bearer_token_file"),
        ({"google_storage": {"bucket": "a"}, "backup_destinations": {}}, "cannot be combined"),
        ({"local_storage": {}, "backup_destinations": {}}, "cannot be combined"),
    ],
)
def test_errors_name_invalid_settings(agent: Agent, tmp_path: Path, settings: dict[str, Any], problem: str) -> None:
    run = _save(agent, _write(tmp_path, **settings))
    assert run.returncode == 1 and problem in run.stderr


@pytest.mark.parametrize("flag", ["-local-path", "-local-scratch-path"])
def test_snapshots_never_fill_a_disk(agent: Agent, tmp_path: Path, flag: str) -> None:
    with SmallDisk(tmp_path / "disk", 4 << 20) as disk:
        (disk.folder / "consul-1.snap").write_bytes(bytes((4 << 20) - (200 << 10)))  # Less than 5 % are left.
        free = shutil.disk_usage(disk.folder).free
        run = _save(agent, f"-local-path={tmp_path}", f"{flag}={disk.folder}", "-retain=1")
        assert run.returncode == 1 and f"{disk.folder}: no space left on device" in run.stderr
        assert [file.name for file in disk.folder.iterdir()] == ["consul-1.snap"]
        assert shutil.disk_usage(disk.folder).free == free


def test_an_agent_logs_in_again_when_its_token_is_gone_and_logs_out_at_the_end(tmp_path: Path) -> None:
    credential, directory = tmp_path / "credential", tmp_path / "snapshots"
    directory.mkdir()
    with denying(tmp_path / "agent", {"tokens": {"initial_management": ROOT, "agent": ROOT}}) as agent:

        def call(method: str, path: str, body: Any = None) -> Any:
            return agent.json(method, f"/v1/{path}{'&' if '?' in path else '?'}token={ROOT}", body)

        def tokens() -> Any:
            return call("GET", "acl/tokens?authmethod=jobs")

        rules = """acl = "write"
            key "consul-snapshot/lock" { policy = "write" }
            session "node1" { policy = "write" }
            service "consul-snapshot" { policy = "write" }"""
        agent.until(lambda: call("PUT", "acl/policy", {"Name": "backup", "Rules": rules}))
        config = {
            "JWTValidationPubKeys": [pem(rsa_key())],
            "BoundAudiences": ["consul"],
            "ClaimMappings": {"job": "job"},
        }
        call("PUT", "acl/auth-method", {"Name": "jobs", "Type": "jwt", "Config": config})
        call("PUT", "acl/binding-rule", {"AuthMethod": "jobs", "BindType": "policy", "BindName": "${value.job}"})
        login = ("-login-auth-method=jobs", f"-local-path={directory}")
        refused = _save(agent, *login, f"-login-bearer-token={sign(usual(job='other'))}")
        assert refused.returncode == 1 and "cannot log in with the auth method jobs: " in refused.stderr
        credential.write_text(sign(usual(job="backup")))
        words = ("snapshot", "agent", *login, f"-login-bearer-token-file={credential}", "-login-meta=pod=a")
        with agent.running(*words, "-interval=1s") as process:
            agent.until(lambda: list(directory.glob("*.snap")))
            (first,) = tokens()
            assert first["Description"] == 'token created via login: {"pod":"a"}'
            call("DELETE", f"acl/token/{first['AccessorID']}")
            (second,) = agent.until(tokens)
            count = len(list(directory.glob("*.snap")))
            agent.until(lambda: len(list(directory.glob("*.snap"))) > count + 1)
            process.terminate()
            output, _ = process.communicate(timeout=60)
        assert output.count("Logged in with the auth method jobs") == 2 and second["SecretID"] not in output
        assert tokens() == [] and call("GET", "catalog/service/consul-snapshot") == []
