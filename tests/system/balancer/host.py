"""A network, a cgroup and a BPF file system that exist only for one test or benchmark of the balancer."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.cgroups import child_cgroup
from tests.support.netns import ports_of_its_own
from tests.support.process import Agent
from tests.support.tools import lacking, need_root


class Host:
    """Programs are attached only to `cgroup` or below it, and pinned only in `pins`."""

    def __init__(self, folder: Path, cgroup: Path, pins: Path) -> None:
        self.cgroup = cgroup
        self.pins = pins
        self.log = folder / "balancer.log"

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Move this process into the cgroup; the sockets and processes that it creates stay there."""
        (self.cgroup / "cgroup.procs").write_text("0")
        try:
            yield
        finally:
            (self.cgroup.parent / "cgroup.procs").write_text("0")

    @contextmanager
    def balancer(self, http_port: int, *flags: str, cgroup: Path | None = None) -> Iterator[subprocess.Popen[bytes]]:
        """Run a balancer until the block ends, with the documented capabilities and two to reach the files."""
        command = ["setpriv", "--bounding-set=-all,+bpf,+net_admin,+dac_read_search,+sys_ptrace", *Agent.program]
        command += ["services", "balance", f"-http-addr=127.0.0.1:{http_port}", f"-pin-dir={self.pins}"]
        command += [f"-cgroup={cgroup or self.cgroup}", *flags]
        with self.log.open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
            try:
                yield process
            finally:
                process.kill()


@contextmanager
def own_host(folder: Path) -> Iterator[Host]:
    """Move the calling thread into a new network. The file system is private to a process that ends with this one."""
    need_root()
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    roots = [fields[1] for fields in mounts if fields[2] == "cgroup2"]
    if not roots or "\tbpf\n" not in Path("/proc/filesystems").read_text():
        lacking("needs cgroup v2 and eBPF")
    present = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    mount = folder / "bpf"
    with ports_of_its_own(), child_cgroup(Path(roots[0] + present)) as cgroup, ExitStack() as stack:
        mount.mkdir()
        command = ["unshare", "--mount", "sh", "-c", 'mount -t bpf bpf "$0" && echo && exec cat', str(mount)]
        holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(holder.kill)
        assert holder.stdout is not None and holder.stdout.readline(), "cannot mount a BPF file system"
        yield Host(folder, cgroup, Path(f"/proc/{holder.pid}/root{mount}/lictor"))
