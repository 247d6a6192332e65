"""`-h` of every command, and docs/cli.md, which is generated from the same text."""

import importlib
import re
from pathlib import Path

import pytest

from agent.cli import reference
from agent.cli.commands import COMMANDS, GROUPS, list_subcommands
from agent.cli.help import TOPICS, format_command_help, format_overview
from agent.cli.run import find_command, run

DOCUMENT = Path(__file__).parents[3] / "docs" / "cli.md"


@pytest.mark.parametrize("name", sorted(COMMANDS))
def test_every_command_has_help(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    command = COMMANDS[name]
    texts = set()
    for word in ("-h", "--help", "-help"):
        assert run([*name.split(), word]) == 0
        texts.add(capsys.readouterr().out)
    (shown,) = texts
    assert shown.startswith(f"Usage: lictor {name}")
    for flag in command.flags + command.shared:
        assert re.search(rf"^  -{flag.name}(=<\S+>)?$", shown, re.MULTILINE), flag.name
        assert len(flag.help) > 10 and flag.help.endswith("."), flag.name
    if not command.raw:
        assert ("HTTP API Options" in shown) == bool(command.http)
    assert callable(getattr(importlib.import_module(command.module), command.function))
    assert all(len(line) <= 80 or line.startswith("      ") for line in shown.splitlines()), shown
    names = [flag.name for flag in command.flags + command.shared]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("name", sorted(GROUPS))
def test_every_group_lists_its_subcommands(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*name.split(), "-h"]) == 0
    asked = capsys.readouterr()
    assert run(name.split()) == run([*name.split(), "nonsense"]) == 1
    refused = capsys.readouterr()
    assert refused.out == "" and asked.out in refused.err
    assert list_subcommands(name)
    for sub, summary in list_subcommands(name).items():
        assert re.search(rf"^    {re.escape(sub)} +{re.escape(summary)}$", asked.out, re.MULTILINE)


def test_every_subcommand_has_a_group() -> None:
    for name in COMMANDS:
        words = name.split()
        assert all(" ".join(words[:length]) in GROUPS for length in range(1, len(words))), name


def test_no_arguments_lists_the_commands(capsys: pytest.CaptureFixture[str]) -> None:
    for words in ([], ["help"], ["nosuch"], ["license"], ["partition", "list"]):
        assert run(words) == 127
        shown = capsys.readouterr()
        assert shown.out == "" and "Available commands are:" in shown.err and "\n    kv " in shown.err
    for words in (["-h"], ["--help"]):
        assert run(words) == 0
        assert "Available commands are:" in capsys.readouterr().out
    for words in (["-v"], ["--version"], ["-version"]):
        assert run(words) == 0
        assert capsys.readouterr().out.startswith("Consul v1.16")


def test_help_with_a_command_name_shows_that_commands_help(capsys: pytest.CaptureFixture[str]) -> None:
    for words in ("kv put", "kv", "operator raft"):
        assert run([*words.split(), "-h"]) == 0
        asked = capsys.readouterr().out
        assert run(["help", *words.split()]) == 0
        assert capsys.readouterr().out == asked


def test_the_overview_has_every_command_once() -> None:
    shown = format_overview(list_subcommands(""))
    assert shown.index("Start here") < shown.index("\n    agent ") < shown.index("\n    kv ")
    assert {"cluster", "ui"} <= set(re.findall(r"^    (\w+)", shown.partition("Services and")[0], re.MULTILINE))
    for name in list_subcommands(""):
        assert len(re.findall(rf"^    {name} ", shown, re.MULTILINE)) == 1, name
    assert all(name in list_subcommands("") for names in TOPICS.values() for name in names)


@pytest.mark.parametrize(
    ("words", "suggestion"),
    [
        ("kv set a b", "put"),
        ("kv ls", "get"),
        ("kv rm a", "delete"),
        ("services add a.json", "register"),
        ("agnet", "agent"),
        ("status", "check"),
        ("logs", "monitor"),
        ("kv sing", ""),
    ],
)
def test_an_unknown_command_gets_a_suggestion(words: str, suggestion: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(words.split()) != 0
    first_line = capsys.readouterr().err.partition("\n")[0]
    assert first_line.endswith(f'" (did you mean {suggestion}?).' if suggestion else f'"{words}".')


def test_help_shows_defaults() -> None:
    shown = " ".join(format_command_help("kv get", COMMANDS["kv get"]).split())
    assert 'The default is "/".' in shown and "The default is false." in shown
    assert "The default is 2m0s." in format_command_help("debug", COMMANDS["debug"])
    assert "Can be repeated." in " ".join(format_command_help("event", COMMANDS["services register"]).split())


def test_invalid_arguments_show_the_usage(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["members", "-datacenter=dc1"]) == 1
    shown = capsys.readouterr()
    assert shown.out == "" and shown.err.startswith(
        "flag provided but not defined: -datacenter\n\nUsage: lictor members"
    )


def test_the_longest_name_wins() -> None:
    assert find_command(["operator", "raft", "list-peers", "x"]) == ("operator raft list-peers", ["x"])
    assert find_command(["operator", "raft", "x"]) == ("operator raft", ["x"])
    assert find_command(["x"]) == ("", ["x"])


def test_the_document_is_up_to_date() -> None:
    assert DOCUMENT.read_text() == reference.render_reference(), "run: python -m agent.cli.reference > docs/cli.md"


def test_the_description_of_the_http_api_is_up_to_date(tmp_path: Path) -> None:
    made = tmp_path / "openapi.json"
    assert run(["openapi", f"-out={made}"]) == 0
    is_current = DOCUMENT.with_name("openapi.json").read_bytes() == made.read_bytes()  # A diff would take minutes.
    assert is_current, "run: lictor openapi > docs/openapi.json"
