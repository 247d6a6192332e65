"""Declared messages, checked against Google's library."""

from typing import Any, NamedTuple

import pytest
from google.protobuf import descriptor_pb2, duration_pb2, struct_pb2, timestamp_pb2
from hypothesis import given
from hypothesis import strategies as st

from model.codec.protobuf import (
    MAX_IGNORED,
    OMIT_EMPTY,
    REJECT_UNKNOWN,
    TIMESTAMP,
    UINT64,
    Inline,
    Message,
    ProtobufError,
    UnknownFieldError,
    encode_other_fields,
    enumeration,
    list_fields,
)
from model.codec.wire import Duration, Wire
from model.go.time import ZERO_TIME, GoTime
from tests.support.protobuf import field, fields


class Sample(Wire, frozen=True):
    text: str = ""
    data: bytes = b""
    signed: int = 0
    unsigned: int = 0
    flag: bool = False
    names: list[str] | None = None
    meta: dict[str, str] | None = None
    child: "Sample | None" = None
    duration: Duration = 0
    time: GoTime = ZERO_TIME
    config: dict[str, Any] | None = None


SAMPLE = Message(Sample, text=1, signed=2, names=3, meta=4, child=(5, Message(Sample, text=1)), flag=6)
JSON = st.recursive(
    st.none() | st.booleans() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=10,
)


@given(st.text(min_size=1), st.integers(1, 2**64 - 1), st.integers(-(2**63), -1), st.binary(min_size=1))
def test_scalars_have_the_bytes_of_the_library(text: str, unsigned: int, signed: int, data: bytes) -> None:
    message = Message(Sample, data=7, text=3, unsigned=(4, UINT64), signed=5)
    value = Sample(text=text, unsigned=unsigned, signed=signed, data=data)
    expected = descriptor_pb2.UninterpretedOption(
        identifier_value=text, positive_int_value=unsigned, negative_int_value=signed, string_value=data
    ).SerializeToString()
    assert message.encode(value) == expected
    assert message.decode(expected) == value


@given(st.dictionaries(st.text(), JSON, max_size=4))
def test_json_becomes_a_struct(config: dict[str, Any]) -> None:
    [(number, data)] = fields(Message(Sample, config=5).encode(Sample(config=config)))
    expected = struct_pb2.Struct()
    expected.update(config)
    assert number == 5 and struct_pb2.Struct.FromString(data) == expected


@given(st.integers(-(10**18), 10**18))
def test_durations_are_readable_by_the_library(nanoseconds: int) -> None:
    message = Message(Sample, duration=1)
    encoded = message.encode(Sample(duration=nanoseconds))
    assert duration_pb2.Duration.FromString(dict(fields(encoded)).get(1, b"")).ToNanoseconds() == nanoseconds
    assert message.decode(encoded).duration == nanoseconds


@given(st.integers(-(10**10), 10**10), st.integers(0, 10**9 - 1))
def test_times_become_timestamps(seconds: int, nanoseconds: int) -> None:
    message, value = Message(Sample, time=1), Sample(time=GoTime(seconds, nanoseconds))
    expected = field(1, timestamp_pb2.Timestamp(seconds=seconds, nanos=nanoseconds).SerializeToString())
    assert message.encode(value) == expected
    assert message.decode(expected) == value


def test_the_zero_time_is_sent_only_on_request() -> None:
    assert Message(Sample, time=1).encode(Sample()) == b""
    [(_, data)] = fields(Message(Sample, time=(1, TIMESTAMP)).encode(Sample()))
    assert timestamp_pb2.Timestamp.FromString(data).ToJsonString() == "0001-01-01T00:00:00Z"


def test_empty_values_are_omitted_except_for_items_and_messages() -> None:
    assert SAMPLE.encode(Sample(names=[], meta={})) == b""
    value = Sample(names=[""], meta={"": "", "a": "b"}, child=Sample())
    encoded = field(3, "") + field(4, b"") + field(4, field(1, "a") + field(2, "b")) + field(5, b"")
    assert SAMPLE.encode(value) == encoded
    assert SAMPLE.decode(encoded) == value


