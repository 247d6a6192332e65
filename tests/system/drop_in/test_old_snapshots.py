"""Snapshots of versions of Consul that lictor does not replace."""

import io

import msgpack
import pytest

from server.snapshot_archive import ArchiveMeta, write_archive


@pytest.mark.usefixtures("lictor_only")
def test_a_restore_does_not_drop_intentions_from_before_consul_1_9(lab):
    """Consul converts them to entries."""
    denial = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    state, archive = msgpack.packb({"LastIndex": 9}) + b"\x0c" + msgpack.packb(denial), io.BytesIO()
    write_archive(archive, ArchiveMeta(9, 1, 0), lambda target: target.write(state), 0)
    response = lab.start_server().send("PUT", "snapshot", archive.getvalue())
    assert response.status == 500 and "Consul 1.8" in response.text
