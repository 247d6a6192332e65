"""The Debian packages are installed, used, upgraded and purged as "Installing" says.

The machine is a container with a minimal Debian 12, its systemd, and no network. The user is not root, and has sudo.
"""

import pytest

from model.operating_system import can_open_peer_process
from tests.support.containers.podman import make_debian, podman_shell
from tests.support.terminal import code_blocks, type_until_seen

pytestmark = [
    pytest.mark.xdist_group("packages"),
    pytest.mark.timeout(3600),
]

TOOLS = ("systemd-sysv", "systemd-resolved", "dbus", "polkitd", "sudo", "python3", "curl", "man-db")
PAGE = "docs/installing.md"
CALL = "curl -s -m 20 127.0.0.1:5000"
SOCKET, FETCH_JWT = "/run/lictor/workload.sock", "localhost/SpiffeWorkloadAPI/FetchJWTSVID"
REPORT = """service {
  name = "report"
  port = 8000
  connect { sidecar_service {} }
  on_demand { unit = "report.service", idle_after = "1s" }
}"""


@pytest.fixture
def machine(release, tmp_path):
    with podman_shell(tmp_path) as shell:
        shell.type(f"mkdir /var/lib/root; tar -xf {make_debian('bookworm', *TOOLS)} -C /var/lib/root")
        shell.type("ip link add eth0 up type veth; ip link set veth0 up; ip address add 10.0.0.1/24 dev eth0")
        # Without the capability, systemd would leave out the restrictions of the units.
        options = "--detach --name=machine --hostname=machine --network=host --dns=none --cap-add=SYS_ADMIN"
        shell.type(f"cp -r {release} /var/lib/root/packages; podman run {options} --rootfs /var/lib/root /sbin/init")
        shell.type("exec nsenter --all --target $(podman inspect -f '{{.State.Pid}}' machine) env -i bash -el")
        type_until_seen(shell, "systemctl is-active multi-user.target | sed 's/^/=/'", "=active")
        shell.type("useradd --create-home user; echo 'user ALL=NOPASSWD: ALL' >/etc/sudoers.d/user")
        shell.type("exec setpriv --reuid user --regid user --init-groups --reset-env bash -e")
        shell.type("cd /packages; trap 'sudo journalctl --no-pager --lines=25 --unit=lictor*' EXIT")
        yield shell


def write(machine, path, text):
    machine.type(f"sudo install -Dm644 /dev/stdin {path} <<'END'\n{text}\nEND")


def edit(machine, command, text):
    """Type a command that opens an editor, and there insert a text after the second line."""
    machine.type(f"cat >~/text <<'END'\n{text}\nEND")
    machine.type("""printf '#!/bin/sh\\nfor f; do :; done; sed -i "2r %s" "$f"' ~/text >~/edit; chmod +x ~/edit""")
    machine.type(f"EDITOR=~/edit script --quiet --return --command '{command}' /dev/null </dev/null")


def install(machine):
    machine.type("sudo apt install ./lictor_*_amd64.deb </dev/null")
    machine.type("sudo apt install ./lictor-envoy_*_amd64.deb </dev/null")
    assert machine.type("sudo dpkg --verify lictor lictor-envoy").strip() == ""
    owners = machine.type("sudo stat -c '%U:%G/%a' /etc/lictor.d /etc/lictor.d/lictor.hcl /var/lib/lictor")
    assert owners.split() == ["root:lictor/750", "root:lictor/640", "lictor:lictor/750"]
    assert "lictor kv put [options]" in machine.type("man lictor && man lictor kv")
    assert "lictor" not in machine.type("systemd-analyze verify lictor.service lictor-envoy@web.service")
    assert "inactive" in machine.type("! systemctl is-active lictor")


def start_by_hand(machine):
    machine.type("sudo cp /usr/share/doc/lictor/examples/single.hcl /etc/lictor.d/")
    edit(machine, "sudoedit /etc/lictor.d/lictor.hcl", "enable_local_script_checks = true\nports { grpc = 8502 }")
    machine.type("sudo systemctl enable --now lictor")
    type_until_seen(machine, "lictor members", "alive")
    type_until_seen(machine, "lictor kv put greeting ave", "Success")
    type_until_seen(machine, "lictor check && echo all is well", "all is well")
    machine.type("lictor top; lictor migrate check -back")
    machine.type("sudo install -Dm644 /etc/lictor.d/lictor.hcl /etc/lictor.d/single.hcl -t /etc/consul.d")
    machine.type("sudo lictor migrate check /etc/consul.d; sudo rm -r /etc/consul.d")


