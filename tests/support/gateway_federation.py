"""Datacenters whose servers reach only each other, and whose mesh gateways reach those of other datacenters."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.consul.binary import ConsulServer
from tests.support.netns import Host, Network
from tests.support.process import Agent
from tests.support.servers import ServerInNamespace
from tests.support.tools import lacking

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
ROOT = "10000000-0000-4000-8000-000000000001"
QUICK = {"gossip_interval": "100ms", "probe_interval": "1s", "probe_timeout": "500ms"}
PORT = 8443


class Datacenter:
    """Some servers and gateways; the first one that is made is the primary datacenter."""

    def __init__(self, federation: Federation, name: str, servers: int, gateways: int, consul: bool) -> None:
        network, self.federation, self.name = federation.network, federation, name
        number = name.removeprefix("dc")
        self.hosts = [network.host(f"s{number}{letter}") for letter in "abc"[:servers]]
        self.gateways = [network.host(f"g{number}{letter}") for letter in "abc"[:gateways]]
        kind = ConsulServer if consul else ServerInNamespace
        self.servers = [kind(federation.folder / host.name, host, [], **self._settings(host)) for host in self.hosts]
        self._envoys: dict[str, subprocess.Popen[bytes]] = {}

    def _settings(self, host: Host) -> dict[str, Any]:
        federation = self.federation
        own = f"{host.name}.server.{self.name}.consul"
        files = federation.authority.files(host.name, CertificateSpec("server", self.name, dns_names=(own,)))
        verify = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}
        found: dict[str, Any] = {
            "datacenter": self.name,
            "primary_datacenter": "dc1",
            "bootstrap_expect": len(self.hosts),
            "retry_join": [other.address for other in self.hosts],
            "encrypt": KEY,
            "gossip_wan": QUICK,
            "retry_interval_wan": "1s",
            "addresses": {"http": "0.0.0.0", "grpc": "0.0.0.0"},
            "ports": {"http": 8500, "dns": -1, "server": 8300, "serf_lan": 8301, "serf_wan": 8302, "grpc": 8502},
            "tls": {"internal_rpc": {**files, **verify}},
            "connect": {"enabled": True, "enable_mesh_gateway_wan_federation": True},
            "acl": {"enabled": True, "default_policy": "deny", "enable_token_replication": True},
        }
        tokens = found["acl"]["tokens"] = {"agent": ROOT, "default": ROOT, "replication": ROOT}
        if self.name == "dc1":
            tokens["initial_management"] = ROOT
        else:
            found["primary_gateways"] = [f"{one.address}:{PORT}" for one in federation.primary.gateways]
            found["primary_gateways_interval"] = "2s"
        return found

    @property
    def server(self) -> ServerInNamespace:
        """The first server."""
        return self.servers[0]

    def open_gateway(self, host: Host) -> None:
        """Start a gateway, which is registered with the first server."""
        words = (
            *("connect", "envoy", "-gateway=mesh", "-register", "-expose-servers", f"-proxy-id={host.name}"),
            *(f"-address={host.address}:{PORT}", f"-wan-address={host.address}:{PORT}", "--"),
            *("--log-level", "warn", "--concurrency", "1", "--disable-hot-restart"),
        )
        self._envoys[host.name] = self.run(host, host.name, *words)

    def run(self, host: Host, log: str, *words: str) -> subprocess.Popen[bytes]:
        """Start a command of lictor's on a host, against the first server; it ends with the federation."""
        server = self.server.host
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        env = {"CONSUL_HTTP_ADDR": f"{server}:8500", "CONSUL_GRPC_ADDR": f"{server}:8502", "CONSUL_HTTP_TOKEN": ROOT}
        with host.inside(), (self.federation.folder / f"{log}.log").open("ab") as output:
            process = subprocess.Popen(
                [*Agent.program, *words],
                env={**os.environ, **env, "PATH": path},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.federation.callback(_end, process)
        return process

    def close_gateway(self, host: Host) -> None:
        """Kill a gateway."""
        process = self._envoys.pop(host.name)
        process.kill()
        process.wait()


class Federation(ExitStack):
    """All datacenters; a context manager. `consul` says which of them have Consul servers."""

    def __init__(self, network: Network, folder: Path, authority: Authority) -> None:
        super().__init__()
        if not Path(sys.executable).with_name("envoy").exists():
            lacking("needs lictor[envoy]")
        self.network, self.folder, self.authority = network, folder, authority
        self.datacenters: list[Datacenter] = []

    @property
    def primary(self) -> Datacenter:
        """The datacenter with the authority."""
        return self.datacenters[0]

    def add(self, servers: int = 1, gateways: int = 1, consul: bool = False) -> Datacenter:
        """One more datacenter, not started yet."""
        made = Datacenter(self, f"dc{len(self.datacenters) + 1}", servers, gateways, consul)
        self.datacenters.append(made)
        return made

    def separate(self) -> None:
        """Cut the servers off from those of other datacenters."""
        for one in self.datacenters:
            for host in one.hosts:
                host.cut(far for other in self.datacenters if other is not one for far in other.hosts)

    def start(self) -> None:
        """Start everything, and wait until all servers see each other."""
        for one in self.datacenters:
            for server in one.servers:
                server.start()
                self.callback(_kill, server)
        for one in self.datacenters:
            for server in one.servers:
                server.ready()
            # No gateway can be registered until the tokens and their policies have come from the primary datacenter.
            one.server.until(lambda one=one: one.server.json("GET", "/v1/agent/self"), 120)
            for host in one.gateways:
                one.open_gateway(host)
        passing = "/v1/health/service/mesh-gateway?passing"
        for one in self.datacenters:
            try:
                one.server.until(lambda one=one: len(one.server.json("GET", passing)) == len(one.gateways), 120)
            except AssertionError as error:
                for host in one.gateways:
                    error.add_note(f"{host.name} said:\n{(self.folder / f'{host.name}.log').read_text()[-1000:]}")
                raise
        self.until_whole()

    def until_whole(self, seconds: float = 120) -> None:
        """Wait until each server sees all others alive and reaches every datacenter."""
        count = sum(len(one.servers) for one in self.datacenters)
        names = [one.name for one in self.datacenters]
        for server in (server for one in self.datacenters for server in one.servers if server.runs):
            server.until(lambda server=server: alive(server) == count, seconds)
            for name in names:
                server.until(
                    lambda server=server, name=name: server.json("GET", f"/v1/catalog/nodes?dc={name}"), seconds
                )


def alive(server: ServerInNamespace) -> int:
    """The number of live servers in all datacenters, as one of them sees it."""
    return sum(row["Status"] == 1 for row in server.json("GET", "/v1/agent/members?wan=1"))


def _kill(server: ServerInNamespace) -> None:
    if server.runs:
        server.stop(signal.SIGKILL)


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(15)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
