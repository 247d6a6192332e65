"""The hand-written Protocol Buffers codec, checked against the library."""

from typing import Any

import pytest
from google.protobuf import duration_pb2, struct_pb2
from hypothesis import given
from hypothesis import strategies as st

from model.codec.protobuf import ProtobufError, decode_fields, duration_field, int_field, string_field, struct_field

JSON = st.recursive(
    st.none() | st.booleans() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=10,
)


@given(st.dictionaries(st.text(), JSON, max_size=4))
def test_json_becomes_a_struct(value: dict[str, Any]) -> None:
    [(number, data)] = decode_fields(struct_field(5, value))
    wanted = struct_pb2.Struct()
    wanted.update(value)
    assert number == 5 and isinstance(data, bytes) and struct_pb2.Struct.FromString(data) == wanted


@given(st.integers(-(10**18), 10**18))
def test_durations_are_readable_by_the_library(nanoseconds: int) -> None:
    found = [data for _, data in decode_fields(duration_field(1, nanoseconds))]
    decoded = duration_pb2.Duration.FromString(found[0]) if found else duration_pb2.Duration()  # type: ignore[arg-type]
    assert decoded.ToNanoseconds() == nanoseconds


@given(st.integers(0, 2**64 - 1), st.text())
def test_fields_round_trip(number: int, words: str) -> None:
    assert dict(decode_fields(int_field(1, number) + string_field(9, words))) == {
        **({1: number} if number else {}),
        **({9: words.encode()} if words else {}),
    }


@pytest.mark.parametrize("data", [b"\x08", b"\x0a\x05abc", b"\x0b", b"\x08" + b"\xff" * 10 + b"\x01"])
def test_malformed_messages_are_rejected(data: bytes) -> None:
    with pytest.raises(ProtobufError):
        list(decode_fields(data))
