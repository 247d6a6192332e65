"""Makes captured streams look like a terminal."""

from typing import TextIO

import pytest


def pretend_terminal(monkeypatch: pytest.MonkeyPatch, *streams: TextIO) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    for stream in streams:
        monkeypatch.setattr(stream, "isatty", lambda: True)
