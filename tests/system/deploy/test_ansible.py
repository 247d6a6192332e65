"""Ansible runs the playbook in `deploy/ansible/` on hosts in network namespaces."""

import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.support.tools import ROOT, need_program
from tests.system.cluster.security.machines import Machine

SSH = """#!/bin/bash
# Stands for ssh, whose last arguments are the host and the command.
exec {folder}/"${{@: -2:1}}"/login "${{@: -1}}"
"""
LOGIN = """#!/bin/sh
exec nsenter --net=/run/netns/{namespace} env -i --chdir={home} HOME={home} PATH={path} unshare --uts sh -c \\
    'hostname {name} && exec unshare --user --map-user=1000 --map-group=1000 sh -c "$0"' "$1"
"""
LICTOR = """#!/bin/sh
{{ echo "$@"; env; }} >>{folder}/processes
exec {program} "$@"
"""
INVITATION = "LICTOR1/"


def write_script(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def add_host(network, name, folder):
    machine = Machine(network, name, folder)
    path = shlex.quote(f"{folder}/bin:{machine.environment['PATH']}")
    login = LOGIN.format(namespace=machine.host.namespace, home=machine.home, path=path, name=name)
    write_script(machine.home / "login", login)
    return machine


@pytest.mark.timeout(900)
def test_the_playbook_makes_a_cluster_changes_nothing_when_repeated_and_adds_hosts(tmp_path):
    need_program("ansible-playbook"), need_program("nsenter")
    write_script(tmp_path / "bin/ssh", SSH.format(folder=tmp_path))
    write_script(
        tmp_path / "bin/lictor", LICTOR.format(folder=tmp_path, program=Path(sys.executable).parent / "lictor")
    )
    (command,) = (block.strip() for block in code_blocks("docs/compose-and-ansible.md", "sh") if "ansible" in block)
    settings = f"LC_ALL=C.UTF-8 ANSIBLE_SSH_EXECUTABLE={tmp_path}/bin/ssh ANSIBLE_PIPELINING=1"
    variables = f"-e ansible_become=false -e ansible_python_interpreter={sys.executable}"

    def play(expected_code=0):
        """Return the output, and the hosts that were changed."""
        process = control.start(f"{settings} {command} {variables} -vvv", user=False)
        output = process.communicate(timeout=400)[0]
        assert process.returncode == expected_code, output
        assert INVITATION not in output + (tmp_path / "processes").read_text()
        counts = re.findall(r"^(host\d) +: ok=\d+ +changed=(\d+)", output, re.MULTILINE)
        assert counts, output
        return output, [name for name, count in counts if count != "0"]

    def list_members():
        return sorted(re.findall(r"^(host\d) +\S+ +alive +(\w+)", host1.type("lictor members"), re.MULTILINE))

    with Network() as network:
        control = Machine(network, "control", tmp_path)
        folder = shutil.copytree(ROOT / "deploy/ansible", control.home / "deploy/ansible")
        host0, host1, _, _, host4 = (add_host(network, f"host{number}", tmp_path) for number in range(5))
        members = [("host1", "server"), ("host2", "server"), ("host3", "server"), ("host4", "client")]

        assert play()[1] == ["host1", "host2", "host3", "host4"]
        assert list_members() == members
        host4.type("lictor services register -name=api -port=8000")
        assert "service:write" in host4.refused("lictor services register -name=web -port=8001")
        assert INVITATION in host1.type("lictor cluster invite 2>/dev/null")

        assert play()[1] == []

        inventory = folder / "inventory.ini"
        original = inventory.read_text()
        inventory.write_text(original.replace("host1\n", "host0 lictor_flags=-node=host2\nhost1\n"))
        assert "Cannot join" in play(expected_code=2)[0]
        inventory.write_text(original.replace("host1\n", "host0\nhost1\n"))
        host4.type("lictor cluster stop")
        host1.type("lictor cluster remove -force host4")
        assert play()[1] == ["host0", "host4"]
        assert list_members() == [("host0", "server"), *members]
        assert "host4" in host0.type("lictor catalog nodes")
