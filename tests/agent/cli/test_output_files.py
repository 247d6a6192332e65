"""Commands write all their files or none."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.cli.output_files import write_files
from agent.cli.run import run

FULL = OSError(errno.ENOSPC, "No space left on device")


def test_a_ca_can_be_created_after_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=[None, None, FULL]))
        assert run(["tls", "ca", "create"]) == 1
    assert not list(tmp_path.iterdir())
    assert run(["tls", "ca", "create"]) == 0


@pytest.mark.parametrize("step", ["fsync", "replace"])
def test_a_failure_leaves_files_as_they_were(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    old = tmp_path / "old"
    old.write_bytes(b"before")
    original, calls = getattr(os, step), iter([False, False, True])

    def fail_third(*arguments: object) -> None:
        if next(calls, False):
            raise FULL
        original(*arguments)

    monkeypatch.setattr(os, step, fail_third)
    with pytest.raises(OSError, match="No space"):
        write_files({old: b"after", tmp_path / "new/a": b"a", tmp_path / "b": b"b"}, make_directories=True)
    assert list(tmp_path.iterdir()) == [old] and old.read_bytes() == b"before"
