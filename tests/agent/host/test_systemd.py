"""Notifications to systemd: from a whole agent over its lifetime, and from the components alone."""

import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.host.systemd import SystemdNotifier
from tests.support.process import Agent

pytestmark = pytest.mark.usefixtures("imports_at_start")


@pytest.fixture
def notifications(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(tmp_path / "notify"))
        notifications.settimeout(60)
        yield notifications


def test_systemd_is_notified_of_start_reload_and_stop(
    tmp_path: Path, notifications: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    agent = Agent(tmp_path / "agent", ["-dev"], {})
    agent.start()
    try:
        assert notifications.recv(99) == b"READY=1"
        assert agent.process is not None
        agent.process.send_signal(signal.SIGHUP)
        assert notifications.recv(99).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
        assert notifications.recv(99) == b"READY=1"
    finally:
        agent.stop()
    assert notifications.recv(99) == b"STOPPING=1"


def test_an_agent_that_has_not_joined_is_not_ready(
    tmp_path: Path, notifications: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "100000")
    settings = {"data_dir": str(tmp_path / "data"), "retry_join": ["127.0.0.1:1"]}
    agent = Agent(tmp_path / "agent", [], settings)
    agent.start()
    try:
        assert [notifications.recv(99) for _ in range(5)] == [b"WATCHDOG=1"] * 5
        agent.until(lambda: "will retry" in agent.log.read_text())
    finally:
        agent.stop()
    heard = {b"WATCHDOG=1"}
    while (text := notifications.recv(99)) != b"STOPPING=1":
        heard.add(text)
    assert heard == {b"WATCHDOG=1"}


def test_the_notification_variables_are_removed_from_the_environment() -> None:
    environment = {"NOTIFY_SOCKET": "@none", "WATCHDOG_USEC": "30000000", "WATCHDOG_PID": str(os.getpid()), "A": "b"}
    assert SystemdNotifier(environment).watchdog_timeout == 30
    assert environment == {"A": "b"}
    assert (
        SystemdNotifier({"NOTIFY_SOCKET": "@none", "WATCHDOG_USEC": "30000000", "WATCHDOG_PID": "1"}).watchdog_timeout
        == 0
    )


def test_abstract_sockets_work_and_an_early_reload_sends_nothing() -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(f"\0lictor-test-{os.getpid()}")
        notifications.settimeout(60)
        systemd = SystemdNotifier({"NOTIFY_SOCKET": f"@lictor-test-{os.getpid()}"})
        systemd.notify_reloading()
        systemd.notify_reloaded()
        systemd.notify_ready()
        assert notifications.recv(99) == b"READY=1"
        notifications.setblocking(False)
        with pytest.raises(BlockingIOError):
            notifications.recv(99)


def test_a_missing_socket_is_not_fatal(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "nowhere")}).notify_ready()
    assert "cannot notify systemd: state=READY=1" in caplog.text
