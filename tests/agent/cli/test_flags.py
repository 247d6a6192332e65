"""Flag parsing: Go's syntax, and errors that name the flag and the reason."""

from typing import Any

import pytest

from agent.cli.command import Flag
from agent.cli.flags import UsageError, parse

KNOWN = (
    Flag("text", "", default="t"),
    Flag("on", "", "bool", True),
    Flag("off", "", "bool", False),
    Flag("int", "", "int", 0),
    Flag("count", "", "count", 0),
    Flag("wait", "", "duration", 0),
    Flag("list", "", "list"),
    Flag("map", "", "map"),
)


@pytest.mark.parametrize(
    ("words", "name", "value"),
    [
        (["-text=a=b"], "text", "a=b"),
        (["--text", "-x"], "text", "-x"),
        (["-text="], "text", ""),
        (["-text=1", "-text=2"], "text", "2"),
        (["-off"], "off", True),
        (["-off=T"], "off", True),
        (["--on=false"], "on", False),
        (["-on=0"], "on", False),
        (["-int", "-5"], "int", -5),
        (["-int=0x1F"], "int", 31),
        (["-int=010"], "int", 8),
        (["-count=18446744073709551615"], "count", 2**64 - 1),
        (["-int=0_17"], "int", 15),
        (["-count=01" + "7" * 21], "count", 2**64 - 1),
        (["-wait=1m30s"], "wait", 90_000_000_000),
        (["-list=a", "-list", "b"], "list", ["a", "b"]),
        (["-map=a=1", "-map=b=x=y", "-map=c="], "map", {"a": "1", "b": "x=y", "c": ""}),
        ([], "list", []),
        ([], "on", True),
    ],
)
def test_gos_flag_syntax_is_accepted(words: list[str], name: str, value: Any) -> None:
    assert parse(words, KNOWN)[name] == value


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["-nope"], "flag provided but not defined: -nope"),
        (["-text"], "flag needs an argument: -text"),
        (["---text=1"], "bad flag syntax: ---text=1"),
        (["-=1"], "bad flag syntax: -=1"),
        (["-off=tRuE"], 'invalid boolean value "tRuE" for -off'),
        (["-int=x"], 'invalid value "x" for flag -int: parse error'),
        (["-int=1.5"], "-int: parse error"),
        (["-int=9223372036854775808"], "-int: value out of range"),
        (["-count=-1"], "-count: parse error"),
        (["-count=18446744073709551616"], "-count: value out of range"),
        (["-count=" + "9" * 5000], "-count: parse error"),
        (["-wait=soon"], 'invalid duration "soon"'),
        (["-wait=10"], "missing unit"),
        (["-wait=10 s"], 'unknown unit " s" in duration "10 s"; it must be numbers with units, such as "10s"'),
        (["-map=bad"], "-map: missing '='"),
        (["argument", "-int=x"], "-int: parse error"),
    ],
)
def test_errors_name_the_invalid_flag(words: list[str], reason: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse(words, KNOWN)
    assert reason in str(caught.value)


def test_flags_may_follow_arguments_unless_they_could_be_data() -> None:
    flags = parse(["key", "-5", "-off", "-text", "x"], KNOWN, names=("key", "data"))
    assert (flags.arguments, flags["off"], flags["text"]) == (["key", "-5"], True, "x")
    with pytest.raises(UsageError, match="-text=x may be a flag or the data"):
        parse(["key", "-text=x"], KNOWN, names=("key", "data"))
    assert parse(["key", "--", "-off"], KNOWN, names=("key", "data")).arguments == ["key", "-off"]
    assert parse(["key", "--"], KNOWN).arguments == ["key", "--"]
    assert parse(["ls", "--", "-h"], KNOWN, child=True).arguments == ["ls", "--", "-h"]


def test_other_words_with_a_dash_are_arguments() -> None:
    assert parse(["-off", "a", "-"], KNOWN).arguments == ["a", "-"]
    assert parse(["-off", "--", "b"], KNOWN).arguments == ["b"]
    assert parse(["key", "-5", "--- x"], KNOWN).arguments == ["key", "-5", "--- x"]
    assert parse(["--", "key", "-off"], KNOWN).arguments == ["key", "-off"]
    assert parse(["ls", "-l", "--on=false"], KNOWN, child=True).arguments == ["ls", "-l", "--on=false"]
    for words in (["-h"], ["--help"], ["argument", "-h"]):
        with pytest.raises(UsageError) as caught:
            parse(words, KNOWN)
        assert str(caught.value) == ""


def test_maps_and_lists_are_not_shared_between_commands() -> None:
    parse(["-list=a", "-map=a=b"], KNOWN)
    assert parse([], KNOWN)["list"] == [] and parse([], KNOWN)["map"] == {}
