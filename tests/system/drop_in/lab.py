"""Starts agents of lictor or Consul on free loopback ports, with the same settings for both programs."""

import http.client
import json
import signal
import uuid
from contextlib import ExitStack, closing
from typing import NamedTuple

from tests.support.process import Agent, free_ports

MANAGEMENT_TOKEN = "00000000-0000-4000-8000-0000000000aa"


def acl_settings(tokens=None, **settings):
    """Return an `acl` stanza that denies by default, and gives the agent all permissions."""
    defaults = dict.fromkeys(("initial_management", "agent"), MANAGEMENT_TOKEN)
    return {"enabled": True, "default_policy": "deny", "tokens": defaults | (tokens or {}), **settings}


class Response(NamedTuple):
    status: int
    text: str
    headers: http.client.HTTPMessage


class LabAgent(Agent):
    """An agent whose requests and commands have the management token, unless they are given another."""

    @property
    def settings(self):
        return json.loads(self.config.read_text())

    def configure(self, **settings):
        """Replace top-level keys of the configuration file."""
        self.config.write_text(json.dumps(self.settings | settings))

    def reload(self, **settings):
        self.configure(**settings)
        self.put("agent/reload")

    def restart(self, **settings):
        self.stop(signal.SIGKILL)
        self.configure(**settings)
        self.start()
        self.ready()

    def ready(self):
        """Wait until the agent is in the catalog."""
        self.until(lambda: self.get(f"health/node/{self.settings['node_name']}"))

    def address(self, port_name):
        return f"127.0.0.1:{self.ports[port_name]}"

    def send(self, method, path, body=None, token=MANAGEMENT_TOKEN, headers=None):
        """Send a request; a relative path is below `/v1/`. A body other than bytes is sent as JSON."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = (headers or {}) | ({"X-Consul-Token": token} if token else {})
        with closing(http.client.HTTPConnection(self.address("http"), timeout=60)) as connection:
            connection.request(method, path if path.startswith("/") else f"/v1/{path}", data, headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode(), response.headers)

    def call(self, method, path, body=None, token=MANAGEMENT_TOKEN):
        """Send a request that must succeed, and return its decoded response."""
        response = self.send(method, path, body, token)
        assert response.status == 200, (method, path, response.status, response.text)
        return json.loads(response.text or "null")

    def get(self, path, token=MANAGEMENT_TOKEN):
        return self.call("GET", path, token=token)

    def put(self, path, body=None, token=MANAGEMENT_TOKEN):
        return self.call("PUT", path, body, token)

    def command(self, *words, **environment):
        return super().command(*words, **{"CONSUL_HTTP_TOKEN": MANAGEMENT_TOKEN, **environment})

    def write_entry(self, kind, name, **fields):
        self.put("config", {"Kind": kind, "Name": name, **fields})

    def create_token(self, rules, **fields):
        """Return the secret of a new token with these rules."""
        policy = self.put("acl/policy", {"Name": f"policy-{uuid.uuid4()}", "Rules": rules})
        return self.put("acl/token", {"Policies": [{"ID": policy["ID"]}], **fields})["SecretID"]


class Lab(ExitStack):
    """Owns agents of one program, and ends them with its block."""

    def __init__(self, program, folder):
        super().__init__()
        self.program = program
        self.folder = folder
        self._count = 0

    def start_server(self, **settings):
        """Start the only server of a datacenter, and wait until it is ready."""
        ports = dict(zip(("serf_wan", "grpc", "grpc_tls"), free_ports(3), strict=True)) | settings.pop("ports", {})
        server = self.launch(server=True, bootstrap=True, ports=ports, **settings)
        server.ready()
        return server

    def start_client(self, server, **settings):
        """Start a client agent in a server's datacenter, and wait until it is ready."""
        client = self.launch_client(server, **settings)
        client.ready()
        return client

    def launch_client(self, server, **settings):
        """Start a client agent without waiting."""
        datacenter = server.settings.get("datacenter", "dc1")
        return self.launch(datacenter=datacenter, retry_join=[server.address("serf_lan")], **settings)

    def launch(self, *flags, **settings):
        """Start an agent without waiting."""
        self._count += 1
        folder = self.folder / f"node{self._count}"
        defaults = {
            "node_name": folder.name,
            "data_dir": str(folder / "data"),
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
        }
        agent = LabAgent(folder, list(flags), defaults | settings)
        agent.program = self.program if isinstance(self.program, tuple) else (self.program,)
        agent.start()
        self.callback(agent.stop, signal.SIGKILL)
        return agent


def establish_peering(dialer, acceptor):
    """Peer two clusters; each knows the other by the name of its datacenter."""
    dialer_name, acceptor_name = (server.settings.get("datacenter", "dc1") for server in (dialer, acceptor))

    def establish():
        token = acceptor.call("POST", "peering/token", {"PeerName": dialer_name})
        return dialer.send("POST", "peering/establish", {"PeerName": acceptor_name, **token}).status == 200

    dialer.until(establish)
    dialer.until(lambda: dialer.get(f"peering/{acceptor_name}")["State"] == "ACTIVE")
