"""Starts and stops a host's agent: as a systemd unit, or as a process in the background."""

import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Protocol

from agent.cli.commands.cluster.host import SYSTEM_CONFIG_DIR, SYSTEM_DATA_DIR, Host
from agent.cli.errors import CommandError
from eventloop.launcher import COMMAND_LINE, compose_command
from model.durable_files import write_atomically

STOP_TIMEOUT = 40.0
UNIT = "lictor.service"
_UNIT_FILE = Path("/etc/systemd/system", UNIT)
_UNIT_TEXT = """\
# Written by `lictor cluster`. The unit of lictor's Debian package also runs without root, and is more restricted.
[Unit]
Description=lictor, service discovery and mesh
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
ExecStart={command}
ExecReload=/bin/sh -c 'kill -HUP $$MAINPID'
Restart=on-failure
RestartSec=2
KillMode=process
TimeoutStartSec=infinity
WatchdogSec=60
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


class Supervisor(Protocol):
    """A way to run the agent. Its methods raise CommandError."""

    def find_account(self) -> str:
        """Return the user that the agent runs as; "" for the current one."""

    def start(self) -> None:
        """Start the agent unless it is running, without waiting for it."""

    def has_exited(self) -> bool:
        """Return whether the agent that `start` has started is gone."""

    def stop(self) -> bool:
        """Stop the agent until the next `start`, and wait for that; returns whether it was running."""

    def describe(self) -> str:
        """Return a sentence on how the agent runs, and where its log is."""

    def read_log(self) -> list[str]:
        """Return the last lines of the agent's log."""


def choose_supervisor(host: Host) -> Supervisor:
    """Return systemd for root and the system's directories, if it runs; otherwise a process."""
    is_system = os.geteuid() == 0 and (host.config_dir, host.data_dir) == (SYSTEM_CONFIG_DIR, SYSTEM_DATA_DIR)
    has_systemd = os.path.isdir("/run/systemd/system") and shutil.which("systemctl")
    return SystemdUnit(host) if is_system and has_systemd else BackgroundProcess(host)


def _compose_agent_command(host: Host, fallback: list[str]) -> list[str]:
    """Return the agent's command. It uses the script `lictor` if that is running, which names the process."""
    script = Path(sys.argv[0]).absolute()
    program = [str(script)] if script.name == "lictor" and script.is_file() else fallback
    return [*program, "agent", f"-config-dir={host.config_dir}"]


class SystemdUnit:
    """The unit `lictor.service`, which is written if no package has installed it."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def find_account(self) -> str:
        account = self._show("User")
        return "" if account == "root" else account

    def start(self) -> None:
        if self._show("LoadState") == "not-found":
            # The unit outlives this release, so it names no internal module.
            agent = _compose_agent_command(self._host, [sys.executable, "-P", "-m", "lictor"])
            words = (re.sub(r'(["\\])', r"\\\1", word).replace("%", "%%") for word in agent)
            command = " ".join(f'"{word}"' if " " in word else word for word in words)
            write_atomically(_UNIT_FILE, _UNIT_TEXT.format(command=command).encode(), 0o644)
            _run("systemctl", "daemon-reload")
        _run("systemctl", "enable", "--now", "--no-block", UNIT)

    def has_exited(self) -> bool:
        return self._show("SubState") in ("failed", "auto-restart")

    def stop(self) -> bool:
        if self._show("LoadState") == "not-found":
            return False
        was_running = self._show("ActiveState") not in ("inactive", "failed")
        _run("systemctl", "disable", "--now", UNIT)
        return was_running

    def describe(self) -> str:
        return "The agent runs as the systemd unit lictor; `journalctl -u lictor` shows its log."

    def read_log(self) -> list[str]:
        try:
            return _run("journalctl", "--unit", UNIT, "--lines=5", "--output=cat", "--no-pager").splitlines()
        except CommandError:
            return []

    def _show(self, name: str) -> str:
        return _run("systemctl", "show", "--value", f"--property={name}", UNIT).strip()


class BackgroundProcess:
    """A process in a session of its own, with its log and its PID in the data directory."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._logs = host.data_dir / "logs"
        self._pid_file = host.data_dir / "agent.pid"
        self._process: subprocess.Popen[bytes] | None = None

    def find_account(self) -> str:
        return ""

    def start(self) -> None:
        if self._is_running():
            return
        self._logs.mkdir(0o700, parents=True, exist_ok=True)
        options = (f"-pid-file={self._pid_file}", f"-log-file={self._logs / 'agent.log'}", "-log-rotate-max-files=7")
        with (self._logs / "stderr.log").open("wb") as errors:
            self._process = subprocess.Popen(
                [*_compose_agent_command(self._host, compose_command(COMMAND_LINE)), *options],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd="/",
                env={name: value for name, value in os.environ.items() if name != "LICTOR_INVITATION"},
                start_new_session=True,
            )

    def has_exited(self) -> bool:
        return self._process is not None and self._process.poll() is not None

    def stop(self) -> bool:
        if self._process is not None and self._process.poll() is None:
            self._process.kill()  # Only an unfinished `init` stops the process that it has started.
            self._process.wait()
            return True
        if not self._is_running():
            return False
        try:
            os.kill(int(self._pid_file.read_text()), signal.SIGTERM)
        except (OSError, ValueError):
            raise CommandError("This agent was not started by `lictor cluster`: stop it as it was started") from None
        deadline = time.monotonic() + STOP_TIMEOUT
        while self._is_running():
            if time.monotonic() > deadline:
                raise CommandError(f"The agent has not stopped: see {self._logs / 'agent.log'}")
            time.sleep(0.1)
        return True

    def describe(self) -> str:
        return (
            f"The agent runs in the background, and logs to {self._logs / 'agent.log'}.\n"
            "After a reboot, start it with `lictor cluster start`."
        )

    def read_log(self) -> list[str]:
        lines: list[str] = []
        for path in (self._logs / "agent.log", self._logs / "stderr.log"):
            if path.exists():
                with path.open("rb") as file:
                    file.seek(max(0, path.stat().st_size - 8192))
                    lines += file.read().decode(errors="replace").splitlines()
        return lines[-5:]

    def _is_running(self) -> bool:
        """Return whether an agent has locked the data directory."""
        try:
            with (self._host.data_dir / "lock").open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except FileNotFoundError:
            return False
        except BlockingIOError:
            return True
        return False


def _run(*words: str) -> str:
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"{' '.join(words)} failed: {error}") from None
    if done.returncode:
        raise CommandError(f"{' '.join(words)} failed: {done.stderr.strip()}")
    return done.stdout
