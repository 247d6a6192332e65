"""Colours reach only terminals that want them, and untrusted text stays escaped."""

import sys

import pytest

from agent.cli.output import format_columns
from agent.cli.style import paint, paint_status
from agent.cli.terminal import escape_output
from tests.agent.cli.terminals import pretend_terminal


def test_own_colours_pass_and_those_in_the_text_do_not(capsys, monkeypatch):
    pretend_terminal(monkeypatch, sys.stdout)
    with escape_output():
        print(paint("a\x1b[31mb\x1b", "green"), paint("error", "red", sys.stderr))
    assert capsys.readouterr().out == "\x1b[32ma\\x1b[31mb\\x1b\x1b[0m error\n"


@pytest.mark.parametrize(("variable", "value"), [("NO_COLOR", "1"), ("TERM", "dumb")])
def test_the_environment_turns_colours_off(variable, value, monkeypatch):
    pretend_terminal(monkeypatch, sys.stdout)
    monkeypatch.setenv(variable, value)
    with escape_output():
        assert paint_status("critical") == "critical"


def test_colours_take_no_room_in_columns(capsys, monkeypatch):
    pretend_terminal(monkeypatch, sys.stdout)
    with escape_output():
        print(*format_columns([[paint_status("alive"), "1"], ["unknown", "2"]]), sep="\n")
    assert capsys.readouterr().out == "\x1b[32malive\x1b[0m    1\nunknown  2\n"
