"""Clusters of real lictor, Consul and etcd processes on loopback, behind one interface.

Every process started here is also stopped here, by its PID. A cluster's data is in a temporary directory that is
removed with it.
"""

import base64
import contextlib
import functools
import http.client
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from eventloop.launcher import COMMAND_LINE, compose_command
from tests.support.process import free_ports

START_SECONDS = 60.0
MAX_CONNECTIONS = min(1_000_000, resource.getrlimit(resource.RLIMIT_NOFILE)[1] - 100)
"""For `http_max_conns_per_client`. Consul does not start if that comes too near to its limit on open files."""
C = TypeVar("C", bound="Cluster")


def request(
    port: int, method: str, path: str, body: bytes | None = None, seconds: float = 30.0, **headers: str
) -> tuple[int, bytes]:
    """Send one HTTP request to 127.0.0.1; returns status and body. Raises OSError or http.client.HTTPException."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=seconds)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def eventually(condition: Callable[[], Any], what: str, seconds: float = START_SECONDS) -> Any:
    """Wait until `condition` returns a true value, and return it. Raises RuntimeError on timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException, ValueError, KeyError):
            if found := condition():
                return found
        time.sleep(0.05)
    raise RuntimeError(f"waited {seconds:.0f} s for {what}")


@functools.cache
def version_of(*command: str) -> str:
    """Return the first version number that a command prints."""
    match = re.search(r"\d+\.\d+\.\d+", subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    return match[0] if match else "?"


class Cluster:
    """A cluster of processes; `http[i]` is the client port of member i."""

    name = ""

    def __init__(self, members: int) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix=f"lictor-bench-{self.name}-"))
        self.processes: list[subprocess.Popen[bytes] | None] = [None] * members
        self.http: list[int] = free_ports(members)

    @property
    def label(self) -> str:
        """The cluster's name in a results table."""
        return self.name

    def command(self, member: int) -> list[str]:
        """Return the command line that starts a member."""
        raise NotImplementedError

    def put(self, key: str, value: bytes) -> bytes:
        """Return the raw request that writes a key."""
        raise NotImplementedError

    def leader(self) -> int:
        """Return the leader. Raises RuntimeError if none is elected in time."""
        raise NotImplementedError

    def flushes(self, member: int) -> float:
        """Return how many times a member has flushed its log to disk since it started."""
        raise NotImplementedError

    def start(self, member: int) -> None:
        """Start a member's process."""
        with (self.folder / f"{member}.log").open("ab") as output:
            self.processes[member] = subprocess.Popen(
                self.command(member), stdout=output, stderr=subprocess.STDOUT, start_new_session=True
            )

    def kill(self, member: int) -> None:
        """Kill a member immediately (SIGKILL)."""
        process, self.processes[member] = self.processes[member], None
        if process is not None:
            process.kill()
            process.wait()

    def stop(self, member: int) -> None:
        """Stop a member gracefully (SIGTERM)."""
        process, self.processes[member] = self.processes[member], None
        if process is not None:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    @property
    def pids(self) -> list[int]:
        """The IDs of the running processes."""
        return [process.pid for process in self.processes if process is not None]

    def pid(self, member: int) -> int:
        """Return the PID of a member, which must be running."""
        process = self.processes[member]
        assert process is not None
        return process.pid

    def close(self) -> None:
        """Stop every process of this cluster and remove its data."""
        for member in range(len(self.processes)):
            self.kill(member)
        shutil.rmtree(self.folder, ignore_errors=True)

    def log_tail(self) -> str:
        """The end of the members' logs, for error messages."""
        return "\n".join(path.read_text(errors="replace")[-1500:] for path in sorted(self.folder.glob("*.log")))


