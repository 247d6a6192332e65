"""How `lictor` reports an unexpected exception."""

import pytest


def test_internal_errors_are_one_line(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    from agent.cli.commands.agent import keygen
    from agent.cli.run import TRACEBACK_VARIABLE
    from agent.cli.run import run as run_here

    def broken(flags: object) -> int:
        raise KeyError("gone")

    monkeypatch.setattr(keygen, "keygen", broken)
    monkeypatch.delenv(TRACEBACK_VARIABLE, raising=False)
    assert run_here(["keygen"]) == 1
    assert capsys.readouterr().err.startswith("Internal error (KeyError: 'gone'; set LICTOR_TRACEBACK=1 ")
    monkeypatch.setenv(TRACEBACK_VARIABLE, "1")
    with pytest.raises(KeyError):
        run_here(["keygen"])
