"""Commands that fail unexpectedly: the first failure stops the server, an identical second one is the result."""

from pathlib import Path
from typing import Any

import pytest

from model.errors import RpcError
from server.failed_commands import FailedCommands
from tests.server.state.helpers import Machine


def machine(folder: Path, monkeypatch: pytest.MonkeyPatch, error: Exception) -> Machine:
    """A state machine as a server has it after a start, in which writing a key raises an error."""
    made = Machine()
    made.fsm.failed_commands = FailedCommands(folder / "failed-commands.json")

    def fail(*args: Any) -> None:
        raise error

    monkeypatch.setattr(made.store.kv.entries, "put", fail)
    return made


def test_a_local_error_never_becomes_a_commands_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(3):
        with pytest.raises(MemoryError):
            machine(tmp_path, monkeypatch, MemoryError()).kv("set", "a", b"1")


def test_a_failure_that_repeats_after_a_restart_becomes_the_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(KeyError):
        machine(tmp_path, monkeypatch, KeyError("x")).kv("set", "a", b"1")
    again = machine(tmp_path, monkeypatch, KeyError("x"))
    with pytest.raises(RpcError, match="internal error"):
        again.kv("set", "a", b"1")
    with pytest.raises(KeyError):  # A different command counts separately.
        again.kv("set", "b", b"1")
    with pytest.raises(TypeError):  # So does a different error.
        machine(tmp_path, monkeypatch, TypeError()).kv("set", "a", b"1")


def test_a_damaged_failure_record_costs_one_more_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "failed-commands.json").write_text("[")
    with pytest.raises(KeyError):
        machine(tmp_path, monkeypatch, KeyError("x")).kv("set", "a", b"1")
    with pytest.raises(RpcError):
        machine(tmp_path, monkeypatch, KeyError("x")).kv("set", "a", b"1")
