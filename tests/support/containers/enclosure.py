"""Namespaces and child cgroups for programs that take the machine for their own: podman, containerd, the kubelet."""

import contextlib
import os
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.cgroups import child_cgroup
from tests.support.tools import need_namespaces, need_program, need_root

CGROUPS = Path("/sys/fs/cgroup")
_INIT = r"""
for path in run var/lib var/log; do mkdir -p "$1/$path"; mount --bind "$1/$path" "/$path"; done
mount -t tmpfs none /dev/shm
mount --bind /proc/sys/net /proc/sys/net
mount --rbind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
mount -o remount,bind,ro /sys
# The kubelet insists on these, which no namespace confines.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
umount --recursive /sys/fs/cgroup
mount -t tmpfs none /sys/fs/cgroup
while IFS=: read -r _ controllers _; do
    name=${controllers#name=}
    path=/sys/fs/cgroup/${name:-unified}
    mkdir "$path"
    if [ "$name" ]; then mount -t cgroup -o "$controllers" none "$path"; else mount -t cgroup2 none "$path"; fi
done </proc/self/cgroup
mount --make-rshared /
echo ready
cat # Until the test closes the pipe, or dies. The shell reaps orphans meanwhile.
exit
"""


def list_own_cgroups() -> list[Path]:
    """The directory of this process's cgroup in each hierarchy."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return [CGROUPS / (names.removeprefix("name=") or "unified") / path[1:] for _, names, path in rows]


def need_enclosure() -> None:
    """Skip unless this machine allows one. No installation can change its cgroups, so they are never required."""
    need_root()
    need_namespaces()
    need_program("nsenter")
    if (CGROUPS / "cgroup.controllers").exists():
        pytest.skip("needs cgroup v1: with v2, a cgroup that has processes cannot give its controllers to a child")
    if refused := [path for path in list_own_cgroups() if not os.access(path, os.W_OK)]:
        pytest.skip(f"needs to make a cgroup in {refused[0]}")


@contextlib.contextmanager
def enclosure(folder: Path) -> Iterator[tuple[str, ...]]:
    """Provide a prefix for commands, which end with the block. They keep the network of the thread that starts them.

    Their `/run`, `/var/lib` and `/var/log` are in the folder, and the kernel's global settings are read-only.
    """
    need_enclosure()
    with _make_cgroups() as cgroups:
        files = shlex.join(str(path / "cgroup.procs") for path in cgroups)
        join = ("sh", "-ec", f'for file in {files}; do echo $$ >"$file"; done; exec "$@"', "sh")
        kinds = ("--mount", "--uts", "--ipc", "--cgroup", "--pid")
        command = [
            *join,
            "unshare",
            *kinds,
            "--fork",
            "--kill-child",
            "--mount-proc",
            "bash",
            "-ec",
            _INIT,
            "-",
            folder,
        ]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout.readline() == b"ready\n", "cannot set up the namespaces"
            (init,) = psutil.Process(holder.pid).children()
            yield (*join, "nsenter", f"--target={init.pid}", *kinds, "env", f"--chdir={folder}")


@contextlib.contextmanager
def _make_cgroups() -> Iterator[list[Path]]:
    with contextlib.ExitStack() as stack:
        made = [stack.enter_context(child_cgroup(parent)) for parent in list_own_cgroups()]
        for child in made:
            for file in (child / "cpuset.cpus", child / "cpuset.mems"):
                if file.exists():
                    file.write_text((child.parent / file.name).read_text())
        yield made