def call_a_sleeping_service_through_envoys(machine):
    (rule,) = code_blocks("docs/on-demand.md", "js")
    write(machine, "/etc/polkit-1/rules.d/report.rules", rule)
    write(machine, "/etc/systemd/system/report.service", "[Service]\nExecStart=python3 -m http.server 8000")
    write(machine, "/etc/lictor.d/report.hcl", REPORT)
    machine.type("sudo lictor validate /etc/lictor.d && sudo systemctl reload lictor; test $? = 0")
    type_until_seen(machine, "lictor catalog services", "report-sidecar-proxy")
    machine.type("lictor services register -name=shop -port=9000 -upstream=report:5000")
    for name in ("report", "shop"):
        machine.type("sudo lictor connect envoy -sidecar-for SERVICE_ID -systemd".replace("SERVICE_ID", name))
    type_until_seen(machine, CALL, "Directory listing")
    type_until_seen(machine, "systemctl is-active report", "inactive")
    assert "Directory listing" in machine.type(CALL)
    # For a moment after the service falls asleep, the catalog still has it awake, and its port cannot be checked.
    type_until_seen(machine, "lictor explain shop report && echo all is explained", "all is explained")


def hide_secrets_from_sidecars(machine):
    """A sidecar gets the files that its variables name, although only the agent's user can read them."""
    machine.type("(cd; lictor tls ca create; sudo install -Dm600 -o lictor -t /etc/lictor.d/tls consul-agent-ca*)")
    machine.type("echo anonymous | sudo install -m600 -o lictor /dev/stdin /etc/lictor.d/shop.token")
    variables = "CONSUL_HTTP_TOKEN_FILE=/etc/lictor.d/shop.token\nCONSUL_CAPATH=/etc/lictor.d/tls"
    write(machine, "/etc/lictor.d/envoy-shop.env", variables)
    for _ in range(2):
        machine.type("sudo systemctl restart lictor-envoy@shop")
        type_until_seen(machine, CALL, "Directory listing")
    machine.type("pid() { systemctl show --value --property=MainPID $1; }; envoy=$(pid lictor-envoy@shop)")
    as_envoy = "sudo nsenter --mount --target $envoy $(stat -c '--setuid %u --setgid %g' /proc/$envoy)"
    places = "/etc/lictor.d /var/lib/lictor /proc/$(pid lictor)/root/var/lib/lictor /run/lictor-envoy/*shop"
    readable = machine.type(f"{as_envoy} find {places} -type f -readable -printf '%f ' 2>/dev/null || echo")
    assert set(readable.split()) == {"HTTP_TOKEN_FILE", "consul-agent-ca.pem", "environment"}


def keep_the_user_of_sidecars_that_need_it(machine):
    """As in an upgrade from 0.7, which had no user for sidecars."""
    machine.type("sudo systemctl stop 'lictor-envoy@*'; sudo userdel lictor-envoy")
    write(machine, "/etc/lictor.d/envoy-my-db.env", "CONSUL_HTTP_ADDR='unix:///run/lictor/http.sock'")
    own = "/etc/systemd/system/lictor-envoy@shop.service.d/own.conf"
    write(machine, own, "[Service]\nReadWritePaths=/var/log")
    assert "Warning" in machine.type("sudo /var/lib/dpkg/info/lictor-envoy.postinst configure 0.7.0")
    users = machine.type("systemctl show --value --property=User lictor-envoy@{my-db,shop,report}")
    assert users.split() == ["lictor", "lictor", "lictor-envoy"]
    machine.type(f"sudo systemctl start lictor-envoy@shop lictor-envoy@report; sudo rm {own}")
    type_until_seen(machine, CALL, "Directory listing")
    type_until_seen(machine, "lictor check", "00-agent-user.conf")


def identify_a_unit(machine):
    service = 'service { name = "job", identity { unit = "job.service" } }'
    write(machine, "/etc/lictor.d/spiffe.hcl", f'workload_api {{ socket = "{SOCKET}" }}\n{service}')
    agent = "/proc/$(systemctl show --value --property=MainPID lictor)/root"
    machine.type(f"sudo touch /run/lictor/mounted {agent}/tmp/of-the-activator; test ! -e /tmp/of-the-activator")
    machine.type("sudo systemctl restart lictor")
    machine.type(f"sudo test -e /run/lictor/mounted -a -e {agent}/tmp/of-the-activator")
    headers = "-H 'content-type: application/grpc' -H 'workload.spiffe.io: true'"
    fetch = f"curl -si --http2-prior-knowledge --unix-socket {SOCKET} {headers} --data-binary @- {FETCH_JWT}"
    for unit, expected in (("job", "/svc/job"), ("other", "in other.service")):
        run = f"sudo systemd-run --quiet --pipe --collect --uid=user --unit={unit} {fetch}"
        command = rf"printf '\0\0\0\0\3\n\1a' | {run} | tr -cd '[:print:]'; echo"
        type_until_seen(machine, command, expected if can_open_peer_process() else "needs Linux 6.5")
    machine.type("sudo rm /etc/lictor.d/spiffe.hcl")


