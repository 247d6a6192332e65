"""`connect grpc` and the agent's side of it: tokens, files, signals, limits and memory."""

import json
import signal
import time
from queue import SimpleQueue

import grpc
import psutil
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse

from agent.proxyless.program import MAX_TARGETS
from mesh.envoy.resource import LISTENER
from mesh.proxyless.bootstrap import READING_TIME, WRITTEN_ROOTS
from mesh.services.native import CREDENTIALS_METHOD, DISCOVERY_METHOD, SUBJECT_HEADER
from tests.mesh.proxyless.world import SERVER
from tests.support.process import Agent, denying, dev_agent, free_ports
from tests.support.tools import ROOT, script_command
from tests.support.waiting import until
from tests.system.memory.garbage_agent import GARBAGE
from tests.system.mesh.proxyless.programs import DENIED, PYTHON, UNAVAILABLE, Programs


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with dev_agent(tmp_path_factory.mktemp("agent"), ports={"grpc": free_ports(1)[0]}) as agent:
        assert agent.cli("services", "register", "-name=job", "-grpc-native").returncode == 0
        yield agent


@pytest.fixture
def mesh(agent):
    with Programs(agent) as mesh:
        yield mesh


def open_stream(channel, *requests, method=DISCOVERY_METHOD, subject='{"id": "job"}', token=""):
    def send():
        yield from requests
        until(lambda: calls and calls[0].done(), 600)

    calls, metadata = [], [("x-consul-token", token), *([(SUBJECT_HEADER, subject)] if subject else [])]
    calls.append(channel.stream_stream(method)(send(), metadata=metadata, timeout=90))
    return calls[0]


def ask_for(*names):
    return DiscoveryRequest(type_url=LISTENER, resource_names=names).SerializeToString()


def test_the_program_gets_private_files_and_no_token_and_its_exit_code_counts(agent):
    script = (
        'cd "${GRPC_XDS_BOOTSTRAP%/*}"; pwd; stat -c %a .; head -1 current/key.pem; echo "[$CONSUL_HTTP_TOKEN]"; exit 7'
    )
    done = agent.cli("connect", "grpc", "-for=job", "--", "sh", "-c", script, CONSUL_HTTP_TOKEN="secret")
    directory, *lines = done.stdout.splitlines()
    assert (done.returncode, lines, done.stderr) == (7, ["700", "-----BEGIN PRIVATE KEY-----", "[]"], "")
    assert not (ROOT / directory).exists()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGKILL, -9)])
def test_the_program_ends_with_its_command(agent, tmp_path_factory, number, code):
    words = "-for=job", f"-dir={tmp_path_factory.mktemp('x')}", "--", "sh", "-c", "echo $$; exec sleep 600"
    with agent.running("connect", "grpc", *words) as command:
        program = psutil.Process(int(command.stdout.readline()))
        assert "another `lictor connect grpc` uses it" in agent.cli("connect", "grpc", *words).stderr
        command.send_signal(number)
        command.communicate(timeout=60)  # The program has the same pipes.
        assert command.returncode == code, program


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("connect grpc true", "-for is required"),
        ("connect grpc -for=job", "name a program"),
        ("connect grpc -for=job ./missing", "no executable ./missing"),
        ("connect grpc -for=nobody true", "no service with the ID nobody"),
        ("connect grpc -for=job -dir=/usr", "with the mode 700 or 750"),
        (f"connect grpc -for=job -dir=/{'x' * 100}", "a socket needs a path of up to"),
        ("services register -name=a -grpc-native -upstream=b:1", "cannot be combined with -upstream"),
    ],
)
def test_mistakes_are_explained(agent, line, message):
    done = agent.cli(*line.split())
    assert done.returncode == 1 and message in done.stderr, done


def test_a_server_with_plain_credentials_denies_all_and_one_without_xds_is_reported(mesh):
    mesh.native("careless", arguments=["plain"]).expect(DENIED, mesh.ports["careless"])
    mesh.native("open", ("env", "-u", "GRPC_XDS_BOOTSTRAP", *PYTHON)).expect("open", mesh.ports["open"])
    assert "open has started no xDS server" in mesh.explain("careless", "open")
    assert "careless completes no TLS handshake" in mesh.explain("open", "careless")


