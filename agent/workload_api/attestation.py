"""Asks the kernel who has connected: its user, and its systemd unit."""

import contextlib
import errno
import os
import pwd
import select
import socket
from pathlib import Path
from typing import NamedTuple

from model.operating_system import open_peer_process, peer_uid
from model.structs.catalog import IdentitySelector


class LocalCaller(NamedTuple):
    """The process that has opened a connection. `unit` is "" if it has none, or else `problem` says why."""

    uid: int
    user: str = ""
    unit: str = ""
    problem: str = ""

    def matches(self, selector: IdentitySelector) -> bool:
        """Return whether it meets all conditions, of which there must be one."""
        user = str(self.uid) if (selector.user or "").isdigit() else self.user
        pairs = [pair for pair in ((selector.user, user), (selector.unit, self.unit)) if pair[0] is not None]
        return bool(pairs) and all(wanted and wanted == actual for wanted, actual in pairs)

    def __str__(self) -> str:
        user = f"{self.user} ({self.uid})" if self.user else self.uid
        unit = f"an unknown unit ({self.problem})" if self.problem else self.unit or "no unit"
        return f"the user {user} in {unit}"


def attest(connection: socket.socket) -> LocalCaller:
    """Return who is at the other end. It blocks, as users may be in a remote directory. Raises OSError."""
    uid = peer_uid(connection)
    assert uid is not None
    caller = LocalCaller(uid)
    with contextlib.suppress(KeyError):
        caller = LocalCaller(uid, pwd.getpwuid(uid).pw_name)
    try:
        return caller._replace(unit=parse_unit(_read_peer_cgroups(connection), _read_cgroups(1)))
    except OSError as error:
        if error.errno == errno.ENOPROTOOPT:
            return caller._replace(problem="that needs Linux 6.5")
        return caller._replace(problem="the process has ended, or the agent cannot see it")


def _read_cgroups(pid: int) -> str:
    return Path(f"/proc/{pid}/cgroup").read_bytes().decode(errors="replace")


def _read_peer_cgroups(connection: socket.socket) -> str:
    """A process ID is reused after its process ends, so what was read counts only if that still runs."""
    pid, descriptor = open_peer_process(connection)
    try:
        text = _read_cgroups(pid)
        exits = select.poll()
        exits.register(descriptor, select.POLLIN)
        if exits.poll(0):
            raise ProcessLookupError
        return text
    finally:
        os.close(descriptor)


def parse_unit(cgroups: str, of_init: str) -> str:
    """Return the system's service in the text of `/proc/PID/cgroup`, or "". `of_init` is that of process 1.

    It is the first group below systemd's root and the slices. Users and containers may give those below it any names.
    """
    path, init = _find_path(cgroups), _find_path(of_init)
    root = init.removesuffix("init.scope") if init.endswith("/init.scope") else "/"
    groups = path.removeprefix(root).split("/") if path.startswith(root) else []
    unit = next((group for group in groups if not group.endswith(".slice")), "")
    return unit.removeprefix("_") if unit.endswith(".service") and unit != groups[0] else ""


def _find_path(cgroups: str) -> str:
    lines = (line.split(":", 2) for line in cgroups.split("\n"))
    paths = {fields[1]: fields[2] for fields in lines if len(fields) == 3}
    return paths.get("name=systemd", paths.get("", ""))
