"""What needs no privileges; tests/system/balancer/ has the rest."""

import errno
import os
from pathlib import Path

import pytest

from agent.balancer.kernel import KernelError, check_support, remove_state


@pytest.mark.parametrize(
    ("number", "text"), [(errno.EPERM, "CAP_BPF"), (errno.EINVAL, "Linux 6.1"), (errno.ENOSYS, "Linux 6.1")]
)
def test_errors_say_what_is_needed(number: int, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: object) -> int:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr("agent.balancer.bpf._call", refuse)
    with pytest.raises(KernelError, match=text):
        check_support(tmp_path)


def test_undo_removes_no_other_files(tmp_path: Path) -> None:
    (tmp_path / "other").touch()
    assert not remove_state(tmp_path)
    (tmp_path / "lictor-services-1").touch()
    assert remove_state(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["other"]
