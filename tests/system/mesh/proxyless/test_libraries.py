"""gRPC's four libraries in a mesh with three servers, as clients and as servers."""

import itertools
import signal
import socket
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from queue import SimpleQueue

import grpc
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse
from hyperframe.frame import Frame, GoAwayFrame, SettingsFrame

from mesh.envoy.resource import LISTENER
from mesh.proxyless.bootstrap import READING_TIME
from mesh.services.native import DISCOVERY_METHOD
from tests.support.process import free_ports
from tests.support.stolen_keys import create_thief_context
from tests.support.waiting import until
from tests.system.mesh.live.mesh import running_mesh
from tests.system.mesh.proxyless.programs import DENIED, LIBRARIES, UNAVAILABLE, Programs, shares_commands

pytestmark = [pytest.mark.timeout(1500), shares_commands]
each_library = pytest.mark.parametrize("library", LIBRARIES)
SUBSETS = {name: {"Filter": f'Service.ID == "{name}"'} for name in ("v1", "v2")}


@pytest.fixture(scope="module")
def cluster(commands, tmp_path_factory):
    with running_mesh(tmp_path_factory.mktemp("mesh"), 171) as cluster:
        cluster.write("proxy-defaults", "global", Config={"protocol": "grpc"})
        yield cluster


@pytest.fixture(scope="module")
def programs(cluster, commands):
    """One service for each library, and `api` with two instances."""
    with Programs(cluster.agent) as started:
        programs = {library: started.native(library, command) for library, command in commands.items()}
        programs |= {name: started.native(name, service="api") for name in SUBSETS}
        for source, destination in itertools.product(LIBRARIES, repeat=2):
            programs[source].expect(destination, destination)
        yield programs
        assert [name for name, program in programs.items() if "gRPC rejects" in program.log.read_text()] == []


@pytest.fixture
def mesh(cluster, programs):
    with Programs(cluster.agent) as mesh:
        yield mesh


def route(destination, **match):
    return {"Match": {"HTTP": match}, "Destination": destination}


