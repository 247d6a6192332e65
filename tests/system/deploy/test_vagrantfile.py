"""Vagrant runs the Vagrantfile, and the commands that it suggests. Containers stand in for the virtual machines."""

import contextlib
import re
import shutil
from pathlib import Path

import pytest

from tests.support.containers.podman import make_debian, podman_shell
from tests.support.terminal import type_until_seen
from tests.support.tools import ROOT, need_program

pytestmark = pytest.mark.timeout(1800)

BOX = ("systemd-sysv", "dbus", "sudo", "openssh-server", "ca-certificates", "python3-venv", "curl")
REGISTRY_SETTINGS = ("/etc/hosts", "/etc/resolv.conf", "/etc/pip.conf", "/etc/ssl/certs/ca-certificates.crt")
"""With these files of the host, the provisioner reaches the same registries."""


def provision(shell, folder):
    """Make one root file system for all machines, since they have no route to the registries."""
    root = folder / "var/lib/root"
    shell.type(f"mkdir /var/lib/root; tar -xf {make_debian('bookworm', *BOX)} -C /var/lib/root")
    shutil.copytree(ROOT, root / "vagrant", ignore=shutil.ignore_patterns(".*", "__pycache__", "tests", "dist"))
    for path in REGISTRY_SETTINGS:
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(path, f"{root}{path}")
    script, argument = re.search(r'path: "(.*)", args: \["(.*)"\]', (ROOT / "Vagrantfile").read_text()).groups()
    inside = "chroot /var/lib/root env -i PATH=/usr/sbin:/usr/bin SYSTEMD_OFFLINE=1"
    shell.type(f"{inside} sh /vagrant/{script} {argument} </dev/null")
    shell.type(f"{inside} useradd --create-home --shell /bin/bash vagrant")
    shell.type("ssh-keygen -q -t ed25519 -N '' -f key; export MACHINE_KEY=$PWD/key")
    shell.type("install -D -m 644 key.pub /var/lib/root/home/vagrant/.ssh/authorized_keys")
    (root / "etc/sudoers.d/vagrant").write_text("vagrant ALL=NOPASSWD: ALL\n")
    (root / "etc/resolv.conf").write_text("")


@pytest.fixture
def host(tmp_path):
    """A shell in a checkout, with a network that has only the machines' bridge."""
    need_program("vagrant")
    (tmp_path / ".vagrant.d").mkdir()
    (tmp_path / ".vagrant.d/Vagrantfile").write_text(f"require '{Path(__file__).with_name('vagrant_provider.rb')}'")
    shutil.copytree(ROOT / "deploy", tmp_path / "checkout/deploy")
    shutil.copy(ROOT / "Vagrantfile", tmp_path / "checkout")
    with podman_shell(tmp_path, own_network=False) as shell:
        provision(shell, tmp_path)
        shell.type("exec unshare --net bash -e")
        shell.type("ip link set lo up; ip link add machines up type bridge")
        shell.type("ip address add 192.168.56.1/24 dev machines; ip netns add first # Prepares /run/netns.")
        shell.type("export VAGRANT_DEFAULT_PROVIDER=containers VAGRANT_CHECKPOINT_DISABLE=1; cd checkout")
        shell.type('vagrant() { command vagrant "$@" </dev/null; }')
        yield shell


def test_machines_that_start_in_parallel_form_a_mesh_with_a_ui(host):
    assert "run `vagrant up server1`" in host.type("! vagrant up server2")
    call, deny, open_ui = re.findall(r"vagrant ssh .*", host.type("vagrant up"))
    assert host.type("vagrant ssh client -c 'lictor members'").count(" alive ") == 4
    type_until_seen(host, call, "Hello from api on server1")
    type_until_seen(host, "vagrant ssh client -c 'sudo journalctl --unit=example-web'", "Hello from api")

    type_until_seen(host, f"{open_ui} >ui.log 2>&1 &\ncat ui.log", "#login=")
    address = re.search(r"http://\S+", host.type("cat ui.log"))[0]
    assert "<title>" in host.type(f"curl --silent --fail '{address}'")

    host.type(deny)
    assert host.type("vagrant up").count("Already a member") == 4
    type_until_seen(host, call, "access denied")