def resolve_names(machine):
    (settings,) = code_blocks(PAGE, "ini")
    write(machine, "/etc/systemd/resolved.conf.d/consul.conf", settings)
    machine.type("sudo systemctl restart systemd-resolved; lictor services register -name=web -address=192.0.2.7")
    type_until_seen(machine, "getent hosts web.service.consul", "192.0.2.7")


def upgrade(machine):
    machine.type("(cd; lictor snapshot save before.snap); lictor operator raft list-peers")
    process = "systemctl show --value --property=MainPID lictor"
    machine.type(f"before=$({process}); sudo apt install ./lictor_*_amd64.deb --reinstall </dev/null")
    type_until_seen(machine, f"{process} | grep -vxe 0 -e $before && lictor kv get greeting", "ave\n")
    machine.type("lictor info | grep applied_index; sudo grep ^enable_local /etc/lictor.d/lictor.hcl")
    type_until_seen(machine, CALL, "Directory listing")

    edit(machine, "sudo -E systemctl edit lictor", "[Service]\nProtectHome=no")
    assert "ProtectHome=no" in machine.type("sudo systemctl restart lictor; systemctl show -p ProtectHome lictor")
    type_until_seen(machine, "lictor kv delete greeting", "Success")
    assert machine.type("(cd; lictor snapshot restore before.snap); lictor kv get greeting").split()[-1] == "ave"
    machine.type("sudo apt-mark hold lictor; sudo apt-mark unhold lictor")


def uninstall(machine):
    machine.type("lictor leave; sudo apt remove lictor --yes </dev/null")
    machine.type("test ! -e /usr/lib/lictor; sudo test -d /var/lib/lictor/raft")
    machine.type("sudo apt purge lictor --yes </dev/null")
    machine.type("sudo rm -r /etc/systemd/system/lictor.service.d")  # The operator's own.
    assert machine.type("sudo find /etc /usr /var/lib -name '*lictor*'; grep lictor /etc/passwd || true").strip() == ""


def test_the_packages_run_a_mesh_under_systemd_and_leave_nothing_behind(machine):
    install(machine)
    start_by_hand(machine)
    call_a_sleeping_service_through_envoys(machine)
    hide_secrets_from_sidecars(machine)
    identify_a_unit(machine)
    resolve_names(machine)
    upgrade(machine)
    keep_the_user_of_sidecars_that_need_it(machine)
    uninstall(machine)


def test_cluster_init_starts_the_unit(machine):
    machine.type("sudo apt install ./lictor_*_amd64.deb </dev/null")
    machine.type("sudo lictor cluster init")
    machine.type("systemctl is-active lictor; systemctl is-enabled lictor")
    assert "alive" in machine.type("sudo lictor members")
    assert "/ui/" in machine.type("sudo lictor ui")
    machine.type("sudo systemctl restart lictor")
    type_until_seen(machine, "sudo lictor kv put greeting ave", "Success")

    machine.type("sudo lictor cluster backup -interval=2s")
    count = "sudo ls /var/backups/lictor | wc -l"
    for step in ("true", "sudo systemctl restart lictor", "sudo lictor cluster stop; sudo lictor cluster start"):
        machine.type(f"{step}; sudo find /var/backups/lictor -type f -delete")
        type_until_seen(machine, f"test $({count}) -gt 0 && echo =$((6 * 7)) || true", "=42")
    machine.type("sudo cp $(sudo find /var/backups/lictor -name '*.snap' | head -1) /var/backups/kept.snap")
    machine.type("sudo apt purge lictor --yes </dev/null; test ! -e /etc/systemd/system/lictor-backup.service")
    machine.type("sudo apt install ./lictor_*_amd64.deb </dev/null")
    machine.type("sudo lictor cluster init -restore=/var/backups/kept.snap")
    assert "ave" in machine.type("sudo lictor kv get greeting")