@pytest.mark.parametrize("proxy", ["envoy", "proxy"])
def test_programs_and_proxies_call_each_other(mesh, programs, proxy):
    upstreams = dict(zip(LIBRARIES, free_ports(4), strict=True))
    proxied = mesh.proxied(proxy, proxy, upstreams)
    for library in LIBRARIES:
        proxied.expect(library, upstreams[library])
        programs[library].expect(proxy, proxy)

    mesh.write("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
    for library in LIBRARIES:
        proxied.expect(DENIED, upstreams[library])
        programs[library].expect(DENIED if proxy == "envoy" else UNAVAILABLE, proxy)


@each_library
def test_splits_routes_retries_timeouts_and_faults_hold(mesh, programs, library):
    client, v1, v2 = programs[library], {"ServiceSubset": "v1"}, {"ServiceSubset": "v2"}
    mesh.write("service-resolver", "api", Subsets=SUBSETS)
    mesh.write("service-splitter", "api", Splits=[{"Weight": 90, **v1}, {"Weight": 10, **v2}])
    routes = [
        route({"Service": "go"}, Header=[{"Name": "X-Team", "Regex": "red|blue"}]),
        route({**v1, "NumRetries": 2, "RetryOn": ["unavailable"]}, PathExact="/test.Echo/Flaky", Methods=["POST"]),
        route({**v1, "RequestTimeout": "800ms"}, PathRegex=".*/(Slow|Quick)"),
        route({"DirectResponse": {"Status": 403}}, PathPrefix="/test.Echo/Closed"),
        route(v2, PathPrefix="/test.Echo/Admin", Header=[{"Name": "x-old", "Exact": "yes", "Invert": True}]),
        route(v1, PathPrefix="/test.Echo/Admin"),
    ]
    mesh.write("service-router", "api", Routes=routes)

    client.expect("go", "api", x_team="blue")
    client.expect("v2", "api", "Admin", x_old="no")
    shares = client.count(500, "api", x_team="reddish")
    assert shares.keys() == {"v1", "v2"} and 15 < shares["v2"] < 95, shares
    assert client.count(10, "api", "Flaky") == {"v1": 10}
    assert client.call("api", "Slow") == "DEADLINE_EXCEEDED"
    client.expect("v1", "api", "Quick")
    assert client.call("api", "Closed") == DENIED
    assert [client.call("api", "Admin", x_old=value) for value in ("no", "yes")] == ["v2", "v1"]
    assert client.count(10, "api", "Admin") == {"v1": 10}
    mesh.write("service-router", "api", Routes=routes, Meta={"lictor-dialect": "kubernetes"})
    client.expect("v2", "api", "Admin")


@each_library
def test_calls_fail_over_to_another_identity_and_return(mesh, programs, library):
    client = programs[library]
    mesh.write("service-resolver", "api", Subsets=SUBSETS, DefaultSubset="v1", Failover={"*": {"Service": "go"}})
    client.expect("v1", "api")
    mesh.callback(mesh.agent.request, "PUT", "/v1/agent/service/maintenance/v1?enable=false")
    for is_down, expected in (("true", "go"), ("false", "v1")):
        mesh.agent.json("PUT", f"/v1/agent/service/maintenance/v1?enable={is_down}")
        client.expect(expected, "api")


@each_library
def test_a_header_chooses_the_instance(mesh, programs, library):
    balancer = {"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "X-User"}]}
    mesh.write("service-resolver", "api", LoadBalancer=balancer)
    client = programs[library]

    def list_results():
        return {tuple(client.count(4, "api", x_user=str(user))) for user in range(20)}

    until(lambda: list_results() == {("v1",), ("v2",)}, logs=lambda: f"{list_results()} {client.error}")


def test_a_busy_client_can_return_to_a_route_that_it_has_missed(mesh, programs):
    def choose(subset, libraries):
        mesh.write("service-resolver", "api", Subsets=SUBSETS, DefaultSubset=subset)
        for library in libraries:
            programs[library].expect(subset, "api")

    choose("v1", (*LIBRARIES, "v1"))
    with ExitStack() as pause:
        for library in LIBRARIES:
            pause.enter_context(programs[library].paused())
        choose("v2", ["v1"])
        choose("v1", ["v1"])
    time.sleep(1)
    choose("v2", LIBRARIES)
    time.sleep(16)  # After 15, gRPC takes a resource that it has asked for in vain for deleted.
    for library in LIBRARIES:
        assert programs[library].call("api") == "v2", (library, programs[library].error)


@each_library
def test_a_server_with_another_identity_gets_no_call(mesh, programs, library):
    port = mesh.agent.json("GET", "/v1/agent/service/v1")["Port"]
    impostor = {"Name": "bank", "Address": "127.0.0.1", "Port": port, "Connect": {"Native": True}}
    mesh.agent.json("PUT", "/v1/agent/service/register", impostor)
    until(lambda: mesh.agent.json("GET", "/v1/health/connect/bank"))
    assert programs[library].count(5, "bank") == {UNAVAILABLE: 5}


@each_library
def test_a_server_follows_intentions_on_open_channels(mesh, programs, library):
    client, other = programs["go"], programs["python"]
    client.expect(library, library)
    permissions = [
        {"Action": "deny", "HTTP": {"Header": [{"Name": "X-Banned", "Present": True}]}},
        {
            "Action": "deny",
            "HTTP": {"PathRegex": ".*/admin", "Header": [{"Name": "x-role", "Regex": "ops|root", "Invert": True}]},
        },
        {"Action": "allow", "HTTP": {"PathPrefix": "/test.", "Methods": ["POST"]}},
    ]
    sources = [{"Name": "go", "Permissions": permissions}, {"Name": "*", "Action": "deny"}]
    mesh.write("service-intentions", library, Sources=sources)

    other.expect(DENIED, library)
    assert client.call(library) == client.call(library, "Admin", x_role="ops") == library
    assert client.call(library, "Admin") == client.call(library, "Admin", x_role="groot") == DENIED
    assert client.call(library, x_banned="1") == client.call(library, x_forwarded_client_cert="URI=x") == DENIED


@each_library
def test_a_server_denies_all_while_tokens_are_required(mesh, programs, library):
    programs["go"].expect(library, library)
    mesh.write("jwt-provider", "okta", JSONWebKeySet={"Remote": {"URI": "http://127.0.0.1:1/keys"}})
    sources = [{"Name": "go", "Action": "allow"}]
    mesh.write("service-intentions", library, JWT={"Providers": [{"Name": "okta"}]}, Sources=sources)

    programs["go"].expect(DENIED, library)
    reason = "all calls are denied: gRPC cannot enforce the tokens of the jwt-provider okta"
    programs[library].expect_message(reason)
    assert reason in mesh.explain("go", library)
    mesh.write("service-intentions", library, Sources=sources)
    programs["go"].expect(library, library)
    until(lambda: f"{library}: works" in mesh.explain("go", library))


@contextmanager
def no_failed_call(programs):
    """Every library calls every one, and now and then on a new channel, which needs a handshake."""
    failures, is_done, number = Counter(), threading.Event(), [1]

    def call_all(source):
        while not is_done.wait(0.05):
            for name in LIBRARIES:
                if programs[source].call(f"{name}:{number[0]}") != name:
                    failures[f"{time.strftime('%X')} {source} to {name}: {programs[source].error}"] += 1

    def renew_channels():
        number[0] += 1
        for source, name in itertools.product(LIBRARIES, repeat=2):
            assert programs[source].call(f"{name}:{number[0]}") == name, (source, programs[source].error)

    for source, name in itertools.product(LIBRARIES, repeat=2):
        programs[source].expect(name, f"{name}:1")
    threads = [threading.Thread(target=call_all, args=[library]) for library in LIBRARIES]
    for thread in threads:
        thread.start()
    try:
        yield renew_channels
    finally:
        is_done.set()
        for thread in threads:
            thread.join()
    assert not failures, "\n".join(failures)


def test_no_call_fails_while_the_root_rotates_and_the_agent_restarts(mesh, programs):
    agent = mesh.agent
    with no_failed_call(programs) as renew_channels:
        config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
        agent.json("PUT", "/v1/connect/ca/configuration", config)
        for _ in range(3):
            renew_channels()
            time.sleep(0.7)  # The libraries read their files once a second.
        for count, (number, seconds) in enumerate(((signal.SIGTERM, 18), (signal.SIGKILL, 0)), 1):
            agent.stop(number)
            time.sleep(seconds)  # After 15, gRPC takes a resource that it has asked for in vain for deleted.
            agent.start()
            for program in programs.values():
                until(lambda: program.log.read_text().count("connected to the agent") >= count)  # noqa: B023
            renew_channels()

    mesh.write("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
    for library in LIBRARIES:
        programs["go"].expect(DENIED, library)


@pytest.mark.parametrize("outage", ["none", "agent", "commands", "programs"])
def test_a_revocation_ends_the_connections_of_a_stolen_key(cluster, mesh, programs, tmp_path, outage):
    for library in LIBRARIES:  # Node's server also drains when the rules of an earlier test go.
        programs["go"].expect(library, library)
    leaf = mesh.agent.json("GET", "/v1/agent/connect/ca/leaf/go")
    (tmp_path / "stolen.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = create_thief_context(tmp_path / "stolen.pem")
    context.set_alpn_protocols(["h2"])

    ports = {library: mesh.agent.json("GET", f"/v1/agent/service/{library}")["Port"] for library in LIBRARIES}

    def connect(library):
        connection = socket.create_connection(("127.0.0.1", ports[library]), 180)
        connection = mesh.enter_context(context.wrap_socket(connection))
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + SettingsFrame().serialize())
        received = mesh.enter_context(connection.makefile("rb"))
        while header := received.read(9):
            frame, length = Frame.parse_frame_header(memoryview(header))
            received.read(length)
            if isinstance(frame, SettingsFrame) and not frame.flags:
                connection.sendall(SettingsFrame(flags=["ACK"]).serialize())
            yield type(frame)

    connections = {library: connect(library) for library in LIBRARIES}
    assert all(SettingsFrame in events for events in connections.values())

    def reconnect_at_once(library):
        assert GoAwayFrame in connections[library], library
        with suppress(OSError):
            assert SettingsFrame not in connect(library), library

    with ThreadPoolExecutor(len(LIBRARIES)) as threads:
        results = threads.map(reconnect_at_once, LIBRARIES)
        with ExitStack() as recovery:
            if outage == "agent":
                mesh.agent.stop(signal.SIGKILL)
                recovery.callback(mesh.agent.start)
            elif outage == "commands":  # They then get the roots and all that follows them at the same time.
                for library in LIBRARIES:
                    programs[library].process.send_signal(signal.SIGSTOP)
                    recovery.callback(programs[library].process.send_signal, signal.SIGCONT)
                recovery.callback(time.sleep, 4 * READING_TIME)
            elif outage == "programs":
                for library in LIBRARIES:
                    recovery.enter_context(programs[library].paused())
                recovery.callback(time.sleep, 4 * READING_TIME)
            server = cluster.servers[0]
            server.json("PUT", "/v1/connect/ca/rotate", {"Revoke": True, "Wait": "0s"})
            until(lambda: len(server.json("GET", "/v1/connect/ca/roots")["Roots"]) == 1)
        list(results)
    for library in LIBRARIES:
        programs["go"].expect(library, library)


def test_a_programs_stream_outlasts_the_agent(mesh, tmp_path_factory):
    folder, agent, requests = tmp_path_factory.mktemp("x"), mesh.agent, SimpleQueue()
    mesh.start("beside", *agent.command("connect", "grpc", "-for=go", f"-dir={folder}"))
    until((folder / "environment").exists)
    mesh.callback(requests.put, None)
    with grpc.insecure_channel(f"unix://{folder}/xds.sock") as channel:
        call = channel.stream_stream(DISCOVERY_METHOD, DiscoveryRequest.SerializeToString, DiscoveryResponse.FromString)
        responses = call(iter(requests.get, None), timeout=300)
        requests.put(DiscoveryRequest(type_url=LISTENER, resource_names=["api"]))
        first = next(responses)
        agent.stop(signal.SIGKILL)
        requests.put(DiscoveryRequest(type_url=LISTENER, resource_names=["api", "go"], version_info=first.version_info))
        agent.start()
        second = next(responses)
    assert len(second.resources) == 2 and second.nonce != first.nonce


def test_a_restart_of_the_agent_ends_no_handshake_with_a_python_server(mesh, programs):
    agent, client = mesh.agent, programs["go"]
    client.expect("python", "python")
    with socket.create_connection(("127.0.0.1", agent.json("GET", "/v1/agent/service/python")["Port"])) as connection:
        agent.stop(signal.SIGKILL)
        agent.start()
        until(lambda: agent.request("GET", "/v1/catalog/nodes")[0] == 200)
        mesh.write("service-intentions", "python", Sources=[{"Name": "go", "Action": "deny"}])
        client.expect(DENIED, "python")  # So the server has got its listener again.
        with pytest.raises(BlockingIOError):
            connection.recv(1, socket.MSG_DONTWAIT)
