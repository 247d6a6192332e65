"""Small files in the data directory, emptied or truncated by a power cut.

The agent still starts, keeps the data in the other files, and logs what it did.
"""

import base64
import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.config.settings import AclConfig
from agent.host import data_dir
from agent.security.tokens import AgentTokens
from agent.services.file_updates import apply_updates
from agent.services.registration_store import RegistrationStore
from gossip.keyring import KeyringError
from gossip.options import PoolOptions
from gossip.serf import snapshot
from model.durable_files import write_atomically
from model.structs.catalog import HealthCheck, NodeService
from server.raft.storage import recovery

NODE = "0a17b628-1a50-a2ea-76f3-d4110ad88c84"


def cuts(path: Path) -> Iterator[int]:
    """Cut a file at every length below its own, the longest first, and empty last; yields the length each time."""
    whole = path.read_bytes()
    for size in reversed(range(len(whole))):
        path.write_bytes(whole[:size])
        yield size


def test_a_servers_node_id_is_that_of_its_raft_state(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert data_dir.resolve_node_id(tmp_path, NODE) == NODE
    recovery.claim_directory(tmp_path / "raft", NODE)
    for size in cuts(tmp_path / "node-id"):
        caplog.clear()
        assert data_dir.resolve_node_id(tmp_path, "") == NODE, size
        assert "that of its Raft state" in caplog.text
        assert (tmp_path / "node-id").read_text() == NODE, "it is mended"


def test_a_clients_node_id_is_the_configured_one_or_a_new_one(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "node-id"
    path.write_bytes(b"\0" * 36)
    made = data_dir.resolve_node_id(tmp_path, "")
    assert "a new one" in caplog.text
    assert data_dir.resolve_node_id(tmp_path, "") == made
    path.write_text(made[:20])
    assert data_dir.resolve_node_id(tmp_path, NODE) == NODE


def test_a_mistyped_node_id_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / "node-id").write_text("my-favourite-server")
    with pytest.raises(ValueError, match="does not hold a node ID"):
        data_dir.resolve_node_id(tmp_path, "")
    (tmp_path / "node-id").write_text(NODE)
    recovery.claim_directory(tmp_path / "raft", NODE)
    with pytest.raises(ValueError, match="belongs to node"):
        data_dir.resolve_node_id(tmp_path, NODE.replace("0", "1"))


@pytest.mark.parametrize("name", recovery.IDENTITY)
def test_a_server_keeps_ownership_of_its_log(name: str, tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "segment").write_bytes(b"entries")
    disk = recovery.claim_directory(tmp_path, NODE)
    held = (tmp_path / name).read_bytes()
    for size in cuts(tmp_path / name):
        assert recovery.claim_directory(tmp_path, NODE) == disk, size
        assert (tmp_path / name).read_bytes() == held


def test_a_truncated_last_seen_time_does_not_prevent_startup(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    data_dir.update_last_seen(tmp_path)
    for size in cuts(tmp_path / data_dir.METADATA):
        caplog.clear()
        assert data_dir.check_offline_time(tmp_path, 3600.0) == "", size
        assert "cannot check how long this server was offline" in caplog.text
    write_atomically(tmp_path / data_dir.METADATA, json.dumps({"last_seen_unix": 1_700_000_000}).encode())
    problem = data_dir.check_offline_time(tmp_path, 3600.0)
    assert "2023-11-14 22:13 UTC" in problem
    assert "wip" not in problem, "what costs data is not advice"


def test_a_lost_registration_does_not_affect_the_others(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    kept = RegistrationStore(tmp_path)
    for number in (1, 2):
        apply_updates([kept.encode_service(NodeService(id=f"s{number}", service="web"))])
        apply_updates([kept.encode_check(HealthCheck(check_id=f"c{number}"), None)])
    for kind in ("services", "checks"):
        for size in cuts(sorted((tmp_path / kind).iterdir())[0]):
            caplog.clear()
            found = RegistrationStore(tmp_path)
            assert len(found.load_services() if kind == "services" else found.load_checks()) == 1, size
            assert "cannot load a" in caplog.text


def test_a_keyring_is_rewritten_with_the_configured_key(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    key, path = bytes(range(32)), tmp_path / "serf" / "local.keyring"
    PoolOptions(key=key, keyring_file=path).settings("n", "127.0.0.1", 1, {}, lambda member: "")
    for size in cuts(path):
        with pytest.raises(KeyringError, match="set `encrypt`"):
            PoolOptions(keyring_file=path).settings("n", "127.0.0.1", 1, {}, lambda member: "")
        caplog.clear()
        PoolOptions(key=key, keyring_file=path).settings("n", "127.0.0.1", 1, {}, lambda member: "")
        assert "replacing it" in caplog.text, size
        assert json.loads(path.read_text()) == [base64.b64encode(key).decode()]


async def test_unreadable_tokens_fall_back_to_the_configuration(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = AclConfig(enable_token_persistence=True)
    await AgentTokens(config, tmp_path).set("default", "secret")
    assert AgentTokens(config, tmp_path).default == "secret"
    with caplog.at_level(logging.ERROR):
        for size in cuts(tmp_path / "acl-tokens.json"):
            caplog.clear()
            assert AgentTokens(config, tmp_path).default == "", size
            assert "cannot read the stored tokens" in caplog.text
            assert "secret" not in caplog.text


def test_the_rest_of_a_truncated_gossip_snapshot_is_used(tmp_path: Path) -> None:
    text = "alive: a 10.0.0.1:8301\nalive: b 10.0.0.2:8301\nclock: 12\n"
    for size in range(len(text)):
        found = snapshot.parse(text[:size])
        assert found.alive == dict(
            line.removeprefix("alive: ").split(" ") for line in text[:size].split("\n")[:-1] if line[0] == "a"
        )
        assert found.clock == 0
