"""`cluster backup`: its directory is the one that was meant, and a rebuild continues it."""

import re
import subprocess

import pytest

from tests.support.netns import Network
from tests.support.waiting import until
from tests.system.cluster.security.machines import Machine

pytestmark = [pytest.mark.timeout(600)]
KEY = "$(grep -o 'age1.*' {}/backup.key)"


def list_snapshots(directory):
    return sorted(directory.glob("consul-*.snap"))


@pytest.mark.parametrize("release", ["", "5e77d02"])
def test_snapshots_do_not_go_to_a_bare_mount_point(tmp_path, release):
    with Network() as network:
        host, disk = Machine(network, "a", tmp_path), tmp_path / "disk"
        host.install(release)
        host.type("lictor cluster init")
        if not release:
            assert "no scheduled backups" in host.type("lictor check")
        host.type(f"lictor cluster backup -interval=2s {disk} && lictor cluster stop")
        host.install("")
        host.type("lictor cluster start")
        host.until("lictor check", "saves them on a")
        until(lambda: str(disk) in host.get("/v1/cluster/status"))
        host.type(f"find {disk} -type f ! -name '*.partial' -delete")
        until(lambda: list_snapshots(disk) and (disk / ".lictor-backups").exists())

        host.type("lictor cluster stop")
        disk.rename(tmp_path / "unmounted"), disk.mkdir()
        host.type("lictor cluster start")
        assert "mount its disk" in host.until("lictor check", "✗ snapshots") and not list(disk.iterdir())
        disk.rmdir(), (tmp_path / "unmounted").rename(disk)
        host.until("lictor check", "saves them on a", 120)


def test_a_rehearsal_leaves_the_backups_alone_and_a_rebuild_continues_them(tmp_path):
    with Network() as network:
        old, new, disk = Machine(network, "a", tmp_path), Machine(network, "b", tmp_path, "a"), tmp_path / "disk"
        old.type(f"lictor cluster init && lictor keygen -age >{tmp_path}/backup.key")
        output = old.type(f"lictor cluster backup -interval=20m -retain=1 -encrypt-to={KEY.format(tmp_path)} {disk}")
        assert "encrypted for 1 key" in output
        assert "was not changed" in old.refused(f"lictor cluster backup -resume -retain=-1 {tmp_path}/other")
        assert '"Retain":1,' in old.get("/v1/cluster/status")
        (snapshot,) = list_snapshots(disk)

        output = new.type(f"lictor cluster init -restore={snapshot} -identity-file={tmp_path}/backup.key")
        assert f"It had backups on a (to {disk}, encrypted)" in output
        assert f"the original saved them in {disk}" in new.type("lictor check")
        assert "are encrypted, and these would not be" in new.refused(f"lictor cluster backup {disk}")
        assert "leaves its original's snapshots alone" in new.type("lictor cluster backup -resume")
        assert list_snapshots(disk) == [snapshot] and len(list(disk.glob("copy-*/*.snap"))) == 1

        old.type("lictor cluster backup -resume -interval=3s -retain=100")
        old.power_off()
        assert f"Saved a snapshot in {disk}, encrypted" in new.type("lictor cluster promote")
        (latest,) = list_snapshots(disk)
        new.type(f"lictor snapshot inspect -identity-file={tmp_path}/backup.key {latest}")
        new.until("lictor check", "No problems found")
        until(lambda: re.findall('"Interval":"(.*?)"', new.get("/v1/cluster/status")) == ["20m"])

        old.type("lictor cluster start")
        old.until("lictor check", "has taken it for its backups")
        assert list_snapshots(disk) == [latest]


def test_a_rebuild_names_backups_that_it_cannot_continue(tmp_path):
    with Network() as network:
        old, new, disk = Machine(network, "a", tmp_path), Machine(network, "b", tmp_path), tmp_path / "disk"
        old.type(f"lictor cluster init && lictor cluster backup {disk}")
        old.power_off()
        subprocess.run(["cp", list_snapshots(disk)[0], tmp_path / "a.snap"], check=True)
        disk.rename(tmp_path / "unmounted"), disk.mkdir()
        output = new.type(f"lictor cluster init -restore={tmp_path}/a.snap && lictor cluster promote")
        assert "which this host lacks" in output and not list(disk.iterdir())
        assert "cluster backup -resume" in new.until("lictor check", "✗ snapshots")
        new.type(f"lictor cluster backup -resume {tmp_path}/other")
        new.until("lictor check", "saves them on b")
