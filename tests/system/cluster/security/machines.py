"""Hosts for `lictor cluster`: each has a network namespace, a host name, a home and a user who is not root."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from tests.support.netns import Network
from tests.support.tools import need_program
from tests.system.upgrade.releases import checkout

_PROGRAM = """#!{python} -P
import os, sys
sys.path.insert(0, {tree!r})
os.environ["PYTHONPATH"] = {tree!r}
from lictor import main
sys.exit(main())
"""


def find_commands(output: str) -> list[str]:
    """Return the commands for servers and for clients that `init` has printed."""
    return re.findall(r"^    (lictor cluster join .*)$", output, re.MULTILINE)


def invite(server: "Machine", flags: str = "") -> str:
    """Return a new invitation."""
    return server.type(f"lictor cluster invite {flags} 2>/dev/null").strip()


class Machine:
    """A host on which commands are typed."""

    def __init__(self, network: Network, name: str, folder: Path, hostname: str = "") -> None:
        need_program("unshare")
        self.name = hostname or name
        self.host = network.host(name)
        self.home = folder / name
        self.home.mkdir()
        self.environment = {"HOME": str(self.home), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        network.undo.callback(self.power_off)

    def install(self, commit: str) -> None:
        """Let `lictor` be an earlier release from now on, or with "" the current one again."""
        directory = self.home.with_name(f"{self.home.name}-bin")
        self.environment["PATH"] = f"{directory}:" + self.environment["PATH"].removeprefix(f"{directory}:")
        directory.mkdir(exist_ok=True)
        (program := directory / "lictor").unlink(missing_ok=True)
        if commit:
            tree = str(checkout(commit))
            program.write_text(_PROGRAM.format(python=sys.executable, tree=tree))
            program.chmod(0o755)

    def reinstall(self) -> None:
        """Cut the power, and lose all files."""
        self.power_off()
        shutil.rmtree(self.home)
        self.home.mkdir()

    def write(self, path: str, text: str) -> None:
        """Write a file of the home."""
        (self.home / path).parent.mkdir(parents=True, exist_ok=True)
        (self.home / path).write_text(text)

    def start(self, command: str, user: bool = True) -> subprocess.Popen[str]:
        """Start a line of shell; without `user` as root."""
        shell = ["sh", "-c", command]
        words = ["unshare", "--user", "--map-user=1000", "--map-group=1000", *shell] if user else shell
        # Envoys of other hosts have the same base IDs.
        script = f"hostname {self.name} && mount -t tmpfs none /dev/shm && exec {shlex.join(words)}"
        with self.host.inside():
            return subprocess.Popen(
                ["unshare", "--uts", "--mount", "sh", "-c", script],
                cwd=self.home,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )

    def run(self, command: str, user: bool = True) -> tuple[int, str]:
        """Return the exit code and the output of a line of shell."""
        process = self.start(command, user)
        output = process.communicate(timeout=120)[0]
        return process.returncode, output

    def type(self, command: str) -> str:
        """Return the output of a line that must succeed."""
        code, output = self.run(command)
        assert code == 0, f"{self.name}$ {command}\n{output}"
        return output

    def refused(self, command: str) -> str:
        """Return the output of a line that must fail."""
        code, output = self.run(command)
        assert code != 0 and not re.search("Internal error|never retrieved", output), (
            f"{self.name}$ {command}\n{output}"
        )
        return output

    def until(self, command: str, expected: str, seconds: float = 60) -> str:
        """Repeat a line until its output contains a text."""
        deadline = time.monotonic() + seconds
        while expected not in (output := self.run(command)[1]):
            assert time.monotonic() < deadline, f"{self.name}$ {command}\n{output}"
            time.sleep(0.3)
        return output

    @property
    def token(self) -> str:
        return (self.home / ".config/lictor/token").read_text().strip()

    def get(self, path: str) -> str:
        """Return the response of this host's agent, to the stored token."""
        return self.type(f"curl -sS -H 'X-Consul-Token: {self.token}' '127.0.0.1:8500{path}'")

    def list_files(self) -> dict[str, bytes]:
        """Return the files of the home, except for the agent's data."""
        paths = (path for path in self.home.rglob("*") if path.is_file() and "state" not in path.parts)
        return {str(path.relative_to(self.home)): path.read_bytes() for path in paths}

    def list_processes(self) -> list[int]:
        """Return the processes in this host's network namespace, all of which the test has started."""
        listed = subprocess.run(["ip", "netns", "pids", self.host.namespace], capture_output=True, check=True)
        return [pid for pid in map(int, listed.stdout.split()) if pid != os.getpid()]

    def power_off(self) -> None:
        """Kill all processes of this host."""
        while processes := self.list_processes():
            for pid in processes:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.05)
