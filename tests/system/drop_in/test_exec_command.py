"""`exec` against a stand-in for the agent: what it sends, and how it takes rare responses."""

import base64
import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

JOB = "/v1/kv/_rexec/session/job"
EVENT = "/v1/event/fire/_rexec"


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        path = self.path.partition("?")[0]
        self.server.bodies[path] = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("X-Consul-Index", "1")
        self.send_header("X-Consul-LastContact", "0")
        self.end_headers()
        self.wfile.write(json.dumps(self.server.responses.get(path, [])).encode())

    do_GET = do_PUT = do_DELETE = respond

    def log_message(self, *args):
        pass


@pytest.fixture
def agent():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.bodies = {}
        server.responses = {
            "/v1/agent/self": {"Config": {"Datacenter": "dc1", "NodeName": "near"}},
            "/v1/health/service/consul": [{"Node": {"Node": "far"}}],
            "/v1/session/create": {"ID": "session"},
            JOB: True,
            EVENT: {"ID": "event"},
        }
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def execute(program, agent):
    def run(*words):
        flags = [f"-http-addr=127.0.0.1:{agent.server_port}", "-wait=100ms", "-wait-repl=0s"]
        return subprocess.run([program, "exec", *flags, *words], capture_output=True, text=True, timeout=60)

    return run


def test_a_job_that_was_not_stored_is_not_announced(agent, execute):
    agent.responses[JOB] = False
    assert execute("uptime").returncode == 1
    assert EVENT not in agent.bodies and "/v1/session/destroy/session" in agent.bodies


def test_job_and_event_have_nothing_unneeded(agent, execute):
    assert execute("uptime").returncode == 0
    assert json.loads(agent.bodies[JOB]) == {"Command": "uptime", "Wait": 100_000_000}
    assert agent.bodies[EVENT] == b'{"Prefix":"_rexec","Session":"session"}'


def test_verbose_names_the_server_in_another_datacenter(execute):
    assert execute("-verbose", "-datacenter=dc2", "uptime").stdout.splitlines()[:2] == [
        "Remote exec in foreign datacenter, using Session TTL",
        "Binding session to remote node far@dc2",
    ]


def test_an_unreadable_exit_code_counts_as_a_failure(lictor_only, agent, execute):
    row = {"Key": "_rexec/session/near/exit", "Value": base64.b64encode(b"--1").decode()}
    agent.responses["/v1/kv/_rexec/session/"] = [row]
    assert execute("uptime").returncode == 2
