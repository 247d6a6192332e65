"""`python -m benchmarks.support.proxyless [ROUNDS]`: grpc-go without proxies, with two Envoys, and outside the mesh.

The three ways take turns, with 1,000 empty calls each, one at a time. Needs Go.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psutil

from benchmarks.support.measure import Figure, print_table
from tests.support.process import dev_agent, free_ports
from tests.system.mesh.proxyless.programs import DENIED, HERE, Program, Programs

_DIRECT = "direct mutual TLS"


def _list_processes(programs: list[Program]) -> list[psutil.Process]:
    parents = [psutil.Process(program.process.pid) for program in programs]
    return [*parents, *(child for parent in parents for child in parent.children(recursive=True))]


def _start(mesh: Programs, command: tuple[str], folder: Path) -> dict[str, tuple[str | int, list[Program]]]:
    """Return each way's target, and its programs, the client first."""
    direct, upstream = free_ports(2)
    leaf = mesh.agent.until(lambda: mesh.agent.json("GET", "/v1/agent/connect/ca/leaf/direct"))
    (folder / "certificate.pem").write_text(leaf["CertPEM"])
    (folder / "key.pem").write_text(leaf["PrivateKeyPEM"])
    env = {**os.environ, "DIRECT_TLS": str(folder)}
    mesh.write("proxy-defaults", "global", Config={"protocol": "grpc"})
    for server, client in (("api", "web"), ("db", "shop")):
        sources = [{"Name": client, "Action": "allow"}, {"Name": "*", "Action": "deny"}]
        mesh.write("service-intentions", server, Sources=sources)
    outside = [mesh.start("caller", command, env), mesh.start("plain", (*command, "plain", f"127.0.0.1:{direct}"), env)]
    native = [mesh.native(name, command) for name in ("web", "api")]
    proxied = [
        mesh.proxied("shop", "envoy", {"db": upstream}, "", command),
        mesh.proxied("db", "envoy", {}, "", command),
    ]
    proxied += mesh.started["shop-proxy"], mesh.started["db-proxy"]
    outside[0].expect("plain", direct)
    native[0].expect("api", "api")
    proxied[0].expect("db", upstream)
    return {_DIRECT: (direct, outside), "no proxies": ("api", native), "two Envoys": (upstream, proxied)}


def measure(rounds: int = 30) -> Iterator[Figure]:
    """Yield the figures."""
    with tempfile.TemporaryDirectory() as name:
        folder, command = Path(name), (f"{name}/program",)
        subprocess.run(
            ["go", "build", "-o", *command], cwd=HERE / "go", env=os.environ | {"CGO_ENABLED": "0"}, check=True
        )
        with dev_agent(folder / "agent", ports={"grpc": free_ports(1)[0]}) as agent, Programs(agent) as mesh:
            ways = _start(mesh, command, folder)
            processes = {way: _list_processes(programs) for way, (_, programs) in ways.items()}
            before = {process: sum(process.cpu_times()[:2]) for group in processes.values() for process in group}
            medians: dict[str, list[int]] = {way: [] for way in ways}
            for _ in range(rounds):
                for way, (target, programs) in ways.items():
                    medians[way].append(int(programs[0].call(target, "/measure")))
            results = {
                way: {
                    ("median latency", "µs"): statistics.median(medians[way]) / 1000,
                    ("CPU a call", "µs"): sum(sum(item.cpu_times()[:2]) - before[item] for item in group)
                    * 1000
                    / rounds,
                    ("memory (PSS)", "MB"): sum(item.memory_full_info().pss for item in group) / 1e6,
                }
                for way, group in processes.items()
            }
            baseline = results.pop(_DIRECT)
            for way, figures in results.items():
                yield from (Figure(f"{way}: {key[0]}", x, key[1], baseline[key], _DIRECT) for key, x in figures.items())
            start = time.monotonic()
            mesh.write("service-intentions", "api", Sources=[{"Name": "*", "Action": "deny"}])
            mesh.started["web"].expect(DENIED, "api")
            yield Figure("no proxies: until a denial stops a channel", time.monotonic() - start, "s", goal="below 2")


if __name__ == "__main__":
    print_table(list(measure(*map(int, sys.argv[1:]))))
