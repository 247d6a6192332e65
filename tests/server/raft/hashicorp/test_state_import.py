"""A Consul server's data directory: never ignored, imported on request, and left unchanged."""

import hashlib
import os
from pathlib import Path

import pytest

from server.raft.engine_host import open_directory
from server.raft.errors import ConfigurationError, RaftError
from server.raft.hashicorp.log_entries import LogEntry
from server.raft.hashicorp.state_import import prepare_directory
from server.raft.protocol import messages as m
from server.raft.storage.directory import raft_directory
from server.raft.storage.initial_state import InitialState, open_state
from server.raft.storage.recovery import claim_directory, inspect_directory, read_peers
from server.raft.storage.snapshot import DiskSnapshots
from tests.support.consul.data_directory import NODE, OTHERS, members, put, write_server, write_snapshot

ALONE = {NODE: "10.0.0.1:8300"}
LOG = [LogEntry(1, 1, 5, members(ALONE)), LogEntry(2, 2, 1, b""), put(3, 2, "a", b"1"), put(4, 2, "b", b"2")]
CLUSTER = [LogEntry(1, 1, 5, members({**ALONE, **OTHERS})), *LOG[1:]]


def sums(folder: Path) -> dict[str, str]:
    found = (Path(where) / name for where, _, names in os.walk(folder) for name in names)
    return {str(path): hashlib.sha256(path.read_bytes()).hexdigest() for path in found}


def taken(data_dir: Path) -> InitialState:
    """What lictor's engine finds after Consul's state has been imported."""
    before = sums(data_dir)
    own = prepare_directory(data_dir, NODE, "dc1", use_consul_data=True)
    assert own == raft_directory(data_dir) == data_dir / "raft-lictor"
    assert {path: one for path, one in sums(data_dir).items() if path in before} == before
    storage, snapshots = open_directory(own)
    opened_log = storage()
    try:
        return open_state(opened_log, snapshots)
    finally:
        opened_log.close()


def test_consul_data_without_the_flag_prevents_startup(tmp_path: Path) -> None:
    write_server(tmp_path, LOG)
    with pytest.raises(RaftError) as raised:
        prepare_directory(tmp_path, NODE, "dc1", use_consul_data=False)
    said = str(raised.value)
    for part in (
        "Raft index 4 in term 2",
        "4 log entries",
        NODE,
        "10.0.0.1:8300",
        "datacenter dc1",
        "-use-consul-data",
    ):
        assert part in said
    assert not (tmp_path / "raft-lictor").exists()


@pytest.mark.parametrize("wal", [False, True])
def test_a_log_is_imported_entry_by_entry(tmp_path: Path, wal: bool) -> None:
    write_server(tmp_path, LOG, term=3, voted_for="10.0.0.1:8300", wal=wal)
    found = taken(tmp_path)
    assert found.hard_state == m.HardState(3, NODE, 0)
    assert [(one.index, one.term, one.kind) for one in found.log.slice(1, 9)] == [
        (1, 1, 2),
        (2, 2, 1),
        (3, 2, 0),
        (4, 2, 0),
    ]
    assert found.log.entry(4).data[1:] == LOG[3].data[1:]
    assert found.configuration.voters == {NODE}
    assert not found.configuration.of_consul  # No other server is left that could lead.


def test_a_server_of_a_cluster_keeps_its_vote_and_waits(tmp_path: Path) -> None:
    write_server(tmp_path, CLUSTER, term=7, voted_for="10.0.0.3:8300")
    found = taken(tmp_path)
    assert (found.hard_state.term, found.hard_state.vote) == (7, "aaaaaaaa-0000-0000-0000-000000000003")
    assert found.configuration.of_consul


def test_the_log_continues_after_the_snapshot(tmp_path: Path) -> None:
    write_server(tmp_path, [*LOG, put(5, 3, "c", b"3")])
    write_snapshot(tmp_path, 3, 2, ALONE, b"state")
    found = taken(tmp_path)
    assert (found.snapshot.index, found.snapshot.term, found.snapshot.configuration.voters) == (3, 2, {NODE})
    assert [one.index for one in found.log.slice(4, 9)] == [4, 5]
    assert (found.hard_state.commit, found.remarks) == (3, [])


def test_entries_that_a_snapshot_has_replaced_are_left_out(tmp_path: Path) -> None:
    write_server(tmp_path, LOG)
    write_snapshot(tmp_path, 3, 9, ALONE, b"state")
    assert taken(tmp_path).log.last_index == 3


