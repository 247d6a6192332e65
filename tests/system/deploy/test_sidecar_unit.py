"""Sidecars that outlive their shell: in the background, and as the unit `lictor-envoy@`, whose commands really run."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal, type_until_seen
from tests.support.tools import ROOT, need_namespaces, need_program

SYSTEMCTL = r"""#!/bin/sh
for unit; do :; done
name=${unit#*@}; name=${name%.service}
run() { env -i PATH="$PATH" HOME=/nonexistent sh -ac "
    $(sed -n 's/^Environment=//p' unit); . ./envoy-$name.env; echo \$\$ >$name.$1
    exec $(sed -n "s/%i/$name/; s#^$1=-*/usr/bin/##p" unit)"; }
case $1 in
cat) cat unit ;;
is-active) test -e $name.log ;;
enable) test -e $name.log || { exec >$name.log 2>&1; run ExecStart & } ;;
restart)
    exec >>$name.log 2>&1
    while kill $(cat $name.ExecStart); do sleep 0.2; done
    echo restarted
    run ExecStart & ;;
stop) run ExecStop ;;
esac
"""
AGENT = 'acl { enabled = true, default_policy = "deny", tokens { initial_management = "root", agent = "root" } }'


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """A shell beside an agent with ACLs and two services, with the management token."""
    need_namespaces()
    need_program("curl")
    need_program(str(Path(sys.executable).with_name("envoy")))
    (tmp_path / "agent.hcl").write_text(AGENT)
    terminal = Terminal(tmp_path)
    try:
        terminal.type("mount -t tmpfs none /dev/shm")  # Envoys of other tests may have the same base ID.
        terminal.type("export CONSUL_HTTP_TOKEN=root; lictor agent -dev -config-file=agent.hcl >agent.log 2>&1 &")
        type_until_seen(terminal, "lictor services register -name=web -port=8000 -sidecar", "Registered")
        terminal.type("lictor services register -name=shop -port=9000 -upstream=web:5000")
        yield terminal
    finally:
        terminal.close()


def test_the_unit_gets_a_token_for_its_service_alone(terminal: Terminal, tmp_path: Path) -> None:
    unit = (ROOT / "deploy/lictor-envoy@.service").read_text()
    (tmp_path / "unit").write_text(unit.replace("/etc/lictor.d", str(tmp_path)))
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    enable, file = "lictor connect envoy -systemd -sidecar-for", tmp_path / "envoy-web.env"
    file.write_text("# Mine.\n")
    assert "is connected" in terminal.type(f"PATH=$PWD:$PATH; {enable} web")
    written = file.read_text()
    assert written.startswith("# Mine.\nCONSUL_HTTP_TOKEN=") and file.stat().st_mode & 0o777 == 0o600
    secret = written.split("'")[1]
    token = terminal.type(f"lictor acl token read -self -token={secret}")
    assert "web (Datacenters" in token and "Policies" not in token
    assert "Wrote" not in terminal.type(f"{enable} web")
    assert file.read_text() == written and "restarted" not in (tmp_path / "web.log").read_text()

    assert "-service-identity=shop" in terminal.type(f"CONSUL_HTTP_TOKEN={secret} {enable} shop || true")
    assert not (tmp_path / "envoy-shop.env").exists()
    own = terminal.type("lictor acl token create -service-identity=shop | sed -n 's/^SecretID: *//p'").strip()
    terminal.type(f"CONSUL_HTTP_TOKEN={own} {enable} shop")
    assert own in (tmp_path / "envoy-shop.env").read_text()

    assert "Drained" in terminal.type("systemctl stop lictor-envoy@shop.service")
    states = terminal.type("curl -s 127.0.0.1:19000/ready 127.0.0.1:19001/ready").split()
    assert states[0] != "DRAINING" and states[1] == "DRAINING"

    terminal.type(f"lictor acl token delete -accessor-id={token.split()[1]}; {enable} web")
    assert secret not in file.read_text() and "restarted" in (tmp_path / "web.log").read_text()


def test_envoy_outlives_its_shell_and_can_be_replaced(terminal: Terminal) -> None:
    envoy, info = "lictor connect envoy -sidecar-for shop", "curl -s 127.0.0.1:19001/server_info"
    terminal.type("python3 -m http.server 19000 --bind 127.0.0.1 >/dev/null 2>&1 &")
    type_until_seen(terminal, "curl -s 127.0.0.1:19000", "Directory listing")
    terminal.type(f"sh -c 'nohup {envoy} >shop.log 2>&1 & until {info} | grep LIVE; do sleep 0.2; done'")
    assert "\n  web\n" in terminal.type("lictor troubleshoot upstreams -sidecar-for shop")
    assert "already running" in terminal.type(f"{envoy} -- --disable-hot-restart || true")
    terminal.type(f"{envoy} >second.log 2>&1 &")
    type_until_seen(terminal, info, '"restart_epoch": 1')
    assert "SIGTERM" in terminal.type("kill $!; wait $!; cat second.log")


def test_an_envoy_that_a_failed_successor_has_left_behind_is_named(terminal: Terminal) -> None:
    envoy = "lictor connect envoy -sidecar-for"
    terminal.type(f"{envoy} shop >first.log 2>&1 & first=$!")
    type_until_seen(terminal, "curl -s 127.0.0.1:19000/ready", "LIVE")
    assert "missing/admin.log" in terminal.type(f"{envoy} shop -admin-access-log-path=missing/admin.log || true")
    terminal.type(f"{envoy} shop >second.log 2>&1 & second=$!")
    type_until_seen(terminal, "cat second.log", "an Envoy for shop is running that cannot be taken over")
    type_until_seen(terminal, "curl -s 127.0.0.1:19001/ready", "LIVE")

    terminal.type(f"{envoy} web >other.log 2>&1 &")
    type_until_seen(terminal, "curl -s 127.0.0.1:19002/ready", "LIVE")
    terminal.type(f"kill $first $second; wait $first $second; {envoy} shop >third.log 2>&1 &")
    type_until_seen(terminal, "curl -s 127.0.0.1:19000/ready", "LIVE")
    assert "cannot be taken over" not in terminal.type("cat first.log other.log third.log")
