"""One host floods small servers. Nobody else fails or loses a lock, and the operator learns who it is."""

import contextlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks import overload
from benchmarks.support.clusters import LictorCluster, request
from benchmarks.support.flooded_cluster import BUSY, QUIET, SERVERS, TOKEN, flood, prepared, slowed_down, witnessing
from benchmarks.support.floods import KINDS, SUCCESS
from tests.support.process import LICTOR
from tests.support.services.patroni import SCOPE, members, postgres_binaries, wait_for_members
from tests.support.services.vault_on_lictor import VaultOnLictor
from tests.support.tools import need_program
from tests.support.waiting import until

RATES = dict(zip(KINDS, (200, 2500, 2500, 600, 4000, 400), strict=True))
"""Requests a second: about ten times what the slowed servers handle on a small machine."""


@pytest.mark.timeout(900)
def test_patroni_and_vault_keep_their_leaders_through_every_flood(tmp_path):
    need_program("patroni")
    postgres_binaries()
    with prepared(LictorCluster(3, 2, (LICTOR,))) as cluster, contextlib.ExitStack() as stack:
        primary, _ = patronis = stack.enter_context(members([cluster.http[QUIET], cluster.http[BUSY]], ttl=30))
        vault = VaultOnLictor(tmp_path, cluster.http[QUIET])
        stack.callback(vault.kill)
        vault.start()
        primary.start()
        until(lambda: vault.call("GET", "sys/seal-status"))
        key = vault.call("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})["keys"][0]
        vault.call("PUT", "sys/unseal", {"key": key})
        until(lambda: cluster.json(QUIET, "/v1/health/service/vault?passing&tag=active"))
        wait_for_members("a primary", lambda: primary.status("/primary") == 200, patronis)
        patronis[1].start()
        wait_for_members(
            "a replica", lambda: len(cluster.json(0, f"/v1/health/service/{SCOPE}?passing")) == 2, patronis
        )

        def read_locks():
            rows = [cluster.json(0, f"/v1/kv/{key}")[0] for key in ("vault/core/lock", f"service/{SCOPE}/leader")]
            return [(row["Session"], row["LockIndex"]) for row in rows]

        locks = read_locks()
        with slowed_down(cluster, overload.CPU_SHARE), witnessing(cluster, ("witness", "vault")) as harm:
            for kind, rate in RATES.items():
                assert flood(cluster, kind, rate, 10)[SUCCESS], kind
        assert not harm.failures
        assert (harm.lost_sessions, harm.elections, harm.health_changes) == (0, 0, 0)
        assert read_locks() == locks
        assert primary.status("/primary") == 200 and "demot" not in primary.log.read_text()
        assert vault.call("GET", "sys/leader")["is_self"] and "leadership lost" not in vault.log.read_text()


def test_the_log_top_check_and_the_metrics_name_the_source():
    with prepared(LictorCluster(3, 2, (LICTOR,))) as cluster, ThreadPoolExecutor(1) as pool:

        def run(member, *words):
            command = [LICTOR, *words, f"-http-addr=127.0.0.1:{cluster.http[member]}"]
            return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout

        def read_gauges(member):
            rows = json.loads(request(cluster.http[member], "GET", "/v1/agent/metrics")[1])["Gauges"]
            return [row["Labels"] for row in rows if row["Name"].endswith("overload.seconds")]

        assert "overloaded" not in run(QUIET, "top")
        accessor, leader = cluster.json(0, "/v1/acl/token/self")["AccessorID"], cluster.leader()
        with slowed_down(cluster, overload.CPU_SHARE):
            flooding = pool.submit(flood, cluster, "uncached lists", 600, 25)
            source = f"by 127.0.0.{10 + BUSY} (Health.ServiceNodes, token {accessor})"
            until(lambda: source in run(QUIET, "top"), 20)
            until(lambda: source in run(QUIET, "check"), 20)
            assert f"s{BUSY} has been overloaded" in run(BUSY, "top")
            until(lambda: {"resource": "cpu", "source": f"127.0.0.{10 + BUSY}"} in read_gauges(leader), 20)
            assert (
                b"\nconsul_overload_seconds{" in request(cluster.http[leader], "GET", "/v1/agent/metrics/prometheus")[1]
            )
            flooding.result()
        until(lambda: "overloaded" not in run(BUSY, "top"))
        logs = [(cluster.folder / f"{member}.log").read_text() for member in (*SERVERS, BUSY)]
        assert logs[leader].count(f"resource=cpu source=127.0.0.{10 + BUSY} method=Health.ServiceNodes") == 1
        assert not any(TOKEN in text for text in logs)
