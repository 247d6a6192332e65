"""Members of the enumerations behave like their strings, and the source spells each kind once."""

import ast
import json
from pathlib import Path

import msgspec
import pytest

from model.codec.wire import from_wire, pack_builtins, to_wire
from model.go.json import encode_json
from model.go.text import go_quote
from model.kinds import EntryKind, HealthStatus, ServiceKind
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from tests.support.sampling import sample_files
from tests.support.sources import list_sources

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("write", [repr, str, "{}".format, go_quote, hash])
def test_a_member_is_formatted_like_its_string(write):
    for member in (*EntryKind, *ServiceKind, *HealthStatus):
        assert write(member) == write(member.value)


@pytest.mark.parametrize("encode", [pack_builtins, encode_json, json.dumps, msgspec.json.encode])
def test_a_member_is_encoded_like_its_string(encode):
    for member in (*EntryKind, *ServiceKind, *HealthStatus):
        assert encode({member: [member]}) == encode({member.value: [member.value]})


def test_a_struct_that_holds_a_member_can_be_copied_through_its_builtin_form():
    entry = ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name="web")
    assert from_wire(ServiceConfigEntry, to_wire(entry)) == entry


def test_every_kind_that_can_be_stored_has_a_struct():
    assert set(EntryKind) == set(CONFIG_ENTRY_KINDS)


def test_the_server_and_the_mesh_spell_no_kind_as_a_literal():
    # "mesh" is also an ACL resource, "api-gateway" a label in DNS names, and "trust-domain" a key of Envoy's.
    kinds = {*EntryKind, *ServiceKind} - {"", "mesh", "api-gateway", "trust-domain"}
    literals = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sample_files(list_sources("server", "mesh", "kv", "connect_proxy"))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant) and node.value in kinds
    ]
    assert literals == []
