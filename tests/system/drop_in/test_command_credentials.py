"""Commands whose token or certificate can be read only once."""

import subprocess

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.process import free_ports
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings


@pytest.fixture(scope="module")
def authority(shared_lab):
    return Authority(shared_lab.folder / "authority")


@pytest.fixture(scope="module")
def server(shared_lab, authority):
    files = authority.files("server", CertificateSpec("server", node="node1"))
    tls = {"defaults": files, "https": {"verify_incoming": True}}
    return shared_lab.start_server(tls=tls, acl=acl_settings(), ports={"https": free_ports(1)[0]})


def test_a_token_from_a_pipe_serves_all_requests(server, tmp_path):
    words = ("snapshot", "save", "-token-file=/dev/stdin", "-append-filename=dc", str(tmp_path / "backup"))
    command, environment = server.command(*words, CONSUL_HTTP_TOKEN="")
    subprocess.run(command, env=environment, input=MANAGEMENT_TOKEN, text=True, timeout=60, check=True)
    assert [path.name for path in tmp_path.iterdir()] == ["backup-dc1"]


def test_a_lock_outlives_the_file_of_its_key(server, authority):
    files = authority.files("caller", CertificateSpec("server", "dc2"))
    environment = {
        "CONSUL_HTTP_ADDR": f"https://{server.address('https')}",
        "CONSUL_CACERT": files["ca_file"],
        "CONSUL_CLIENT_CERT": files["cert_file"],
        "CONSUL_CLIENT_KEY": files["key_file"],
    }
    result = server.cli("lock", "-shell=false", "job", "rm", files["key_file"], **environment)
    assert (result.returncode, result.stderr) == (0, "")
