"""The same small program with go-spiffe and with Python's `spiffe`, unchanged. It answers each line of its input:

    user UID                     becomes that user
    id                           its SPIFFE ID
    serve ADDRESS                serves HTTPS, and responds with each caller's ID and serial number
    get ADDRESS ID               the response of the server with that ID, on a new connection
    jwt AUDIENCE                 a token
    validate TOKEN AUDIENCE      its subject, if both the agent and the library accept it

Go's also has `fetch-bundle DOMAIN URL` and `serve-bundle DOMAIN FILE ADDRESS CERTIFICATE`.
"""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.process import free_ports
from tests.support.waiting import until

shares_mesh = pytest.mark.xdist_group("spiffe")
ME = {"User": str(os.getuid())}


class Workload:
    """A running program."""

    def __init__(self, process):
        self.process, self.last = process, ""

    def __call__(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        self.last = self.process.stdout.readline().strip()
        return self.last

    def expect(self, text, *words):
        """Repeat a line until its answer has a text, and return that."""
        is_error = text.startswith("error: ")

        def has_text():
            return self(*words).startswith("error: ") == is_error and text.removeprefix("error: ") in self.last

        until(has_text, what=f"{text} for {words}", logs=lambda: self.last)
        return self.last


class Host(ExitStack):
    """What one test adds to a mesh; it is removed at the end."""

    def __init__(self, mesh, commands):
        super().__init__()
        self.mesh, self.agent, self._commands = mesh, mesh.agent, commands
        self.endpoint = f"unix://{json.loads(self.agent.config.read_text())['workload_api']['socket']}"
        self.domain = self.agent.json("GET", "/v1/connect/ca/roots")["TrustDomain"]

    def id_of(self, service):
        return f"spiffe://{self.domain}/ns/default/dc/dc1/svc/{service}"

    def register(self, name, **fields):
        self.agent.json("PUT", "/v1/agent/service/register", {"Name": name, **fields})
        self.callback(self.agent.request, "PUT", f"/v1/agent/service/deregister/{name}")

    def write(self, kind, name, **fields):
        self.mesh.write(kind, name, **fields)
        self.callback(self.agent.request, "DELETE", f"/v1/config/{kind}/{name}")

    def _start(self, command, env, **pipes):
        process = self.enter_context(subprocess.Popen(command, env=env, text=True, **pipes))
        self.callback(process.kill)
        return process

    def run(self, library, uid=None):
        env = {**os.environ, "SPIFFE_ENDPOINT_SOCKET": self.endpoint}
        program = Workload(self._start(self._commands[library], env, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert uid is None or program("user", uid) == "ok", program.last
        return program

    def serve(self, name, proxy, protocol="tcp", **settings):
        """Run a service that responds with `ok`, behind the proxy of a command; returns the proxy's port."""
        port, admin = free_ports(2)
        self.write("service-defaults", name, Protocol=protocol)
        self.mesh.serve(name, sidecar={"Port": port, "Proxy": settings}, envoy=None)
        self.callback(self.mesh.apps.pop(name).stop)
        self.callback(self.agent.request, "PUT", f"/v1/agent/service/deregister/{name}")
        envoy = f"-admin-bind=127.0.0.1:{admin}", "--", "--concurrency", "1", "--disable-hot-restart", "-l", "warn"
        self._start(*self.agent.command("connect", proxy, f"-sidecar-for={name}", *(envoy if proxy == "envoy" else ())))
        return port

    def configure_ca(self, **settings):
        config = self.agent.json("GET", "/v1/connect/ca/configuration")["Config"]
        self.agent.json("PUT", "/v1/connect/ca/configuration", {"Provider": "consul", "Config": config | settings})

    def rotate_root(self):
        bits = 640 - self.agent.json("GET", "/v1/connect/ca/configuration")["Config"].get("PrivateKeyBits", 256)
        self.configure_ca(PrivateKeyType="ec", PrivateKeyBits=bits)

    def kill_leader(self):
        """Wait for the next one; the killed server returns at the end."""
        address = self.agent.json("GET", "/v1/status/leader")
        leader = next(server for server in self.mesh.servers if address.startswith(f"{server.host}:"))
        leader.stop(9)
        self.callback(leader.ready)
        self.callback(leader.start)
        until(lambda: self.agent.json("PUT", "/v1/kv/there", b"x"))
