"""The forms of addresses and TLS files that commands accept."""

import os
import subprocess
import threading

import pytest

from tests.support.process import free_ports


@pytest.fixture(scope="module")
def server(shared_lab):
    folder = shared_lab.folder
    for words in (["ca", "create"], ["cert", "create", "-server"]):
        subprocess.run([shared_lab.program, "tls", *words], cwd=folder, check=True, capture_output=True)
    files = {"cert_file": f"{folder}/dc1-server-consul-0.pem", "key_file": f"{folder}/dc1-server-consul-0-key.pem"}
    return shared_lab.start_server(tls={"https": files}, ports={"https": free_ports(1)[0]})


def test_an_ipv4_address_may_be_written_like_one_of_ipv6(server):
    ports = server.ports
    result = server.cli("join", f"-http-addr=[127.0.0.1]:{ports['http']}", f"[::ffff:127.0.0.1]:{ports['serf_lan']}")
    assert result.returncode == 0, result.stderr


def test_a_ca_from_a_named_pipe_serves_several_requests(shared_lab, server, tmp_path):
    pipe, authority = tmp_path / "pipe", (shared_lab.folder / "consul-agent-ca.pem").read_bytes()
    os.mkfifo(pipe)
    threading.Thread(target=pipe.write_bytes, args=(authority,), daemon=True).start()
    address = f"https://{server.address('https')}"
    result = server.cli("maint", f"-http-addr={address}", f"-ca-file={pipe}", "-tls-server-name=[127.0.0.1]")
    assert result.returncode == 0, result.stderr
