"""The Debian package, installed, used and purged by dpkg on a throwaway copy of this machine's files."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from deploy import deb
from tests.support.terminal import code_blocks
from tests.support.tools import lacking, need_program, need_root
from tests.system.deploy.conftest import RELEASE

pytestmark = pytest.mark.xdist_group("packages")

# Changes go to memory and there is no network: installation must work offline.
ASIDE = """
set -e
ip link set lo up
mount -t tmpfs tmpfs "$1"
mkdir "$1/changes" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/changes,workdir=$1/work" "$1/root"
mount --rbind /proc "$1/root/proc"
mount --rbind /dev "$1/root/dev"
rm -rf "$1/root/etc/lictor.d" "$1/root/var/lib/lictor"  # Only from the copy: this machine may have run lictor.
mkdir "$1/root/packages"
mount --bind "$2" "$1/root/packages"  # They may be on another file system than the machine's root.
exec chroot "$1/root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive sh -ec "$3"
"""
LIFE = """
cd /
dpkg -i {packages}
echo "== installed"
md5sum --quiet --check /var/lib/dpkg/info/lictor.md5sums
stat -c '%n %U:%G %a' /etc/lictor.d /etc/lictor.d/lictor.hcl /var/lib/lictor
lictor validate /etc/lictor.d
[ ! -e /usr/lib/lictor/bin/envoy ] || /usr/lib/lictor/bin/envoy --version
man lictor kv | grep 'lictor kv put'
unit=/usr/lib/systemd/system/lictor.service
! command -v systemd-analyze >/dev/null || systemd-analyze verify --man=no $unit 2>&1 | grep lictor || true
echo "== running"
setpriv --reuid lictor --regid lictor --clear-groups lictor demo --once
(cd /tmp && setpriv --reuid lictor --regid lictor --clear-groups timeout 120 bash -e <<'GUIDE'
cd "$(mktemp -d)"
{sleeping_service}
kill $(jobs -p); wait
GUIDE
)
echo 'server = true  bootstrap = true  bind_addr = "127.0.0.1"' > /etc/lictor.d/own.hcl
setpriv --reuid lictor --regid lictor --clear-groups lictor agent -config-dir=/etc/lictor.d > /tmp/agent.log 2>&1 &
agent=$!
tries=0
until lictor kv put greeting ave 2>/dev/null; do
    tries=$((tries + 1))
    if [ $tries -gt 200 ]; then cat /tmp/agent.log; exit 1; fi
    sleep 0.2
done
lictor kv get greeting
kill $agent; wait $agent
echo "== again"
echo '# mine' >> /etc/lictor.d/lictor.hcl
dpkg -i {packages} </dev/null
tail -n 1 /etc/lictor.d/lictor.hcl
echo "== removed"
dpkg -r {names}
ls -A /usr/lib/lictor /var/lib/lictor/raft 2>&1 || true
echo "== purged"
dpkg -P lictor
ls -d /etc/lictor.d /var/lib/lictor /usr/lib/lictor 2>&1 || true
id lictor 2>&1 || true
"""


@pytest.fixture(scope="module")
def packages(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """The packages of a release, or one for the Python of this machine only."""
    need_program("dpkg-deb")
    if RELEASE:
        return sorted(RELEASE.glob("*.deb"), reverse=True)
    installed: Path = request.getfixturevalue("installed")
    (tree,) = installed.glob("lib/python*/site-packages")
    python = f"{sys.version_info[0]}.{sys.version_info[1]}"
    folder = tmp_path_factory.mktemp("deb")
    made = deb.build_lictor([tree], folder, [python], "none")
    assert deb.build_lictor([tree], folder / "again", [python], "none").read_bytes() == made.read_bytes()
    return [made]


@pytest.mark.timeout(900)
def test_the_package_installs_runs_and_purges_cleanly(packages: list[Path], tmp_path: Path) -> None:
    need_root()
    need_program("curl")
    system = subprocess.run(["/usr/bin/python3", "-V"], capture_output=True, text=True, check=False).stdout.split()
    if not system or system[1].split(".")[:2] != [str(part) for part in sys.version_info[:2]]:
        lacking("needs the same version of Python in /usr/bin as the tests run with")
    names = " ".join(path.name.partition("_")[0] for path in packages)
    files = " ".join(f"/packages/{path.name}" for path in packages)
    life = LIFE.format(packages=files, names=names, sleeping_service="".join(code_blocks("docs/on-demand.md", "sh")))
    alone = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*alone, "sh", "-c", ASIDE, "sh", str(tmp_path), str(packages[0].parent), life],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=500, check=False,
    )  # fmt: skip
    said = done.stdout
    assert done.returncode == 0, said
    _, installed, running, again, removed, purged = said.split("\n== ")
    assert (
        "/etc/lictor.d root:lictor 750\n/etc/lictor.d/lictor.hcl root:lictor 640\n/var/lib/lictor lictor:lictor 750"
        in installed
    )
    assert "Configuration is valid!" in installed and "lictor kv put [options]" in installed
    assert "lictor.service" not in installed, "systemd has something to say about the unit"
    assert "Directory listing" in running and "a service is awake" in running
    assert running.endswith("\nave")
    assert again.endswith("\n# mine"), "the operator's configuration is kept"
    assert "cannot access '/usr/lib/lictor'" in removed and "snapshots" in removed, "only a purge removes data"
    assert purged.count("No such file") == 3 and "no such user" in purged
    assert not os.path.exists("/usr/lib/lictor")
