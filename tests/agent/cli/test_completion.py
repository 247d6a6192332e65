"""Tab completion from the command table."""

import os
from pathlib import Path

import pytest

from agent.cli import completion
from agent.cli.completion import split_line
from agent.cli.run import run
from agent.cli.shell_completion import SCRIPTS


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extend the completion timeout, because the machine may be busy."""
    monkeypatch.setattr(completion, "REQUEST_TIMEOUT", 60)


def offered(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], line: str, *words: str) -> list[str]:
    monkeypatch.setenv("COMP_LINE", line)
    monkeypatch.setenv("COMP_POINT", str(len(os.fsencode(line))))
    assert completion.print_suggestions(list(words)) == 0
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lictor k", ["keygen", "keyring", "kubernetes", "kv"]),
        ("lictor kv e", ["export"]),
        ("lictor operator raft l", ["list-peers"]),
        ("lictor -", ["-help", "-version"]),
        ("lictor kv nosuch ", []),
        ("lictor kv get -k", ["-keys"]),
        ("lictor kv get --dat", ["--datacenter"]),
        ("lictor kv get -keys=", ["-keys=false", "-keys=true"]),
        ("lictor config read -kind service-d", ["service-defaults"]),
        ("lictor config read -kind=mes", ["-kind=mesh"]),
        ("lictor acl set-agent-token a", ["agent"]),
        ("lictor version -format j", ["json"]),
        ("lictor agent -bootstrap", ["-bootstrap", "-bootstrap-expect"]),
        ("lictor kv get one -k", []),
        ("lict", []),
    ],
)
def test_completions_come_from_the_command_table(
    line: str, expected: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", "127.0.0.1:1")
    assert offered(monkeypatch, capsys, line) == expected


def test_only_the_part_that_the_shell_replaces_is_offered(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    line = "lictor config read -kind=service-d"
    assert offered(monkeypatch, capsys, line, "lictor", "service-d", "=") == ["service-defaults"]
    assert offered(monkeypatch, capsys, "lictor version -format=", "lictor", "", "=") == ["json", "pretty"]


def test_file_names_are_completed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "web.hcl").touch()
    (tmp_path / "work dir").mkdir()
    monkeypatch.chdir(tmp_path)
    assert offered(monkeypatch, capsys, "lictor validate w") == ["web.hcl", r"work\ dir/"]
    assert offered(monkeypatch, capsys, "lictor kv put a @we") == ["@web.hcl"]
    assert offered(monkeypatch, capsys, f"lictor services register {tmp_path}/we") == [f"{tmp_path}/web.hcl"]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("lictor kv  get", ["lictor", "kv", "get"]),
        ("lictor kv ", ["lictor", "kv", ""]),
        ('lictor put "a b', ["lictor", "put", "a b"]),
        ("lictor put 'a b' ", ["lictor", "put", "a b", ""]),
        (r"lictor a\ b", ["lictor", "a b"]),
        ("", [""]),
    ],
)
def test_lines_are_split_into_words(line: str, words: list[str]) -> None:
    assert split_line(line) == words


def test_each_shell_has_its_script(capsys: pytest.CaptureFixture[str]) -> None:
    for shell, script in SCRIPTS.items():
        assert run(["completion", shell]) == 0
        assert capsys.readouterr().out == script
    assert run(["completion"]) == run(["completion", "tcsh"]) == 1
    assert "bash, zsh, fish" in capsys.readouterr().err
