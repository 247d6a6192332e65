"""A shell into which tests type the code blocks of the documentation."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.tools import ROOT

OWN_PROCESSES = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")


class Terminal:
    """A shell in a network of its own, or in that of the calling thread. It ends with the first failing command."""

    def __init__(self, folder: Path, own_network: bool = True, prefix: Sequence[str] = OWN_PROCESSES) -> None:
        """`prefix` puts the shell into a process namespace, with which all that it has started ends."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._shell = subprocess.Popen(
            [*prefix, *(("unshare", "--net") if own_network else ()), "bash", "-e"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=folder,
            env={"PATH": path, "HOME": str(folder), "LANG": "C.UTF-8"},
        )
        self._count = 0
        if own_network:
            self.type("ip link set lo up")

    def type(self, commands: str) -> str:
        """Return the output of some commands."""
        stdin, stdout = self._shell.stdin, self._shell.stdout
        assert stdin is not None and stdout is not None
        self._count += 1
        end = f"== {self._count} =="
        stdin.write(f"{commands}\necho; echo '{end}'\n")
        stdin.flush()
        lines: list[str] = []
        for line in stdout:
            if line.strip() == end:
                return "".join(lines)
            lines.append(line)
        pytest.fail(f"a command failed:\n{commands}\n{''.join(lines)}")

    def close(self) -> None:
        """End the shell with all that it has started."""
        self._shell.kill()
        self._shell.wait()
        assert self._shell.stdin is not None and self._shell.stdout is not None
        self._shell.stdout.close()
        self._shell.stdin.close()


def type_until_seen(terminal: Terminal, block: str, text: str, seconds: float = 60.0) -> None:
    """Type a block, and its last line again until its output has a text."""
    beginning, _, last = block.rstrip("\n").rpartition("\n")
    if beginning:
        terminal.type(beginning)
    deadline = time.monotonic() + seconds
    while text not in (output := terminal.type(f"{last} || true")):
        assert time.monotonic() < deadline, output
        time.sleep(0.2)


def code_blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page in a language ("" for none)."""
    found = re.findall(r"^```(\w*)\n(.*?)^```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    return [block for name, block in found if name == language]
