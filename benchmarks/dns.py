"""The CPU time of a DNS response on a server and on a client agent, compared with dnsmasq, CoreDNS and Consul.

Queries arrive over UDP from 16 sockets. dnsmasq and CoreDNS serve the same names from a file. `echo` is a socket on
lictor's event loop that sends back what it receives; it shows the cost of the kernel and the loop alone.
"""

import contextlib
import itertools
import os
import select
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dnslib import EDNS0, DNSRecord, EDNSOption

from benchmarks.http import FOUR_FIFTHS, register
from benchmarks.support.clusters import ConsulCluster, LictorCluster, eventually, running, version_of
from benchmarks.support.measure import Figure, alternate, precise_cpu_seconds
from tests.support.process import free_ports

SOCKETS = 16
SERVICES = {"api": 10, "web": 100}
"""The number of instances of each service."""
ROUND_SECONDS = 0.3
"""The CPU time to which a round is shortened: some counterparts take milliseconds for a response."""
_NUMBER = b"########"
"""A placeholder in a query, replaced with a unique number."""
_NEW = _NUMBER.decode()
_numbers = itertools.count()


def question(name: str, kind: str = "A", size: int = 0, is_unique: bool = False) -> bytes:
    """Return a query, with EDNS if `size` is set. A unique query has its own cookie, as `dig`'s queries do."""
    record = DNSRecord.question(name, kind)
    if size or is_unique:
        record.add_ar(EDNS0(udp_len=size or 512, opts=[EDNSOption(10, _NUMBER)] * is_unique))
    return bytes(record.pack())


class Row(NamedTuple):
    """One kind of query, whether it has answers, and from how many sockets it is sent."""

    name: str
    packet: bytes
    goal: str = ""
    has_answers: bool = True
    sockets: int = SOCKETS


ROWS = (
    Row("A of 10 instances", question("api.service.consul"), "10"),
    Row("SRV of 10 instances", question("api.service.consul", "SRV"), "10"),
    Row("A of a node", question("n1.node.consul"), "10"),
    Row("A of 100 instances, 1,232 bytes", question("web.service.consul", size=1232), "10"),
    Row("AAAA of a service without one", question("api.service.consul", "AAAA"), "10", has_answers=False),
    Row("A of 10 instances, made anew", question("api.service.consul", is_unique=True), "100"),
    Row("SRV of 10 instances, made anew", question("api.service.consul", "SRV", is_unique=True), "100"),
    Row("A of 100 instances, 1,232 bytes, made anew", question("web.service.consul", size=1232, is_unique=True)),
    Row("a new name that does not exist", question(f"{_NEW}.service.consul"), FOUR_FIFTHS, False),
    Row("the same, one query at a time", question(f"{_NEW}.service.consul"), FOUR_FIFTHS, False, 1),
    Row("a new node that does not exist", question(f"{_NEW}.node.consul", size=1232), FOUR_FIFTHS, False),
    Row("a new tag that does not exist", question(f"{_NEW}.api.service.consul", "AAAA"), FOUR_FIFTHS, False),
    Row("a new name outside the catalog", question(f"{_NEW}.example.com.consul"), FOUR_FIFTHS, False),
)


class NameServer(NamedTuple):
    """A process that answers at a port of 127.0.0.1."""

    label: str
    pid: int
    port: int


def drive(port: int, packet: bytes, total: int, timeout: float = 30.0, socket_count: int = SOCKETS) -> bytes:
    """Send `total` queries, one at a time per socket; return the last response. Raises OSError if there is none."""
    head, is_unique, tail = packet.partition(_NUMBER)
    make: Callable[[], bytes] = (lambda: b"%s%08d%s" % (head, next(_numbers), tail)) if is_unique else lambda: packet
    with contextlib.ExitStack() as stack:
        poll, sockets = stack.enter_context(select.epoll()), {}
        for _ in range(min(socket_count, total)):
            client = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            client.connect(("127.0.0.1", port))
            sockets[client.fileno()] = client
            poll.register(client, select.EPOLLIN)
            client.send(make())
        answered, response = 0, b""
        while answered < total:
            ready = poll.poll(timeout)
            if not ready:
                raise TimeoutError("a question was not answered")
            for number, _ in ready:
                response = sockets[number].recv(65535)
                answered += 1
                if answered + len(sockets) <= total:
                    sockets[number].send(make())
    return response


def count_answers(port: int, packet: bytes) -> int:
    """Return the number of answers to a query. Raises OSError on timeout."""
    count: int = struct.unpack_from("!H", drive(port, packet, 1, 1.0), 6)[0]
    return count


