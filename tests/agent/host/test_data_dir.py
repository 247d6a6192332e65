"""The data directory: one agent at a time, a stable node ID, and no restart of a server that was down too long."""

import json
import time
import uuid
from pathlib import Path
from typing import Any

import pytest

from agent.config.settings import Config, ConfigError
from agent.host.data_dir import METADATA, DataDir, update_last_seen
from server.raft.storage.recovery import claim_directory

ID = "4a6b1a3e-0c86-4a0a-8f62-b5f2a1f2c9d1"
OTHER = "00000000-0c86-4a0a-8f62-b5f2a1f2c9d1"


def _config(folder: Path, **settings: Any) -> Config:
    return Config("node1", data_dir=str(folder / "data"), **settings)


def test_a_node_keeps_its_id(tmp_path: Path) -> None:
    first = DataDir(_config(tmp_path))
    assert str(uuid.UUID(first.node_id)) == first.node_id
    first.release()
    assert DataDir(_config(tmp_path)).node_id == first.node_id


def test_the_configuration_cannot_change_the_id_of_raft_state(tmp_path: Path) -> None:
    chosen = DataDir(_config(tmp_path, node_id=ID))
    chosen.release()
    assert chosen.node_id == ID
    claim_directory(tmp_path / "data/raft", ID)
    with pytest.raises(ConfigError, match=f"belongs to node {ID}, not to {OTHER}"):
        DataDir(_config(tmp_path, node_id=OTHER))
    DataDir(_config(tmp_path))  # The failed attempt released the lock.


def test_a_second_agent_is_refused_until_the_first_releases_the_lock(tmp_path: Path) -> None:
    first = DataDir(_config(tmp_path))
    with pytest.raises(ConfigError, match="is in use by another agent"):
        DataDir(_config(tmp_path))
    first.release()
    first.release()
    DataDir(_config(tmp_path))


@pytest.mark.parametrize("held", ["garbage", "\udcff", "x" * 10_000])
def test_an_invalid_id_file_is_named_in_the_error(tmp_path: Path, held: str) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "node-id").write_bytes(held.encode("utf-8", "surrogateescape"))
    with pytest.raises(ConfigError, match=r"node-id does not hold a node ID") as caught:
        DataDir(_config(tmp_path))
    assert len(str(caught.value)) < 500


def test_a_file_in_place_of_the_directory_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("a file")
    with pytest.raises(ConfigError, match=r"data_dir .*: "):
        DataDir(_config(tmp_path))


@pytest.mark.parametrize(("away", "server", "refused"), [(50, True, False), (200, True, True), (200, False, False)])
def test_a_server_that_was_down_too_long_refuses_to_start(
    tmp_path: Path, away: float, server: bool, refused: bool
) -> None:
    config = _config(tmp_path, server=server, server_rejoin_age_max=100.0)
    DataDir(config).release()
    update_last_seen(tmp_path / "data")
    (tmp_path / "data" / METADATA).write_text(json.dumps({"last_seen_unix": int(time.time() - away)}))
    if refused:
        with pytest.raises(ConfigError, match="refusing to rejoin cluster"):
            DataDir(config)
    else:
        DataDir(config)


def test_a_dev_agent_persists_nothing(tmp_path: Path) -> None:
    data = DataDir(_config(tmp_path, dev=True))
    assert data.path is None and uuid.UUID(data.node_id)
    assert not (tmp_path / "data").exists()