@pytest.mark.parametrize(
    ("entries", "said"),
    [
        ([LOG[0], *LOG[2:]], "entry 3 where 2 belongs"),
        (LOG[1:], "entry 2 where 1 belongs"),
        ([*LOG, LogEntry(5, 2, 0, b"\x2a\x80")], "a resource of Consul's experimental"),
        ([LogEntry(1, 1, 5, members(OTHERS)), *LOG[1:]], "is not among its servers"),
        (
            [*LOG, LogEntry(5, 2, 0, b"end", b"\x08\x05\x10\x01\x18\x02")],
            "whose beginning is inside the newest snapshot",
        ),
    ],
)
def test_data_that_cannot_be_imported_is_named(tmp_path: Path, entries: list[LogEntry], said: str) -> None:
    write_server(tmp_path, entries)
    with pytest.raises(RaftError, match=said):
        prepare_directory(tmp_path, NODE, "dc1", use_consul_data=True)
    assert not (tmp_path / "raft-lictor").exists()


def test_a_damaged_snapshot_is_refused(tmp_path: Path) -> None:
    write_server(tmp_path, LOG)
    snapshot = write_snapshot(tmp_path, 3, 2, ALONE, b"state")
    (snapshot / "state.bin").write_bytes(b"State")
    with pytest.raises(RaftError, match="checksum"):
        prepare_directory(tmp_path, NODE, "dc1", use_consul_data=True)


def test_another_datacenter_is_refused(tmp_path: Path) -> None:
    write_server(tmp_path, LOG)
    with pytest.raises(RaftError, match="belongs to datacenter dc1, but this agent's is dc2"):
        prepare_directory(tmp_path, NODE, "dc2", use_consul_data=True)


def test_data_of_a_consul_server_that_never_joined_does_not_block_startup(tmp_path: Path) -> None:
    write_server(tmp_path, [])
    assert prepare_directory(tmp_path, NODE, "dc1", use_consul_data=False) == tmp_path / "raft-lictor"


def test_a_server_keeps_its_own_state_if_that_was_there_first(tmp_path: Path) -> None:
    claim_directory(tmp_path / "raft", NODE)
    write_server(tmp_path, LOG)
    foreign = write_snapshot(tmp_path, 3, 2, ALONE, b"state")
    assert prepare_directory(tmp_path, NODE, "dc1", use_consul_data=False) == tmp_path / "raft"
    snapshots = DiskSnapshots(tmp_path / "raft" / "snapshots")
    assert snapshots.latest() is None
    for index in (5, 6):
        snapshots.create(m.SnapshotMeta(index, 1), lambda target: None)
    assert (foreign / "state.bin").exists()


def test_diverged_histories_are_left_to_the_operator(tmp_path: Path) -> None:
    write_server(tmp_path, LOG)
    taken(tmp_path)
    assert prepare_directory(tmp_path, NODE, "dc1", use_consul_data=False) == tmp_path / "raft-lictor"
    write_server(tmp_path, [*LOG, put(5, 3, "c", b"3")], term=3)
    with pytest.raises(RaftError, match="two histories"):
        prepare_directory(tmp_path, NODE, "dc1", use_consul_data=True)


def test_while_consul_leads_its_newer_log_replaces_ours(tmp_path: Path) -> None:
    write_server(tmp_path, CLUSTER)
    taken(tmp_path)
    write_server(tmp_path, [*CLUSTER, put(5, 3, "c", b"3")], term=3)
    assert prepare_directory(tmp_path, NODE, "dc1", use_consul_data=False) == tmp_path / "raft-lictor"
    assert inspect_directory(tmp_path).last_index == 5


def test_a_recovery_that_was_prepared_for_consul_is_carried_out(tmp_path: Path) -> None:
    write_server(tmp_path, CLUSTER)
    (tmp_path / "raft" / "peers.json").write_text(
        f'[{{"id": "{NODE}", "address": "10.0.0.1:8300", "non_voter": false}}]'
    )
    found = read_peers(prepare_directory(tmp_path, NODE, "dc1", use_consul_data=True) / "peers.json")
    assert found is not None
    assert found.voters == {NODE}


def test_old_lists_of_addresses_are_refused_by_name(tmp_path: Path) -> None:
    write_server(tmp_path, CLUSTER)
    (tmp_path / "raft" / "peers.json").write_text('["10.0.0.1:8300"]')
    with pytest.raises(ConfigurationError, match=r"peers\.json: Expected `object`"):
        read_peers(prepare_directory(tmp_path, NODE, "dc1", use_consul_data=True) / "peers.json")
