"""Two real Kubernetes clusters and a host: docs/kubernetes-clusters.md is executed verbatim.

The clusters have the same addresses for Pods and Services, and reach only each other's load balancers. The tests are
steps of one story, and run in their order.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.kubernetes.app import ask
from tests.support.kubernetes.control_plane import HOST, PORT, TOKEN, ControlPlane
from tests.support.netns import enter_named
from tests.support.process import LICTOR
from tests.support.terminal import Terminal, code_blocks, type_until_seen
from tests.support.tools import need_program
from tests.system.kubernetes.installation import VM, condition, entry, pod_of

pytestmark = [
    pytest.mark.xdist_group("kubernetes-clusters"),
    pytest.mark.timeout(900),
]

PAGE = "docs/kubernetes-clusters.md"
_EXPECTATION = re.compile(r"^(.*curl .*?) +# (.*)\n", re.MULTILINE)
"""A call, with its expected response in a comment."""


class Clusters(NamedTuple):
    """The clusters, and shells beside east's nodes and on the host."""

    east: ControlPlane
    west: ControlPlane
    desk: Terminal
    host: Terminal


def connect(east: ControlPlane, west: ControlPlane) -> None:
    """Let two clusters reach each other's load balancers, and the API server at the first of these addresses."""
    with west.island.inside(), open("/proc/thread-self/ns/net") as network, east.island.inside():
        there = f"/proc/{os.getpid()}/fd/{network.fileno()}"
        subprocess.run(["ip", "link", "add", "wan", "type", "veth", "peer", "name", "wan", "netns", there], check=True)
    for plane, other in ((east, west), (west, east)):
        rules = f"""table ip wan {{
            chain in {{ type nat hook prerouting priority -101
                ip daddr {plane.outside}.1 tcp dport {PORT} dnat to {HOST}
            }}
            chain out {{ type nat hook postrouting priority 99; oifname wan masquerade; }}
        }}"""
        with plane.island.inside():
            for words in (
                f"addr add {plane.outside}.1/24 dev wan",
                "link set wan up",
                f"route add {other.outside}.0/24 via {other.outside}.1 dev wan onlink",
            ):
                subprocess.run(["ip", *words.split()], check=True)
            subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


def write_kubeconfig(file: Path, east: ControlPlane, west: ControlPlane) -> None:
    planes = {"east": (east, HOST), "west": (west, f"{west.outside}.1")}
    clusters = {
        name: {
            "server": f"https://{address}:{PORT}",
            "certificate-authority": str(plane.folder / "ca.crt"),
            "tls-server-name": HOST,
        }
        for name, (plane, address) in planes.items()
    }
    settings = {
        "clusters": [{"name": name, "cluster": cluster} for name, cluster in clusters.items()],
        "contexts": [{"name": name, "context": {"cluster": name, "user": "test"}} for name in clusters],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
    }
    file.parent.mkdir()
    file.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **settings}))


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clusters]:
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    for program in ("curl", "kubectl"):
        need_program(program)
    images = {"lictor": [LICTOR]}
    east, west = (
        ControlPlane(tmp_path_factory.mktemp(name), images, f"10.200.{number}")
        for number, name in enumerate(("east", "west"))
    )
    folder = tmp_path_factory.mktemp("desk")
    # Their processes end with the threads that have started them.
    with ThreadPoolExecutor(2) as threads, contextlib.ExitStack() as stack:
        list(threads.map(stack.enter_context, (east, west)))
        connect(east, west)
        write_kubeconfig(folder / ".kube/config", east, west)
        with east.inside():
            desk = stack.enter_context(contextlib.closing(Terminal(folder, own_network=False)))
        with enter_named(stack.enter_context(east.host("billing", VM))):
            host = stack.enter_context(contextlib.closing(Terminal(folder, own_network=False)))
        desk.type(f"image=lictor host={VM}")
        yield Clusters(east, west, desk, host)


def type_block(clusters: Clusters, block: str) -> None:
    """Run a block. A call is repeated until it returns the response in its comment."""
    terminal = clusters.host if block.startswith("# On the host") else clusters.desk
    *parts, rest = _EXPECTATION.split(block)
    for before, call, answer in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
        terminal.type(before)
        type_until_seen(terminal, f"timeout 20 {call}", f"{answer}\n", seconds=300)
    terminal.type(rest)


