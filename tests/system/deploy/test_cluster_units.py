"""`cluster init` and `join`, run with sudo on hosts whose systemctl is a script that starts the unit's command."""

import shlex
import sys
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.tools import ROOT, need_root
from tests.system.cluster.security.machines import Machine

NOBODY = 65534
SYSTEMCTL = """#!/bin/sh
echo "$*" >>/etc/systemctl.log
unit=/etc/systemd/system/lictor.service
case "$*" in
*LoadState*) [ -e $unit ] && echo loaded || echo not-found ;;
*User*) sed -n 's/^User=.*/nobody/p' $unit 2>/dev/null || true ;;
enable*) setsid $(sed -n 's/^ExecStart=//p' $unit) >/etc/agent.log 2>&1 & ;;
esac
"""


@pytest.mark.timeout(300)
def test_the_commands_start_a_cluster_of_systemd_units(tmp_path):
    need_root()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/systemctl").write_text(SYSTEMCTL)
    (tmp_path / "bin/systemctl").chmod(0o755)

    def sudo(machine, command):
        """Run a line as root, with the machine's own /etc, /var/lib, /run and home of the user who ran sudo."""
        mounts = "".join(f"mount --bind {machine.home}{path} {path} && " for path in ("/etc", "/var/lib", "/run"))
        line = f"{mounts} PATH={tmp_path}/bin:$PATH SUDO_UID={NOBODY} sh -c {shlex.quote(command)}"
        code, output = machine.run(line, user=False)
        assert code == 0, output
        return output

    with Network() as network:
        server, client = Machine(network, "server1", tmp_path), Machine(network, "client", tmp_path)
        for machine in (server, client):
            for path in ("etc/systemd/system", "var/lib/home", "run/systemd/system"):
                (machine.home / path).mkdir(parents=True)
            (machine.home / "etc/passwd").write_text(f"nobody:x:{NOBODY}:{NOBODY}::/var/lib/home:/bin/sh\n")
            sudo(machine, f"chown {NOBODY} /var/lib/home")
        # The server has the unit that provision.sh installs, and the client none.
        unit = (ROOT / "deploy/lictor.service").read_text().replace("/usr/bin", str(Path(sys.executable).parent))
        (server.home / "etc/systemd/system/lictor.service").write_text(unit)

        sudo(server, f"lictor cluster init -bind={server.host.address}")
        invitation = sudo(server, "lictor cluster invite -ttl=10m -uses=1 2>/dev/null").strip()
        output = sudo(client, f"LICTOR_INVITATION={invitation} lictor cluster join -bind={client.host.address}")
        assert "systemd unit" in output and "/var/lib/home/.config/lictor/token" in output
        assert sudo(client, "HOME=/var/lib/home lictor members").count(" alive ") == 2
        assert "daemon-reload\nenable --now --no-block lictor.service" in sudo(client, "cat /etc/systemctl.log")
        files = "/etc/lictor.d/cluster.hcl /etc/lictor.d/cluster-tls/ca-key.pem /var/lib/lictor"
        modes = sudo(server, f"stat -c '%a %u:%g' {files} /var/lib/home/.config/lictor/token").splitlines()
        assert modes == [f"640 0:{NOBODY}", f"640 0:{NOBODY}", f"750 {NOBODY}:{NOBODY}", f"600 {NOBODY}:{NOBODY}"]