async def cost(server: NameServer, packet: bytes, total: int, sockets: int = SOCKETS) -> float:
    """Return the CPU microseconds of each response."""
    before = precise_cpu_seconds(server.pid)
    drive(server.port, packet, total, socket_count=sockets)
    return (precise_cpu_seconds(server.pid) - before) / total * 1e6


@contextlib.contextmanager
def _serve(label: str, port: int, *words: str) -> Iterator[NameServer]:
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        eventually(lambda: drive(port, ROWS[0].packet, 1, 0.2), label)
        yield NameServer(label, process.pid, port)
    finally:
        process.kill()
        process.wait()


def _instances() -> list[tuple[str, str, str]]:
    """Return the names of the service and the node, and the address, of each instance."""
    return [
        (f"{service}.service.consul", f"n{number}.node.consul", f"10.0.0.{number}")
        for service, count in SERVICES.items()
        for number in range(count)
    ]


def _dnsmasq(program: str, folder: Path) -> contextlib.AbstractContextManager[NameServer]:
    (port,) = free_ports(1)
    lines = [f"port={port}", "listen-address=127.0.0.1", "bind-interfaces", "no-resolv", "no-hosts", "local=/consul/"]
    for service, node, address in _instances():
        lines += [f"host-record={service},{node},{address}", f"srv-host={service},{node},80,1,1"]
    (folder / "dnsmasq.conf").write_text("\n".join((*lines, "pid-file=", "")))
    return _serve("dnsmasq", port, program, "--keep-in-foreground", f"--conf-file={folder}/dnsmasq.conf")


def _coredns(program: str, folder: Path) -> contextlib.AbstractContextManager[NameServer]:
    (port,) = free_ports(1)
    lines = ["consul. 0 SOA ns.consul. hostmaster.consul. 1 3600 600 86400 0"]
    for service, node, address in _instances():
        lines += [f"{service}. 0 A {address}", f"{node}. 0 A {address}", f"{service}. 0 SRV 1 1 80 {node}."]
    (folder / "zone").write_text("\n".join((*dict.fromkeys(lines), "")))
    (folder / "Corefile").write_text(f"consul:{port} {{\n bind 127.0.0.1\n loadbalance\n file {folder}/zone\n}}\n")
    return _serve(f"CoreDNS {version_of(program, '-version')}", port, program, "-conf", f"{folder}/Corefile")


def _agents(cluster: LictorCluster) -> list[NameServer]:
    """Fill the catalog of a server with a client agent, and return both."""
    for service, count in SERVICES.items():
        for number in range(count):
            register(cluster.http[0], service, number, f"n{number}")
    for port in cluster.dns:
        eventually(partial(count_answers, port, ROWS[3].packet), f"the DNS of {cluster.label}")
    return [NameServer(cluster.label, cluster.pid(member), port) for member, port in enumerate(cluster.dns)]


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more and longer rounds."""
    return await table(9, 5_000) if full else await table(5, 1_500)


async def table(turns: int, total: int, rows: Sequence[Row] = ROWS) -> list[Figure]:
    """Return the medians over `turns` rounds of up to `total` queries: one line per row and counterpart."""
    with contextlib.ExitStack() as stack:
        folder, (port,) = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lictor-bench-"))), free_ports(1)
        server, client = _agents(stack.enter_context(running(LictorCluster(1, 1))))
        command = sys.executable, "-m", "benchmarks.support.counterparts", "echo", str(port)
        echo = stack.enter_context(_serve("echo", port, *command))
        pairs = [(server, echo)]
        for name, start in (("dnsmasq", _dnsmasq), ("coredns", _coredns)):
            if program := os.environ.get(name.upper()) or shutil.which(name):
                pairs.append((server, stack.enter_context(start(program, folder))))
        if ConsulCluster.installed():
            pairs += zip((server, client), _agents(stack.enter_context(running(ConsulCluster(1, 1)))), strict=True)
        else:
            pairs.append((client, echo))
        everybody, figures = list(dict.fromkeys(itertools.chain(*pairs))), []
        for row in rows:
            measures = []
            for each in everybody:
                if each is not echo and bool(count_answers(each.port, row.packet)) != row.has_answers:
                    raise RuntimeError(f"{each.label} gives a wrong response: {row.name}")
                affordable = int(ROUND_SECONDS * 1e6 / max(1, await cost(each, row.packet, 4 * SOCKETS)))
                count = min(total, max(4 * SOCKETS, affordable))
                await cost(each, row.packet, count // 4)
                measures.append(partial(cost, each, row.packet, count, row.sockets))
            results = await alternate(measures, turns)
            costs = dict(zip(everybody, map(statistics.median, results), strict=True))
            for ours, theirs in pairs:
                name = f"{'server' if ours is server else 'client'}: {row.name}"
                figures.append(Figure(name, costs[ours], "us", costs[theirs], theirs.label, row.goal))
    return figures
