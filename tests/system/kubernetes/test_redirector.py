"""A real redirector, with network namespaces in place of a node and its Pods."""

import contextlib
import json
import socket
import subprocess
import sys

import pytest

from kubernetes_controller.nodes.redirect_request import SOCKET_NAME
from kubernetes_controller.pods.injection import USER
from tests.support.netns import Network
from tests.support.process import LICTOR
from tests.support.tools import need_root
from tests.support.waiting import until

REDIRECTOR = ["env", "NODE_NAME=n1", LICTOR, "kubernetes", "redirector"]
CLIENT = """
import os, socket, sys
os.setuid(int(sys.argv[1]))
with socket.socket(socket.AF_UNIX) as connection:
    connection.connect("\\0" + sys.argv[2])
    connection.sendall(sys.argv[3].encode() + b"\\n")
    sys.stdout.buffer.write(connection.recv(4096))
"""


@pytest.fixture
def hosts(tmp_path):
    """A node and two Pods; all three have names in `tmp_path`."""
    need_root()
    with Network() as network:
        for name in ("node", "pod", "other"):
            (tmp_path / name).symlink_to(f"/run/netns/{network.host(name).namespace}")
        yield list(network.hosts.values())


@contextlib.contextmanager
def redirector(node, networks):
    with node.inside():
        process = subprocess.Popen([*REDIRECTOR, f"-networks={networks}"])
    try:
        yield
    finally:
        process.kill()
        process.wait()


def run(host, *words):
    with host.inside():
        return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def send(host, request, user=USER):
    words = sys.executable, "-c", CLIENT, str(user), SOCKET_NAME[1:], json.dumps(request)
    return until(lambda: run(host, *words).stdout.strip(), 120, what="the redirector responds", interval=0.2)


def rules(host):
    return run(host, "nft", "list", "ruleset").stdout


def test_a_pod_gets_its_rules_once_and_no_other_network_changes(hosts, tmp_path):
    node, pod, other = hosts
    first = {"exclude-inbound-port": [81], "exclude-outbound-port": [82], "exclude-uid": [7]}
    first["exclude-outbound-cidr"] = ["10.1.2.3/16"]
    with other.inside(), socket.create_server(("", 80)) as server, redirector(node, tmp_path):
        assert "only the proxy's user" in send(pod, first, user=1000)
        assert "exclude-uid" in send(pod, {"exclude-uid": ["root"]})
        assert rules(pod) == ""
        with pod.inside(), socket.create_connection((other.address, 80), 30) as early, server.accept()[0] as peer:
            assert send(pod, first) == "redirected"
            peer.sendall(b"x")
            assert early.recv(1) == b"x", "an open connection continues"
        loaded = rules(pod)
        outgoing, incoming = loaded.split("chain incoming")
        assert all(text in outgoing for text in ("dport 82 ", "10.1.0.0/16", "{ 7, 5995 }", "redirect to :15001"))
        assert "dport 81 " in incoming and "redirect to :20000" in incoming
        assert SOCKET_NAME[1:] not in run(node, "cat", "/proc/net/unix").stdout
    with redirector(node, tmp_path):
        assert "already has other rules" in send(pod, {"exclude-uid": [1000]})
        assert send(pod, first) == "redirected", "an init container may run again"
    assert [rules(host) for host in hosts] == ["", loaded, ""]


def test_a_redirector_without_its_capabilities_says_so(hosts, tmp_path):
    done = run(hosts[0], "setpriv", "--bounding-set=-net_admin", *REDIRECTOR, f"-networks={tmp_path}")
    assert done.returncode == 1 and "NET_ADMIN" in done.stderr


def test_an_invalid_exclusion_is_named(hosts):
    done = run(hosts[1], LICTOR, "kubernetes", "await-redirect", "-exclude-inbound-port=http")
    assert done.returncode == 1 and "exclude-inbound-port" in done.stderr
