"""A shell with podman, and Debian's root file systems for it, which are made from Debian's packages."""

import contextlib
import hashlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.containers.enclosure import enclosure
from tests.support.sandbox import run_outside
from tests.support.terminal import Terminal
from tests.support.tools import CACHE, lacking, need_program

_SETTINGS = """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
[network]
network_config_dir = "/run/networks"
"""


def make_debian(suite: str, *packages: str) -> Path:
    """Return the archive of a minimal Debian with some more packages, which is kept for the next time."""
    archive = CACHE / f"debian-{suite}-{hashlib.sha256(repr(packages).encode()).hexdigest()[:8]}.tar"
    if not archive.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        command = [need_program("mmdebstrap"), "--variant=minbase", '--aptopt=Acquire::Retries "5"']
        command += ["--dpkgopt=force-unsafe-io", *(f"--include={name}" for name in packages), suite]
        with tempfile.TemporaryDirectory(dir=CACHE) as folder:
            made = Path(folder, archive.name)
            done = run_outside(["unshare", "--mount", *command, made], capture_output=True, text=True)
            if done.returncode:
                lacking(f"needs Debian's packages: {done.stderr[-500:]}")
            with contextlib.suppress(FileExistsError):  # Another worker was faster, and may be reading its own.
                archive.hardlink_to(made)
    return archive


@contextlib.contextmanager
def podman_shell(folder: Path, own_network: bool = True) -> Iterator[Terminal]:
    """Provide a shell in a folder. Its images and containers end with the block."""
    need_program("podman")
    (folder / "containers.conf").write_text(_SETTINGS)
    try:
        with enclosure(folder) as prefix, contextlib.closing(Terminal(folder, own_network, prefix)) as terminal:
            # A build in a chroot uses the shell's network, and so adds no bridge to the machine's.
            terminal.type("export CONTAINERS_CONF=$PWD/containers.conf BUILDAH_ISOLATION=chroot TMPDIR=/var/lib")
            yield terminal
    finally:
        shutil.rmtree(folder / "var/lib", ignore_errors=True)