def block_with(text: str) -> str:
    (block,) = (block for block in code_blocks(PAGE, "sh") if text in block)
    return block


def test_the_pages_commands_work(clusters: Clusters) -> None:
    for block in code_blocks(PAGE, "sh"):
        type_block(clusters, block)


def test_the_terminating_gateway_obeys_intentions(clusters: Clusters) -> None:
    """The page's last call could have bypassed the gateway, before the proxy was updated."""
    denied = {"destination": {"name": "legacy"}, "sources": [{"name": "shop", "action": "deny"}]}
    clusters.east.apply(entry("ServiceIntentions", "legacy", denied))
    call = f"kubectl --context east exec deploy/shop -- curl -s {VM}:8080"
    type_until_seen(clusters.desk, call, "command terminated with exit code")
    type_block(clusters, block_with("kind: TerminatingGateway"))


def test_a_router_applies_to_the_calls_of_a_peers_pod(clusters: Clusters) -> None:
    route = {"match": {"http": {"pathExact": "/moved"}}, "destination": {"prefixRewrite": "/index.html"}}
    clusters.east.apply(entry("ServiceRouter", "web", {"routes": [route]}))
    call = "kubectl --context west exec deploy/shop -- curl -s 127.0.0.1:5000/moved"
    type_until_seen(clusters.desk, call, "web in east\n", seconds=300)
    clusters.east.kubectl("delete", "servicerouter", "web")
    type_until_seen(clusters.desk, call, "File not found", seconds=300)


def token(plane: ControlPlane) -> str:
    return str(plane.get("secret", "peering-token")["data"]["data"])


def copy_token(clusters: Clusters, value: str) -> None:
    clusters.west.kubectl("patch", "secret", "peering-token", "-p", json.dumps({"data": {"data": value}}))


def dialer(clusters: Clusters) -> Any:
    return clusters.west.get("peeringdialer", "east")["status"]


def renew(clusters: Clusters, version: int) -> str:
    """Let the acceptor make a new token, and return it."""
    east = clusters.east
    east.kubectl("annotate", "--overwrite", "peeringacceptor/west", f"consul.hashicorp.com/peering-version={version}")
    east.until(lambda: east.get("peeringacceptor", "west")["status"]["latestPeeringVersion"] == version, "a new token")
    return token(east)


def west_calls_east(clusters: Clusters) -> bool:
    with clusters.west.inside(pod_of(clusters.west, "shop")):
        return ask(5000) == "web in east\n"


def test_a_token_is_renewed_and_a_stale_one_ends_nothing(clusters: Clusters) -> None:
    west, first, used = clusters.west, token(clusters.east), dialer(clusters)["tokenDigest"]
    stale, newest = renew(clusters, 1), renew(clusters, 2)
    assert len({first, stale, newest}) == 3
    copy_token(clusters, stale)
    refused = west.until(lambda: condition(west, "peeringdialer", "east")["message"], "the stale token is refused")
    assert "invalid peering establishment secret" in refused
    assert dialer(clusters)["state"] == "ACTIVE" and west_calls_east(clusters)
    copy_token(clusters, newest)
    west.until(lambda: dialer(clusters)["tokenDigest"] != used and dialer(clusters)["state"] == "ACTIVE", "it is used")
    assert condition(west, "peeringdialer", "east")["status"] == "True" and west_calls_east(clusters)


def test_a_peering_is_deleted_with_its_document_and_can_be_recreated(clusters: Clusters) -> None:
    east, west = clusters.east, clusters.west
    east.kubectl("delete", "peeringacceptor", "west")
    east.until(lambda: "peering-token" not in east.kubectl("get", "secrets"), "its Secret is gone")
    west.until(lambda: "the peer has ended" in condition(west, "peeringdialer", "east")["message"], "west knows")
    type_block(clusters, block_with("kind: PeeringAcceptor"))
    type_block(clusters, block_with("kind: PeeringDialer"))
    west.until(lambda: west_calls_east(clusters), "west calls east again")
