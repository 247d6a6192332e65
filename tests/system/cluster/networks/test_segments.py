"""Two groups of clients that reach only the servers and their own group.

`LICTOR_SEGMENT_SECONDS=600` watches the nodes' health for that long.
"""

import base64
import json
import os
import signal
import subprocess
import time

import pytest

from tests.support.netns import SUBNET, Network
from tests.support.runner.retries import report_retry
from tests.support.servers import Cluster, ServerInNamespace
from tests.support.tools import ROOT
from tests.support.waiting import until
from tests.system.clients.fetch import run
from tests.system.clients.go_build import build

OLD_KEY, NEW_KEY = (base64.b64encode(letter * 32).decode() for letter in (b"a", b"b"))


def run_go_client(program, folder):
    return run([program, "-test.v", "-test.run=TestSegments"], folder, {"HAS_SEGMENTS": "1"}, 250).stdout


def start_client(folder, host, segment, address):
    client = ServerInNamespace(
        folder / host.name, host, [], server=False, segment=segment, retry_join=[address], encrypt=OLD_KEY
    )
    client.start()
    host.network.undo.callback(client.stop, signal.SIGKILL)
    return client


def read_health(server):
    return {row["Node"]: (row["Status"], row["ModifyIndex"]) for row in server.json("GET", "/v1/health/state/any")}


@pytest.mark.timeout(1500)
def test_segments_stay_apart_in_one_datacenter(tmp_path):
    program = build(ROOT / "tests/system/clients/go", ".", tmp_path / "client.test", tests=True)
    own_address = '{{ GetAllInterfaces | include "network" "%s.100/30" | attr "address" }}' % SUBNET  # noqa: UP031
    segments = [
        {"name": "alpha", "port": 8303},
        {"name": "beta", "port": 8304, "bind": own_address, "rpc_listener": True},
    ]
    with Network() as network:
        cluster = Cluster(network, tmp_path, 3, segments=segments, encrypt=OLD_KEY)
        network.undo.callback(cluster.stop)
        for number, host in enumerate(cluster.hosts, 101):
            subprocess.run(
                ["ip", "-n", host.namespace, "address", "add", f"{SUBNET}.{number}", "dev", "eth0"], check=True
            )
        cluster.start()
        first, entrances = cluster.servers[0], {"alpha": f"{SUBNET}.1:8303", "beta": f"{SUBNET}.102:8304"}
        hosts = {name: [network.host(f"{name}{number}") for number in range(5)] for name in entrances}
        for host in hosts["alpha"]:
            host.cut(hosts["beta"])
        alpha, beta = ([start_client(tmp_path, host, name, entrances[name]) for host in hosts[name]] for name in hosts)
        until(lambda: [status for status, _ in read_health(first).values()] == ["passing"] * 13, logs=cluster.logs)
        health, began = read_health(first), time.monotonic()
        for client in (*alpha, *beta):
            client.until(lambda: len(client.json("GET", "/v1/agent/members")) == 8)  # noqa: B023
        for server in cluster.servers:  # A change of keys waits only for the members that its server knows.
            server.until(lambda: len(server.json("GET", "/v1/agent/members?segment=_all")) == 13)  # noqa: B023
        assert "wrong segment 'beta'" in alpha[0].cli_there("join", entrances["beta"]).stderr

        for words in (f"-install={NEW_KEY}", f"-use={NEW_KEY}", f"-remove={OLD_KEY}"):
            until(lambda: not beta[0].cli_there("keyring", words).returncode)  # noqa: B023
        until(lambda: f"dc1 (LAN) [alpha]:\n  {NEW_KEY} [8/8]\n\n" in first.cli_there("keyring", "-list").stdout)
        beta[1].json("PUT", "/v1/event/fire/deploy")
        query = {"Service": "consul", "NodeMeta": {"consul-network-segment": "${agent.segment}"}}
        first.json("POST", "/v1/query", {"Name": "", "Template": {"Type": "name_prefix_match"}, "Service": query})
        rendered = beta[0].json("GET", "/v1/query/x/explain")["Query"]["Service"]
        assert rendered["NodeMeta"] == {"consul-network-segment": "beta"}
        until(lambda: len(first.json("GET", "/v1/coordinate/nodes")) == 10 + 3 * 3, 180, interval=1)
        with first.on.inside():
            if "nodes reported success" in (output := run_go_client(program, tmp_path)):
                report_retry(["a keyring query that gossip missed"], output)
                output = run_go_client(program, tmp_path)
        assert "--- PASS: TestSegments" in output, output
        for agent in (*cluster.servers, *alpha, *beta):
            assert len(until(lambda: agent.json("GET", "/v1/event/list"))) == 1  # noqa: B023
        while time.monotonic() - began < float(os.environ.get("LICTOR_SEGMENT_SECONDS", 0)):
            time.sleep(1)
        assert read_health(first) == health

        # A follower that fails in one segment keeps its vote and its health.
        leader = cluster.known_leader()
        follower = next(server for server in reversed(cluster.servers) if server is not leader)
        until(lambda: len(leader.voters()) == 3)
        rules = "add table ip t; add chain ip t o { type filter hook output priority 0; th sport 8303 drop; }"
        with follower.on.inside():
            subprocess.run([network.nft, rules], check=True)
        for client in alpha[:2]:
            client.stop(signal.SIGKILL)
        began = time.monotonic()
        until(lambda: [read_health(leader)[name][0] for name in ("alpha0", "alpha1")] == ["critical"] * 2, interval=0.5)
        print(f"killed clients were critical after {time.monotonic() - began:.0f} s")
        until(lambda: f"member-failed: {follower.on.name} {follower.host} segment=alpha" in leader.log.read_text())
        assert len(leader.voters()) == 3 and read_health(leader)[follower.on.name] == health[follower.on.name]

        # One failed client is removed from another segment; the other moves there, and leaves no trace in its first.
        beta[0].json("PUT", "/v1/agent/force-leave/alpha0?prune")
        alpha[1].on.heal()
        moved = start_client(tmp_path, alpha[1].on, "beta", entrances["beta"])
        until(lambda: leader.json("GET", "/v1/catalog/node/alpha1")["Node"]["Meta"]["consul-network-segment"] == "beta")
        until(lambda: read_health(leader)["alpha1"][0] == "passing")
        moved.stop()
        until(lambda: not {"alpha0", "alpha1"} & read_health(leader).keys())

        # A server that lacks the segments would leave their clients out of a change of keys.
        follower.stop()
        follower.config.write_text(json.dumps(json.loads(follower.config.read_text()) | {"segments": []}))
        follower.start()
        until(lambda: "their network segments differ" in follower.cli_there("check").stdout)
        assert "make them equal first" in follower.cli_there("keyring", f"-install={OLD_KEY}").stderr