class LictorCluster(Cluster):
    """lictor servers, followed by client agents; `settings` go into every member's configuration.

    Envoys are served on the `grpc` ports. `program` selects a lictor other than this tree's.
    """

    name = "lictor"
    closed_ports: tuple[str, ...] = ("grpc_tls", "https", "serf_wan")

    def __init__(self, servers: int = 3, clients: int = 0, program: Sequence[str] = (), **settings: Any) -> None:
        members = servers + clients
        super().__init__(members)
        self.program = tuple(program) or self.program
        self.serf, self.server, self.dns, self.grpc = (free_ports(members) for _ in range(4))
        bootstrap = {"bootstrap": True} if servers == 1 else {"bootstrap_expect": servers}
        for member in range(members):
            config = {
                "node_name": f"s{member}",
                "bind_addr": "127.0.0.1",
                "data_dir": str(self.folder / f"data{member}"),
                "log_level": "warn",
                "retry_join": [f"127.0.0.1:{port}" for port in self.serf],
                "retry_interval": "200ms",
                "ports": {
                    "http": self.http[member],
                    "serf_lan": self.serf[member],
                    "server": self.server[member],
                    "dns": self.dns[member],
                    "grpc": self.grpc[member],
                    **dict.fromkeys(self.closed_ports, -1),
                },
                **({"server": True, **bootstrap} if member < servers else {}),
                **settings,
            }
            (self.folder / f"{member}.json").write_text(json.dumps(config))

    program: tuple[str, ...] = tuple(compose_command(COMMAND_LINE))
    """The command prefix that runs lictor."""

    def command(self, member: int) -> list[str]:
        """Return the command line of the agent, with its configuration file."""
        return [*self.program, "agent", f"-config-file={self.folder / f'{member}.json'}"]

    def configure(self, member: int, **settings: Any) -> None:
        """Replace keys in the configuration of one member, before it starts."""
        path = self.folder / f"{member}.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | settings))

    def data(self, member: int) -> Path:
        """A member's data directory."""
        return self.folder / f"data{member}"

    def put(self, key: str, value: bytes) -> bytes:
        """`PUT /v1/kv/…`."""
        return b"PUT /v1/kv/%s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (key.encode(), len(value), value)

    def json(self, member: int, path: str) -> Any:
        """Return a member's response to a GET. Raises OSError if the request is rejected."""
        status, body = request(self.http[member], "GET", path)
        if status != 200:
            raise OSError(f"{path}: {status} {body[:200]!r}")
        return json.loads(body)

    def leader(self) -> int:
        """Return the member whose RPC address all running members report as the leader's."""
        living = [member for member, process in enumerate(self.processes) if process is not None]

        def agreed() -> int | None:
            named = {str(self.json(member, "/v1/status/leader")) for member in living}
            ports = [self.server.index(int(address.rpartition(":")[2])) for address in named if address]
            return ports[0] + 1 if len(named) == 1 and ports and ports[0] in living else None

        try:
            found: int = eventually(agreed, f"a leader of {self.name}")
        except RuntimeError as error:
            raise RuntimeError(f"{error}\n{self._views()}\n{self.log_tail()}") from None
        return found - 1

    def _views(self) -> str:
        """Return each member's view of the leader, for error messages."""
        views = []
        for member, process in enumerate(self.processes):
            try:
                view = repr(self.json(member, "/v1/status/leader")) if process is not None else "is not running"
            except (OSError, http.client.HTTPException, ValueError) as error:
                view = f"does not answer: {error}"
            views.append(f"s{member} (port {self.server[member]}): {view}")
        return "\n".join(views)

    def flushes(self, member: int) -> float:
        """The counter in the `raft` section of `lictor info`."""
        return float(self.json(member, "/v1/agent/self")["Stats"]["raft"]["log_flushes"])


class ConsulCluster(LictorCluster):
    """A Consul cluster, using the binary named by CONSUL or found on the PATH."""

    name = "consul"
    program = (os.environ.get("CONSUL") or shutil.which("consul") or "",)

    @classmethod
    def installed(cls) -> bool:
        """Whether Consul is installed."""
        return bool(cls.program[0])

    def __init__(self, servers: int = 3, clients: int = 0, **settings: Any) -> None:
        self.version = version_of(*self.program, "version")
        if tuple(map(int, self.version.split("."))) < (1, 14):
            self.closed_ports = ("https", "serf_wan")
        super().__init__(servers, clients, disable_update_check=True, **settings)

    @property
    def label(self) -> str:
        """Its name and version."""
        return f"Consul {self.version}"


class EtcdCluster(Cluster):
    """An etcd cluster with default settings, using the binary named by ETCD or found on the PATH."""

    name = "etcd"
    program = os.environ.get("ETCD") or shutil.which("etcd") or ""

    def __init__(self, members: int = 3, flags: tuple[str, ...] = ()) -> None:
        super().__init__(members)
        self.peers = free_ports(members)
        self._flags = flags

    @classmethod
    def installed(cls) -> bool:
        """Whether etcd is installed."""
        return bool(cls.program)

    @property
    def label(self) -> str:
        """Its name and version."""
        return f"etcd {version_of(self.program, '--version')}"

    def command(self, member: int) -> list[str]:
        """Return the command line for a member of a static cluster."""
        client, peer = (f"http://127.0.0.1:{port}" for port in (self.http[member], self.peers[member]))
        cluster = ",".join(f"s{number}=http://127.0.0.1:{port}" for number, port in enumerate(self.peers))
        return [
            *(self.program, "--name", f"s{member}", "--data-dir", str(self.folder / f"data{member}")),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--initial-cluster", cluster, "--initial-cluster-state", "new", "--logger", "zap"),
            *("--log-level", "error", *self._flags),
        ]

    def put(self, key: str, value: bytes) -> bytes:
        """`POST /v3/kv/put`, at its JSON gateway."""
        pair = {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}
        body = json.dumps(pair).encode()
        return b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

    def leader(self) -> int:
        """Return the member that reports itself as the leader."""

        def found() -> int | None:
            for member, process in enumerate(self.processes):
                if process is None:
                    continue
                status = json.loads(request(self.http[member], "POST", "/v3/maintenance/status", b"{}")[1])
                if status.get("leader") == status["header"]["member_id"]:
                    return member + 1
            return None

        leader: int = eventually(found, f"a leader of etcd; the members said:\n{self.log_tail()}")
        return leader - 1

    def flushes(self, member: int) -> float:
        """etcd's own counter."""
        _, body = request(self.http[member], "GET", "/metrics")
        name = b"etcd_disk_wal_fsync_duration_seconds_count "
        return next(float(line[len(name) :]) for line in body.splitlines() if line.startswith(name))


@contextlib.contextmanager
def running(cluster: C) -> Iterator[C]:
    """Run a cluster for the duration of the block."""
    try:
        for member in range(len(cluster.processes)):
            cluster.start(member)
        cluster.leader()
        yield cluster
    finally:
        cluster.close()


def value_of(number: int) -> bytes:
    """Return a 100-byte value that is unique to this write."""
    return b"%0100d" % number
