"""The manual pages: complete, and without mistakes that troff would find."""

import subprocess
from pathlib import Path

import pytest

from agent.cli.commands import COMMANDS
from agent.cli.manual import _format_markup, generate_pages, main
from tests.support.tools import need_program


def test_every_command_and_flag_is_in_its_page() -> None:
    made = generate_pages()
    for name, command in COMMANDS.items():
        page = made[f"lictor-{name.split()[0]}.1"].replace(r"\-", "-")
        assert f"lictor {name}\\fR [" in page
        for flag in command.flags:
            assert f"\\fB-{flag.name}" in page, (name, flag.name)
    assert "-bootstrap-expect" in made["lictor-agent.1"].replace(r"\-", "-")


def test_text_is_shown_unchanged() -> None:
    assert _format_markup(".hidden `a-b` c:\\d…\n'x") == "\\&.hidden \\fBa\\-b\\fR c:\\ed\\[u2026]\n\\&'x"


def test_troff_reports_no_warnings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["manual", str(tmp_path)])
    assert main() == 0
    command = [need_program("groff"), "-man", "-ww", "-Tutf8", *sorted(map(str, tmp_path.iterdir()))]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stderr == "" and "lictor kv put" in done.stdout