def test_a_server_at_another_address_than_the_registered_one_is_reported(mesh):
    mesh.native("moved").expect("moved", "moved")
    assert "moved: works" in mesh.explain("moved", "moved")
    flags = "-name=moved", "-address=127.0.0.2", f"-port={mesh.ports['moved']}", "-grpc-native"
    assert mesh.agent.cli("services", "register", *flags).returncode == 0
    assert "completes no TLS handshake at 127.0.0.2" in mesh.explain("moved", "moved")


def test_a_server_at_a_named_port_is_checked_there(mesh):
    program = mesh.native("several")
    ports = [{"Name": "web", "Port": 9, "Default": True}, {"Name": "rpc", "Port": mesh.ports["several"]}]
    marks = {"Connect": {"Native": True}, "Meta": {"grpc-native": "true"}}
    mesh.agent.json("PUT", "/v1/agent/service/register", {"Name": "several", "Ports": ports, **marks})
    program.expect("several", "rpc.port.several.service.consul")
    assert "has no xDS server at its port 9" in mesh.explain("several", "several")


def test_tcp_sidecars_call_a_program_which_is_told_why_it_cannot_call_them(mesh):
    (port,), program = free_ports(1), mesh.native("api")
    mesh.proxied("db", "envoy", {"api": port}).expect("api", port)
    assert program.call("db") == program.call("v1.db.service.consul") == UNAVAILABLE
    program.expect_message("xds:///db: the proxies of db need the protocol grpc")
    program.expect_message("calls fail: the mesh knows no tags")
    assert "db-sidecar-proxy does not select HTTP/2" in mesh.explain("api", "db")


def test_a_deregistered_server_learns_of_denials_and_a_deleted_namespace_closes_its_servers(mesh):
    agent = mesh.agent
    agent.until(lambda: agent.json("PUT", "/v1/namespace", {"Name": "team"}))
    client = mesh.native("client")
    server, _ = mesh.native("orders", Namespace="team"), mesh.native("leaving")
    client.expect("orders", "orders.service.team.ns.consul")
    server.expect("leaving", "leaving.service.consul")
    copy = {"Service": "leaving", "Port": mesh.ports["leaving"], "Connect": {"Native": True}}
    agent.json("PUT", "/v1/catalog/register", {"Node": "other", "Address": "127.0.0.1", "Service": copy})
    agent.json("PUT", "/v1/agent/service/deregister/leaving")
    mesh.write("service-intentions", "leaving", Sources=[{"Name": "client", "Action": "deny"}])
    client.expect(DENIED, "leaving")

    agent.json("DELETE", "/v1/namespace/team")
    server.expect_message("all calls are denied: the program's namespace was deleted")


def test_targets_beyond_the_limit_are_reported_and_cost_no_server_its_rules(agent):
    with grpc.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as channel:
        responses = open_stream(channel, ask_for(*(f"s{number}" for number in range(10 * MAX_TARGETS)), SERVER))
        whole = next(item for item in responses if len(DiscoveryResponse.FromString(item).resources) > MAX_TARGETS)
        assert SERVER.encode() in whole and len(DiscoveryResponse.FromString(whole).resources) == MAX_TARGETS + 1
        assert any(b"at most 256 targets" in item for item in open_stream(channel, method=CREDENTIALS_METHOD))
        assert open_stream(channel, ask_for("x" * 2000)).code().name == "RESOURCE_EXHAUSTED"
        assert open_stream(channel, b"\xff").code().name == "INVALID_ARGUMENT"
        assert open_stream(channel, subject="[").code().name == "INVALID_ARGUMENT"
        assert open_stream(channel, subject="").code().name == "UNIMPLEMENTED"