def test_inline_fields_are_attributes_of_the_outer_struct() -> None:
    message = Message(Sample, always=(1, Inline(text=1)), sometimes=(2, Inline(OMIT_EMPTY, flag=3)))
    assert message.encode(Sample()) == field(1, b"")
    encoded = field(1, field(1, "a")) + field(2, field(3, 1))
    assert message.encode(Sample(text="a", flag=True)) == encoded
    assert message.decode(encoded) == Sample(text="a", flag=True)


def test_enumerations_are_sent_by_position() -> None:
    message = Message(Sample, text=(1, enumeration("", "a", "b")))
    assert message.encode(Sample(text="b")) == field(1, 2)
    assert [message.decode(field(1, number)).text for number in (1, 3)] == ["a", ""]


def test_a_selection_neither_sends_nor_accepts_other_fields() -> None:
    selection = SAMPLE.select("flag", child=Message(Sample))
    value = Sample(text="a", flag=True, child=Sample(text="b"))
    assert selection.encode(value) == field(5, b"") + field(6, 1)
    assert selection.decode(SAMPLE.encode(value)) == Sample(flag=True, child=Sample())


def test_unknown_fields_are_skipped_unless_they_are_rejected() -> None:
    data = field(1, "a") + field(9, "b") + b"\x551234" + b"\x5912345678"
    assert SAMPLE.decode(data) == Sample(text="a")
    with pytest.raises(UnknownFieldError, match="field 9"):
        SAMPLE.extend(REJECT_UNKNOWN).decode(data)


def test_the_last_value_of_a_scalar_wins() -> None:
    assert SAMPLE.decode(field(1, "a") + field(1, "b")) == Sample(text="b")


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x10", "truncated"),
        (b"\x0a\x05abc", "truncated"),
        (b"\x0b", "unknown wire type"),
        (b"\x10" + b"\xff" * 10 + b"\x01", "too long"),
        (b"\x10" + b"\xff" * 9 + b"\x7f", "too long"),
        (b"\xb0\x88\x88\x88\x88\x00\x02", "too long"),
        (b"\x0a\x80\x80\x80\x80\x80\x00", "too long"),
        (field(0, 1), "not a valid field number"),
        (field(1, 1), "wrong wire type"),
        (b"\x0d1234", "wrong wire type"),
        (field(1, b"\xff"), "not UTF-8"),
        (field(5, b"") * 2, "twice"),
        (field(9, 1) * (MAX_IGNORED + 1), "more than"),
        (field(2, 1) * (MAX_IGNORED + 2), "more than"),
    ],
    ids=lambda value: value if isinstance(value, str) else "data",
)
def test_malformed_messages_are_rejected(data: bytes, reason: str) -> None:
    with pytest.raises(ProtobufError, match=reason):
        SAMPLE.decode(data)


class Numbers(NamedTuple):
    numbers: list[int]


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (Message(Sample, text=1, data=1), "twice"),
        (Message(Sample, child=1), "must be given"),
        (Message(Numbers, numbers=1), "packed"),
    ],
)
def test_invalid_declarations_are_rejected(message: Message[Any], reason: str) -> None:
    with pytest.raises(TypeError, match=reason):
        message.decode(b"")


def test_a_field_is_taken_out_of_an_encoded_message() -> None:
    others = {"identifier_value": "x" * 300, "negative_int_value": -1, "double_value": 0.5}
    parts = [descriptor_pb2.UninterpretedOption.NamePart(name_part=text, is_extension=False) for text in "ab"]
    encoded = descriptor_pb2.UninterpretedOption(name=parts, **others).SerializeToString()
    assert list(list_fields(memoryview(encoded), 2)) == [part.SerializeToString() for part in parts]
    assert encode_other_fields(encoded, 2) == descriptor_pb2.UninterpretedOption(**others).SerializeToString()
