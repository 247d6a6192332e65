"""Entries of Consul's log: how each kind is translated, and that nothing unknown is skipped."""

import msgpack
import pytest

from model.codec.wire import unpack
from model.commands import CommandType
from model.structs.peering import ConsulPeering
from server.fsm import Fsm
from server.raft.chunking import ChunkReassembler
from server.raft.errors import UnknownEntry
from server.raft.hashicorp.log_entries import COMMANDS, LogEntry, decode_configuration, decode_record, translate_entry
from server.raft.protocol import messages as m
from tests.support.protobuf import field

KV = b"\x02" + msgpack.packb({"Op": "set"}, use_bin_type=False)


def configuration(*servers: tuple[str, str, int]) -> bytes:
    listed = [{"Suffrage": suffrage, "ID": name, "Address": address} for name, address, suffrage in servers]
    return bytes(msgpack.packb({"Servers": listed}, use_bin_type=False))


def test_a_command_keeps_its_place_and_its_contents() -> None:
    assert translate_entry(LogEntry(7, 3, 0, KV)) == m.Entry(7, 3, m.COMMAND, b"\x82" + KV[1:])


def test_a_record_on_disk_is_read() -> None:
    record = {"Index": 7, "Term": 3, "Type": 0, "Data": KV, "Extensions": None, "AppendedAt": b"\x01" * 15}
    assert decode_record(msgpack.packb(record, use_bin_type=False)) == LogEntry(7, 3, 0, KV)


@pytest.mark.parametrize(("kind", "ours"), [(1, m.NOOP), (4, m.BARRIER)])
def test_entries_without_a_command_are_translated_by_kind(kind: int, ours: int) -> None:
    assert translate_entry(LogEntry(7, 3, kind, b"")) == m.Entry(7, 3, ours, b"")


def test_members_are_marked_as_written_by_consul() -> None:
    entry = translate_entry(LogEntry(1, 1, 5, configuration(("b", "10.0.0.2:8300", 1), ("a", "10.0.0.1:8300", 0))))
    members = m.decode_configuration(entry.data)
    assert members.of_consul
    assert members.voters == {"a"}
    assert members.learners == {"b"}
    assert members.addresses == {"a": "10.0.0.1:8300", "b": "10.0.0.2:8300"}


def test_every_command_that_is_passed_on_can_be_applied() -> None:
    assert set(Fsm()._commands) | {6} >= COMMANDS


@pytest.mark.parametrize(
    ("kind", "data", "said"),
    [
        (0, b"", "without a type"),
        (0, b"\x2a\x80", "type 42: a resource"),
        (0, b"\x3f\x80", "type 63: which this version of lictor does not know"),
        (2, b"", "has type 2"),
        (5, b"\xc1", "the members in Consul's log cannot be read"),
        (5, b"\x90", "the members in Consul's log cannot be read"),
    ],
)
def test_unknown_entries_are_named_in_the_error(kind: int, data: bytes, said: str) -> None:
    with pytest.raises(UnknownEntry, match=said):
        translate_entry(LogEntry(7, 3, kind, data))


def test_changes_of_peerings_keep_their_message() -> None:
    """It differs from ours under the same type."""
    entry = translate_entry(LogEntry(7, 3, 0, b"\x28message"))
    assert entry.data[0] == CommandType.CONSUL_PEERING
    assert unpack(ConsulPeering, entry.data[1:]) == ConsulPeering(kind=40, message=b"message")
    with pytest.raises(UnknownEntry, match="part of a command of type 40 that is too long"):
        translate_entry(LogEntry(7, 3, 0, b"\x28message", field(1, 7) + field(3, 2)))


def test_ignorable_commands_change_nothing() -> None:
    for data in (b"\xbf\x80", b"\xa9\xc0"):
        assert translate_entry(LogEntry(7, 3, 0, data)).kind == m.BARRIER


def test_chunks_of_large_commands_are_reassembled() -> None:
    def part(index: int, operation: int, position: int, data: bytes) -> m.Entry:
        return translate_entry(LogEntry(index, 3, 0, data, field(1, operation) + field(2, position) + field(3, 2)))

    assembler = ChunkReassembler()
    entries = [part(1, 2**63 + 1, 0, b"\x02ab"), part(2, 9, 0, b"\x02cd"), part(3, 2**63 + 1, 1, b"ef")]
    assert [assembler.add(entry.data) for entry in entries] == [None, None, b"\x82abef"]


@pytest.mark.parametrize("extension", [b"\xff", field(1, 1) + field(2, 2) + field(3, 2), field(3, 2) + field(4, b"x")])
def test_extensions_other_than_chunks_are_rejected(extension: bytes) -> None:
    with pytest.raises(UnknownEntry):
        translate_entry(LogEntry(7, 3, 0, KV, extension))


def test_unknown_suffrage_values_are_rejected() -> None:
    with pytest.raises(UnknownEntry, match="a suffrage"):
        decode_configuration(configuration(("a", "10.0.0.1:8300", 3)))


@pytest.mark.parametrize(("verb", "remaining"), [("delete", "current"), ("cas", "other")])
def test_a_transaction_finds_a_node_by_its_name(verb, remaining):
    fsm, node = Fsm(), {"ID": "00000000-0000-4000-8000-000000000001", "Address": "192.0.2.1"}
    for index, (verb_of_op, name) in enumerate((("set", "current"), (verb, "other")), 1):
        ops = [{"Node": {"Verb": verb_of_op, "Node": {**node, "Node": name}}}]
        command = bytes([CommandType.TXN]) + msgpack.packb({"Ops": ops}, use_bin_type=False)
        assert not fsm.apply(index, 1, translate_entry(LogEntry(index, 1, 0, command)).data).errors
    assert [row.node for row in fsm.store.catalog.nodes_with_id(node["ID"])] == [remaining]
