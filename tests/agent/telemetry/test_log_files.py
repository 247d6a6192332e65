"""Log files that are rotated, and syslog."""

import logging
import os
import socket
from pathlib import Path

import pytest

from agent.config.settings import LogFile
from agent.telemetry import log_files
from agent.telemetry.log_files import RotatingFile, RotatingFileHandler, SyslogHandler, create_handlers


def _write(handler: logging.Handler, text: str) -> None:
    handler.handle(logging.LogRecord("lictor.x", logging.INFO, "", 0, text, None, None))
    handler.flush()


@pytest.mark.parametrize(
    ("path", "current", "rotated"),
    [
        ("app.log", "app.log", "app-*.log"),
        ("app", "app", "app-*.log"),
        ("app.txt", "app.txt", "app-*.txt"),
        ("deep/", "deep/consul.log", "deep/consul-*.log"),
    ],
)
def test_the_current_file_has_the_configured_name(tmp_path: Path, path: str, current: str, rotated: str) -> None:
    for text in ("a", "b", "long line"):  # A restart continues the file.
        handler = RotatingFileHandler(LogFile(path=f"{tmp_path}/{path}", rotate_bytes=10))
        _write(handler, text)
        handler.close()
    assert (tmp_path / current).read_text() == "long line\n"
    assert (tmp_path / current).stat().st_mode & 0o777 & ~0o640 == 0
    assert [file.read_text() for file in tmp_path.glob(rotated)] == ["a\nb\n"]


@pytest.mark.parametrize("keeps_name", [True, False], ids=["log", "audit"])
@pytest.mark.parametrize(("max_files", "kept"), [(0, 19), (2, 2), (15, 15), (30, 19), (-1, 0)])
def test_rotation_keeps_the_newest_files(tmp_path: Path, keeps_name: bool, max_files: int, kept: int) -> None:
    others = [tmp_path / "app-notes.log", tmp_path / "app-2.log"]
    for other in others:
        other.write_text("not ours")
    file = RotatingFile(LogFile(path=f"{tmp_path}/app.log", rotate_bytes=1, max_files=max_files), 0o600, keeps_name)
    for number in range(20):
        file.write(b"%d" % number)
    file.close()
    older = sorted(set(tmp_path.iterdir()) - {file.path, *others})
    assert [int(path.read_text()) for path in older] == list(range(19 - kept, 19))
    assert all(other.exists() for other in others)


def test_old_files_are_removed_at_the_start(tmp_path: Path) -> None:
    for _ in range(5):
        RotatingFile(LogFile(path=f"{tmp_path}/audit.json", max_files=2), 0o600).close()
    assert len(list(tmp_path.iterdir())) == 3


def test_a_file_that_logrotate_has_replaced_is_opened_again(tmp_path: Path) -> None:
    path = tmp_path / "app.log"
    handler = RotatingFileHandler(LogFile(path=str(path)))
    _write(handler, "before")
    path.rename(tmp_path / "app.log.1")
    path.touch()
    _write(handler, "after")
    handler.close()
    assert [file.read_text() for file in sorted(tmp_path.iterdir())] == ["after\n", "before\n"]


def test_a_named_pipe_is_not_rotated(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        handler = RotatingFileHandler(LogFile(path=str(path), rotate_bytes=1, rotate_seconds=0))
        for text in ("a", "b"):
            _write(handler, text)
        handler.close()
        assert reader.read(100) == b"a\nb\n"
    assert list(tmp_path.iterdir()) == [path]


def test_files_are_rotated_by_age(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1000.0]
    monkeypatch.setattr(log_files.time, "monotonic", lambda: now[0])
    handler = RotatingFileHandler(LogFile(path=f"{tmp_path}/app.log", rotate_seconds=60.0))
    for text in ("a", "b"):
        _write(handler, text)
    now[0] += 61.0
    _write(handler, "c")
    handler.close()
    assert sorted(path.read_text() for path in tmp_path.glob("*.log")) == ["a\nb\n", "c\n"]


def test_syslog_gets_lines_with_facility_and_level(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "log")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(path)
        daemon.settimeout(60)
        monkeypatch.setattr(log_files, "_SYSLOG_PATHS", (path,))
        (handler,) = create_handlers(LogFile(syslog_facility="LOCAL3"))
        _write(handler, "hello")
        said = daemon.recv(1000)
        handler.close()
    assert said.startswith(b"<%d>consul[" % (19 * 8 + 5)) and b"]: hello" in said


def test_a_missing_syslog_is_reported_with_the_reason(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(log_files, "_SYSLOG_PATHS", (str(tmp_path / "none"),))
    with pytest.raises(OSError, match="Syslog setup error"):
        SyslogHandler("LOCAL0")


def test_lines_are_counted_while_syslog_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "log"
    path.touch()
    monkeypatch.setattr(log_files, "_SYSLOG_PATHS", (str(path),))
    handler = SyslogHandler("LOCAL0")
    for _ in range(3):
        _write(handler, "lost")
    path.unlink()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(str(path))
        daemon.settimeout(60)
        _write(handler, "back")
        assert b"back" in daemon.recv(1000)
    handler.close()
    assert caplog.messages == [
        "Cannot write the log, dropping lines: destination=syslog error=connection refused",
        "Log lines were dropped: destination=syslog count=3",
    ]


def test_a_syslog_may_listen_at_a_stream_socket(tmp_path, monkeypatch):
    path = str(tmp_path / "log")
    with socket.create_server(path, family=socket.AF_UNIX) as daemon:
        daemon.settimeout(60)
        monkeypatch.setattr(log_files, "_SYSLOG_PATHS", (path,))
        handler = SyslogHandler("LOCAL0")
        _write(handler, "hello")
        with daemon.accept()[0] as connection:
            assert connection.recv(1000).endswith(b"]: hello\n")
        handler.close()
