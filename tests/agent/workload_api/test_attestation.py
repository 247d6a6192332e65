"""Who is at the other end of a connection. `tests/system/deploy/test_deb.py` has real units."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from agent.workload_api.attestation import LocalCaller, attest, parse_unit
from model import operating_system
from model.structs.catalog import IdentitySelector

WEB = "/system.slice/web.service"
SESSION = "/user.slice/user-1000.slice/user@1000.service"


@pytest.mark.parametrize(
    ("cgroups", "unit"),
    [
        (f"0::{WEB}\n", "web.service"),
        (f"0::{WEB}/workers/db.service\n", "web.service"),
        ("0::/system.slice/system-web.slice/web@a:1.service\n", "web@a:1.service"),
        ("0::/system.slice/_cpu.service\n", "cpu.service"),
        (f"2:cpu:/system.slice/db.service\n1:name=systemd:{WEB}\n0::/\n", "web.service"),
        (f"0::{SESSION}/app.slice/web.service\n", "user@1000.service"),
        (f"0::{SESSION}/x\r1:name=systemd:{WEB}\n", "user@1000.service"),
        (f"0::/machine.slice/libpod-1.scope{WEB}\n", ""),
        (f"0::/docker/1{WEB}\n", ""),
        (f"0::/..{WEB}\n", ""),
        ("0::/web.service\n", ""),
        ("0::/\n", ""),
        ("", ""),
    ],
)
def test_only_a_service_of_the_system_is_a_unit(cgroups, unit):
    assert parse_unit(cgroups, "0::/init.scope\n") == unit


def test_in_a_container_with_systemd_only_its_own_units_count():
    units = [parse_unit(f"0::{root}{WEB}", "0::/lxc/a/init.scope") for root in ("/lxc/a", "/lxc/ab", "")]
    assert units == ["web.service", "", ""]


def test_all_conditions_must_match():
    caller = LocalCaller(7, "8", "web.service")
    for user, unit in (("7", None), (None, "web.service"), ("7", "web.service")):
        assert caller.matches(IdentitySelector(user=user, unit=unit))
    for user, unit in ((None, None), ("", "web.service"), ("8", None), ("7", "db.service"), ("web", "web.service")):
        assert not caller.matches(IdentitySelector(user=user, unit=unit))


def test_a_process_id_counts_only_while_the_process_that_connected_runs(monkeypatch):
    def read_after_exit(_):
        child.communicate()
        return f"0::{WEB}\n".encode()

    script = "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect('\\0' + sys.argv[1]); sys.stdin.read()"
    with socket.create_server("", family=socket.AF_UNIX) as listener:
        command = [sys.executable, "-Sc", script, listener.getsockname()[1:]]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as child, listener.accept()[0] as connection:
            if not operating_system.can_open_peer_process():
                pytest.skip("needs Linux 6.5")
            monkeypatch.setattr(Path, "read_bytes", lambda path: f"0::/system.slice/{path.parts[2]}.service".encode())
            assert attest(connection).unit == f"{child.pid}.service"
            monkeypatch.setattr(Path, "read_bytes", read_after_exit)
            caller = attest(connection)
    assert (caller.uid, caller.unit) == (os.getuid(), "") and "has ended" in str(caller)


def test_an_older_kernel_gives_no_unit(monkeypatch):
    monkeypatch.setattr(operating_system, "_SO_PEERPIDFD", 7777)
    left, right = socket.socketpair()
    assert not operating_system.can_open_peer_process()
    with left, right:
        assert attest(left)[2:] == ("", "that needs Linux 6.5")
