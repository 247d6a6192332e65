"""Snapshots of Consul, including versions that lictor does not replace."""

import io
from pathlib import Path

import dnslib
import msgpack
import pytest

from model.commands import CommandType
from server.snapshot_archive import ArchiveMeta, write_archive


def make_archive(kind, record):
    state = msgpack.packb({"LastIndex": 9}) + bytes((kind,)) + msgpack.packb(record, use_bin_type=False)
    archive = io.BytesIO()
    write_archive(archive, ArchiveMeta(9, 1, 0), lambda target: target.write(state), 0)
    return archive.getvalue()


@pytest.mark.usefixtures("lictor_only")
def test_a_restore_does_not_drop_intentions_from_before_consul_1_9(lab):
    """Consul converts them to entries."""
    denial = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    response = lab.start_server().send("PUT", "snapshot", make_archive(CommandType.INTENTION, denial))
    assert response.status == 500 and "Consul 1.8" in response.text


def test_a_restore_keeps_virtual_addresses_from_before_consul_1_13(lab):
    server = lab.start_server()
    record = {"Service": {"Name": "web"}, "IP": bytes(10) + b"\xff\xff\0\0\0\x07"}
    server.put("snapshot", make_archive(CommandType.SERVICE_VIRTUAL_IP, record))
    response = dnslib.DNSRecord.question("web.virtual.consul").send("127.0.0.1", server.ports["dns"], timeout=60)
    assert [str(row.rdata) for row in dnslib.DNSRecord.parse(response).rr] == ["240.0.0.7"]


@pytest.mark.usefixtures("lictor_only")
def test_only_a_snapshot_that_consul_saved_enables_the_gates_that_are_as_in_consul(lab):
    server = lab.start_server()

    def is_strict():
        return server.get("operator/feature/strict-intentions")["EffectiveEnabled"]

    server.put("snapshot", make_archive(CommandType.AUTOPILOT, {"MaxTrailingLogs": 250}))
    assert not is_strict()
    server.put("snapshot", (Path(__file__).parents[2] / "vectors" / "plain.snap").read_bytes())
    assert is_strict()
    server.restart()
    assert is_strict()
