"""Two services with built-in proxies at one agent: `caller` calls `echo`, and keeps doing so while agents change."""

import random
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.support.process import Agent, free_ports
from tests.system.upgrade.load import call

SERVICES = ("echo", "caller")


class _Echo(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with suppress(OSError):
            while data := self.request.recv(4096):
                self.request.sendall(data)


class Mesh:
    """The two services, registered with `agent`; `port` is where `caller` reaches `echo`."""

    def __init__(self, agent: Agent, echo: int) -> None:
        self._agent = agent
        self._public, caller, self.port = free_ports(3)
        upstreams = [{"DestinationName": "echo", "LocalBindPort": self.port}]
        for name, port, sidecar in (
            ("echo", echo, {"Port": self._public}),
            ("caller", 1, {"Port": caller, "Proxy": {"Upstreams": upstreams}}),
        ):
            # The default check could hit a proxy that is being replaced, and be reported after the next call.
            sidecar["Checks"] = [{"AliasService": name}]
            body = {"Name": name, "Port": port, "Address": "127.0.0.1", "Connect": {"SidecarService": sidecar}}
            agent.json("PUT", "/v1/agent/service/register", body)
        self._proxies: dict[str, subprocess.Popen[bytes]] = {}

    def run_proxy(self, name: str, program: tuple[str, ...]) -> None:
        """Run the proxy of a service as some version, in place of the one that runs."""
        self.stop_proxy(name)
        words, environment = self._agent.command("connect", "proxy", "-sidecar-for", name)
        command = [*program, *words[len(self._agent.program) :]]
        with (self._agent.folder / f"{name}.log").open("ab") as log:
            self._proxies[name] = subprocess.Popen(command, env=environment, stdout=log, stderr=subprocess.STDOUT)

    def stop_proxy(self, name: str) -> None:
        """End the proxy of a service, if there is one."""
        proxy = self._proxies.pop(name, None)
        if proxy is not None:
            proxy.kill()
            proxy.wait()

    def call(self) -> None:
        """Make a call. Raises AssertionError when it is refused."""
        call(self.port)

    def call_with_large_data(self) -> None:
        """Make a call whose frames and windows reach their largest sizes. Raises AssertionError when data is lost."""
        data = random.Random(1).randbytes(5_000_000)
        with socket.create_connection(("127.0.0.1", self.port), timeout=60) as connection:
            sender = threading.Thread(target=connection.sendall, args=(data,))
            sender.start()
            with connection.makefile("rb") as received:
                is_intact = received.read(len(data)) == data
            sender.join()
        assert is_intact

    def is_open(self) -> bool:
        """Whether calls get through."""
        with suppress(OSError, AssertionError):
            self.call()
            return True
        return False

    def intend(self, action: str) -> None:
        """Allow or deny the calls, and wait until the proxies have applied it."""
        path = "/v1/connect/intentions/exact?source=caller&destination=echo"
        self._agent.json("PUT", path, {"Action": action})
        self._agent.until(lambda: self.is_open() == (action == "allow"))

    def certificate(self) -> str:
        """The certificate that `echo`'s proxy presents to callers."""
        return ssl.get_server_certificate(("127.0.0.1", self._public), timeout=60)


@contextmanager
def mesh(agent: Agent) -> Iterator[Mesh]:
    """The services with their proxies, which run as the agent's program does now; they are ended with the block."""
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Echo)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    found = Mesh(agent, server.server_address[1])
    try:
        for name in SERVICES:
            found.run_proxy(name, agent.program)
        yield found
    finally:
        for name in SERVICES:
            found.stop_proxy(name)
        server.shutdown()
        server.server_close()