class Library:
    """A stream with one server, which answers only when it is told to."""

    def __init__(self, channel, version=""):
        self._requests = SimpleQueue()
        call = channel.stream_stream(DISCOVERY_METHOD, DiscoveryRequest.SerializeToString, DiscoveryResponse.FromString)
        self.responses = call(iter(self._requests.get, None), metadata=[(SUBJECT_HEADER, '{"id": "job"}')], timeout=90)
        self.responses.add_done_callback(lambda _: self._requests.put(None))
        self._requests.put(DiscoveryRequest(type_url=LISTENER, resource_names=[SERVER], version_info=version))

    def read_listener(self):
        self.last = next(self.responses)
        return self.last.resources[0]

    def answer(self):
        self._requests.put(DiscoveryRequest(type_url=LISTENER, resource_names=[SERVER], response_nonce=self.last.nonce))

    def report_roots(self, revocations):
        self._requests.put(DiscoveryRequest(type_url=WRITTEN_ROOTS, version_info=revocations))


def test_a_revocation_changes_a_servers_listener_only_once_it_can_have_read_the_roots(tmp_path):
    with (
        dev_agent(tmp_path, ports={"grpc": free_ports(1)[0]}) as agent,
        grpc.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as channel,
    ):
        assert agent.cli("services", "register", "-name=job", "-grpc-native").returncode == 0
        running, frozen, without_roots = libraries = [Library(channel) for _ in range(3)]
        without_roots.report_roots("0")
        before, *_ = [library.read_listener() for library in libraries]
        agent.json("PUT", "/v1/connect/ca/rotate", {"Revoke": True, "Wait": "0s"})
        assert running.read_listener() == frozen.read_listener() == before
        running.answer()
        after = running.read_listener()
        assert after != before

        time.sleep(2 * READING_TIME)
        without_roots.report_roots("1")
        assert without_roots.read_listener() == before
        without_roots.answer()
        assert without_roots.read_listener() == after

        assert Library(channel, running.last.version_info).read_listener() == after
        resumed = Library(channel, frozen.last.version_info)
        assert resumed.read_listener() == resumed.read_listener() == before
        resumed.answer()
        assert resumed.read_listener() == after


def test_only_a_token_that_writes_the_service_gets_its_key_and_only_while_it_exists(tmp_path):
    with (
        denying(tmp_path, {"tokens": {"initial_management": "root"}}, ports={"grpc": free_ports(1)[0]}) as agent,
        grpc.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as channel,
    ):
        agent.until(lambda: agent.request("PUT", "/v1/agent/service/register?token=root", {"Name": "job"})[0] == 200)
        own, other = (
            agent.json("PUT", "/v1/acl/token?token=root", {"ServiceIdentities": [{"ServiceName": name}]})
            for name in ("job", "other")
        )
        for method in (CREDENTIALS_METHOD, DISCOVERY_METHOD):
            codes = [
                open_stream(channel, method=method, token=item).code().name for item in ("", other["SecretID"], "x")
            ]
            assert codes == [DENIED, DENIED, "UNAUTHENTICATED"]
        done = agent.cli("connect", "grpc", "-for=job", "true", CONSUL_HTTP_TOKEN=other["SecretID"])
        assert done.returncode == 1 and "whose service the token may write" in done.stderr

        stream = open_stream(channel, method=CREDENTIALS_METHOD, token=own["SecretID"])
        assert "PRIVATE KEY" in json.loads(next(stream))["private_key"]
        agent.json("DELETE", f"/v1/acl/token/{own['AccessorID']}?token=root")
        with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
            list(stream)


def test_programs_that_end_leave_no_cycles(tmp_path):
    agent = Agent(tmp_path, ["-dev"], {"ports": {"grpc": free_ports(1)[0]}})
    agent.program = script_command(ROOT / "tests/system/memory/garbage_agent.py")
    agent.start()
    del agent.program
    try:
        agent.ready()
        for _ in range(2):  # The imports of the first leave some.
            with Programs(agent) as mesh, grpc.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as channel:
                program = mesh.native("api")
                program.expect("api", "api")
                assert program.call("no.such.name") == UNAVAILABLE
                assert open_stream(channel).code().name == DENIED
                assert open_stream(channel, b"\xff", subject='{"id": "api"}').code().name == "INVALID_ARGUMENT"
            until(lambda: "not connected" in mesh.explain("api", "api"))
            garbage = agent.json("DELETE", GARBAGE)
        assert garbage == {}
    finally:
        agent.stop()
