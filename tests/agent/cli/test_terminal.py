"""Untrusted text cannot control a terminal."""

import json

import pytest

from agent.cli.output import format_columns
from agent.cli.terminal import escape_output, printable, printable_lines


@pytest.mark.parametrize("character", "\x00\x07\x08\r\x1b\x7f\x85\x9b\u061c\u200f\u2028\u202e\u2066\udc9b", ids=ord)
def test_control_characters_are_escaped_and_json_keeps_its_meaning(
    character: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with escape_output():
        print(f"a{character}b")
        print(json.dumps(character, ensure_ascii=False))
    text, document = capsys.readouterr().out.splitlines()
    assert text == printable(f"a{character}b") and (text + document).isprintable()
    assert json.loads(document) == character


def test_ordinary_text_is_unchanged() -> None:
    text = "größe\t→ ✓ C:\\dir می\u200cخواهم 👩\u200d💻\r\nnext\n"
    assert printable_lines(text) == text


def test_a_cell_stays_on_its_line_and_in_its_column() -> None:
    assert format_columns([["a\nb\t", "1"], ["c", "2"]]) == ["a\\nb\\t  1", "c       2"]
