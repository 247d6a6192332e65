"""A proxy that cannot be updated goes on, until its rules admit a caller that is denied. Everybody can see which.

The callers dial the proxies directly, so that no health check keeps them away.
"""

import json
import signal
import socket
import ssl
import time
import urllib.request
import uuid
from contextlib import ExitStack

import pytest

from agent.proxies.monitoring.monitor import REFERENCE_DELAY, SCAN_INTERVAL
from agent.proxies.states import GRACE_PERIOD
from tests.support.mesh import Mesh, Service
from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.mesh.live.relay import Relay

ROOT, HOST = "10000000-0000-4000-8000-000000000001", "10000000-0000-4000-8000-000000000002"
PLANES = ("tcp", "http", "split", "built-in", "host", "pod")
"""Also the names of services: Envoys for two protocols and with a split listener, the built-in proxy, an Envoy for a
host, and a Pod's."""
TIME_TO_CLOSE = SCAN_INTERVAL + REFERENCE_DELAY + GRACE_PERIOD + 3


class Datacenter(ExitStack):
    """A server, which configures the Pod, and a client with only its node's identity, which has the other services."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.tokens, self.ports, self.services = folder, {}, {}, {}
        acl = {"enabled": True, "default_policy": "deny", "token_ttl": "1s"}
        settings = {"ports": {"grpc": free_ports(1)[0]}, "acl": {**acl, "tokens": {"initial_management": ROOT}}}
        self.server = Agent(folder / "server", ["-server", "-bootstrap", f"-data-dir={folder}/s"], settings)
        settings = {"ports": {"grpc": free_ports(1)[0]}, "acl": {**acl, "tokens": {"agent": HOST}}, "node_name": "c1"}
        join = f"-retry-join=127.0.0.1:{self.server.ports['serf_lan']}"
        self.client = Agent(folder / "client", [join, "-retry-interval=1s", f"-data-dir={folder}/c"], settings)

    def __enter__(self):
        self.server.start()
        self.callback(self.server.stop)
        identity = {"SecretID": HOST, "NodeIdentities": [{"NodeName": "c1", "Datacenter": "dc1"}]}
        self.server.until(lambda: self.put("acl/token", identity))
        self.client.start()
        self.callback(self.client.stop)
        self.client.ready()
        self.meshes = {
            agent: self.enter_context(Mesh(agent, self.folder / "mesh")) for agent in (self.server, self.client)
        }
        leaf = self.server.until(lambda: self.get("agent/connect/ca/leaf/till"))
        (self.folder / "till.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        self.tls.load_cert_chain(self.folder / "till.pem")
        return self

    def get(self, path):
        return self.server.json("GET", f"/v1/{path}{'&' if '?' in path else '?'}token={ROOT}")

    def put(self, path, body, agent=None, token=ROOT):
        return (agent or self.server).json("PUT", f"/v1/{path}?token={token}", body)

    def allow(self, name, *callers):
        sources = [{"Name": caller, "Action": "allow"} for caller in ("audit", *callers)]
        self.put("config", {"Kind": "service-intentions", "Name": name, "Sources": sources})

    def create_token(self, name):
        """A service keeps its secret, as if its token came back with a restore."""
        secret = self.tokens[name]["SecretID"] if name in self.tokens else str(uuid.uuid4())
        body = {"SecretID": secret, "ServiceIdentities": [{"ServiceName": name}], "Policies": [{"Name": "agents"}]}
        self.tokens[name] = self.put("acl/token", body)

    def delete_token(self, name):
        self.server.json("DELETE", f"/v1/acl/token/{self.tokens[name]['AccessorID']}?token={ROOT}")

    def start(self, *names, grpc_ports=()):
        """Start services whose own tokens register them, too."""
        self.put("acl/policy", {"Name": "agents", "Rules": 'agent_prefix "" { policy = "read" }'})
        self.put("config", {"Kind": "service-defaults", "Name": "http", "Protocol": "http"})
        self.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
        plain_callers = {"MutualTLSMode": "permissive", "EnvoyExtensions": [{"Name": "lictor/plain-callers"}]}
        self.put("config", {"Kind": "service-defaults", "Name": "split", **plain_callers})
        for name in names:
            self.allow(name, "till")
            self.create_token(name)
            self.services[name], self.ports[name] = Service(name), free_ports(1)[0]
            self.callback(self.services[name].shutdown)
            self.register(name)
            agent, flags = self.client, ["-host" if name == "host" else f"-sidecar-for={name}"]
            if name == "pod":
                agent, flags = self.server, ["-node-name=k1", "-proxy-id=pod-sidecar-proxy"]
            flags.append(f"-token={self.tokens[name]['SecretID']}")
            if name == "built-in":
                self.built_in = self.enter_context(agent.running("connect", "proxy", *flags))
                continue
            own_port = agent.ports["grpc"]
            agent.ports["grpc"] = dict(grpc_ports).get(name, own_port)
            self.meshes[agent].envoy(name, *flags)
            agent.ports["grpc"] = own_port
        self.until(lambda: self.list_passing() == set(names))
        assert self.status("-wait").returncode == 0

    def register(self, name):
        port, behind = self.ports[name], self.services[name].server_port
        if name == "pod":
            proxy = {"DestinationServiceName": name, "LocalServicePort": behind}
            service = {"Kind": "connect-proxy", "Service": "pod-sidecar-proxy", "Port": port, "Proxy": proxy}
            row = {**service, "ID": "pod-sidecar-proxy", "Meta": {"pod-uid": "1"}}
            self.put("catalog/register", {"Node": "k1", "Address": "127.0.0.1", "Service": row})
        else:
            sidecar = {"Port": port, "Checks": [{"TCP": f"127.0.0.1:{behind}", "Interval": "1s"}]}
            body = {"Name": name, "Port": behind, "Connect": {"SidecarService": sidecar}}
            self.client.until(
                lambda: not self.put("agent/service/register", body, self.client, self.tokens[name]["SecretID"])
            )

    def passes(self, name):
        try:
            with self.tls.wrap_socket(socket.create_connection(("127.0.0.1", self.ports[name]), 5)) as connection:
                connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                return connection.recv(12) == b"HTTP/1.1 200"
        except OSError:
            return False

    def list_passing(self):
        return set(filter(self.passes, self.ports))

    def assert_nothing_closes(self):
        end = time.monotonic() + TIME_TO_CLOSE
        while time.monotonic() < end:
            assert self.list_passing() == self.ports.keys(), self.describe()
            time.sleep(0.5)

    def status(self, *flags):
        return self.server.cli("connect", "status", f"-token={ROOT}", *flags)

    def list_fields(self, *fields):
        rows = self.get("connect/proxies")["Proxies"]
        return {row["Service"]: tuple(row[field] for field in fields) for row in rows}

    def list_healthy(self):
        return {name for name in self.ports if self.get(f"health/connect/{name}?passing")}

    def describe(self):
        failing = [(row["CheckID"], row["Output"]) for row in self.get("health/state/critical")]
        logs = (agent.log.read_text()[-1000:] for agent in (self.server, self.client))
        return "\n".join((self.status().stdout, str(failing), *logs))

    def until(self, condition):
        return until(condition, 90, logs=self.describe)


@pytest.fixture
def datacenter(tmp_path):
    with Datacenter(tmp_path) as made:
        yield made


@pytest.mark.parametrize("restarts", [False, True])
def test_a_proxy_without_its_token_closes_at_a_denial_and_not_before(datacenter, restarts):
    datacenter.start(*PLANES)
    assert set(datacenter.list_fields("State").values()) == {("current",)}
    for name in PLANES:
        datacenter.delete_token(name)
    if restarts:  # The server then knows the Pod only by its ticket.
        for agent in (datacenter.client, datacenter.server):
            agent.stop()
            agent.start()
            agent.ready()
    for name in PLANES:
        datacenter.allow(name, "till", "another")
    datacenter.assert_nothing_closes()
    datacenter.until(lambda: datacenter.list_fields("State") == dict.fromkeys(PLANES, ("disconnected",)))
    datacenter.until(lambda: all("ACL not found" in row[0] for row in datacenter.list_fields("Reason").values()))
    explanation = datacenter.server.cli("explain", f"-token={ROOT}", "http", "tcp").stdout
    assert "keeps its last configuration" in explanation and "is not connected" not in explanation
    refusal = "the proxy of tcp gets no changes, as its token is refused"
    datacenter.until(lambda: refusal in datacenter.client.cli("check", f"-token={ROOT}").stdout)

    for name in PLANES:
        datacenter.allow(name)
    datacenter.until(lambda: not datacenter.list_passing())
    closed = {name: ([port], False) for name, port in datacenter.ports.items()}
    datacenter.until(lambda: datacenter.list_fields("ClosedPorts", "AdmitsDenied") == closed)
    datacenter.until(lambda: not datacenter.list_healthy())
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", datacenter.ports["split"]), 5)
    check = datacenter.server.cli("check", f"-token={ROOT}")
    assert check.returncode == 1 and f"has closed its port {datacenter.ports['pod']}" in check.stdout

    for name in PLANES:
        datacenter.allow(name, "till")
        datacenter.create_token(name)
    assert datacenter.status("-wait").returncode == 0, datacenter.describe()
    datacenter.until(lambda: datacenter.list_passing() == datacenter.list_healthy() == set(PLANES))
    time.sleep(2 * SCAN_INTERVAL)  # The agent reads all rules again when it saves them.
    assert datacenter.status("-wait", "-timeout=20s").returncode == 0, datacenter.describe()


def test_a_proxy_whose_token_has_lost_its_right_closes_at_a_denial_and_not_before(datacenter):
    def set_identities(choose):
        for name, token in datacenter.tokens.items():
            identities = [{"ServiceName": choose(name)}]
            datacenter.put(f"acl/token/{token['AccessorID']}", {**token, "ServiceIdentities": identities})

    datacenter.start(*PLANES)
    set_identities(lambda name: "another")
    datacenter.assert_nothing_closes()
    for name in PLANES:
        datacenter.allow(name)
    datacenter.until(lambda: not datacenter.list_passing())

    set_identities(lambda name: name)
    for name in PLANES:
        datacenter.allow(name, "till")
    datacenter.until(lambda: datacenter.list_passing() == datacenter.list_healthy() == set(PLANES))


def test_the_rules_that_a_proxy_had_with_an_earlier_token_no_longer_count(datacenter):
    datacenter.start("tcp")
    mesh = datacenter.meshes[datacenter.client]
    datacenter.delete_token("tcp")
    datacenter.until(lambda: "ACL not found" in datacenter.list_fields("Reason")["tcp"][0])
    time.sleep(2 * REFERENCE_DELAY)  # Its rules are being compared by then.
    mesh.envoys["tcp"].kill()
    mesh.envoy("tcp", "-sidecar-for=tcp", f"-token={ROOT}")
    datacenter.allow("tcp")
    assert datacenter.status("-wait").returncode == 0
    time.sleep(2 * GRACE_PERIOD + 3)
    mesh.envoys["tcp"].kill()
    datacenter.until(lambda: datacenter.list_fields("State") == {"tcp": ("disconnected",)})
    assert datacenter.list_fields("AdmitsDenied", "IsDiverted") == {"tcp": (False, False)}


def test_a_second_process_with_a_refused_token_is_not_hidden_by_a_current_one(datacenter):
    datacenter.start("tcp")
    datacenter.meshes[datacenter.client].envoy("second", "-sidecar-for=tcp", f"-token={ROOT}")
    assert datacenter.status("-wait").returncode == 0
    datacenter.delete_token("tcp")
    datacenter.until(lambda: "a second process runs as this proxy" in datacenter.list_fields("Reason")["tcp"][0])
    datacenter.allow("tcp")
    datacenter.until(lambda: not any(datacenter.passes("tcp") for _ in range(20)))
    assert datacenter.status("-wait", "-timeout=3s").returncode == 1
    assert datacenter.list_healthy() == {"tcp"}
    datacenter.meshes[datacenter.client].envoys["tcp"].terminate()
    assert datacenter.status("-wait", "-timeout=90s").returncode == 0, datacenter.describe()


def test_two_processes_with_the_same_token_both_close_their_port(datacenter):
    def is_listening(name):
        with urllib.request.urlopen(f"http://127.0.0.1:{mesh.admin[name]}/listeners", timeout=10) as response:
            return b"public_listener" in response.read()

    datacenter.start("tcp")
    datacenter.allow("tcp", "till", "batch")  # Only the first process will have a retired chain.
    assert datacenter.status("-wait").returncode == 0
    mesh = datacenter.meshes[datacenter.client]
    mesh.envoy("second", "-sidecar-for=tcp", f"-token={datacenter.tokens['tcp']['SecretID']}")
    until(lambda: is_listening("second"))
    datacenter.delete_token("tcp")
    datacenter.until(lambda: "refused" in datacenter.list_fields("Reason")["tcp"][0])
    datacenter.allow("tcp")
    until(lambda: not (is_listening("tcp") or is_listening("second")), 60)
    assert not datacenter.passes("tcp")


def test_callers_are_led_away_from_a_proxy_that_is_cut_off(datacenter):
    relays = {"tcp": Relay(datacenter.client.ports["grpc"]), "pod": Relay(datacenter.server.ports["grpc"])}
    datacenter.start("tcp", "pod", "http", grpc_ports={name: relay.port for name, relay in relays.items()})
    for relay in relays.values():
        relay.close()
    datacenter.client.stop()  # It must remember what its proxy has.
    datacenter.client.start()
    states = {"tcp": ("disconnected",), "pod": ("disconnected",), "http": ("current",)}
    datacenter.until(lambda: datacenter.list_fields("State") == states)
    assert datacenter.status("-wait", "-timeout=1s").returncode == 1
    assert datacenter.status("-wait", "-skip-disconnected").returncode == 0
    datacenter.until(lambda: datacenter.list_healthy() == states.keys())

    for name in relays:
        datacenter.allow(name)
    datacenter.until(lambda: datacenter.list_healthy() == {"http"})
    marks = {"tcp": (True, True), "pod": (True, True), "http": (False, False)}
    assert datacenter.list_fields("AdmitsDenied", "IsDiverted") == marks
    check = datacenter.client.json("GET", f"/v1/agent/checks?token={ROOT}")["_proxy_outdated:tcp-sidecar-proxy"]
    assert check["ServiceID"] == "tcp-sidecar-proxy"  # That of a node would take its other services out, too.
    assert datacenter.status("-wait", "-skip-disconnected", "-timeout=1s").returncode == 1
    metrics = "agent/metrics"
    gauges = lambda: {item["Name"]: item["Value"] for item in datacenter.get(metrics)["Gauges"]}  # noqa: E731
    datacenter.until(lambda: any(name.endswith("admitting_denied") and value == 2 for name, value in gauges().items()))

    for name in relays:
        datacenter.allow(name, "till")
    datacenter.until(lambda: datacenter.list_healthy() == states.keys())


def test_deregistered_proxies_do_not_bypass_later_rules(datacenter):
    datacenter.start("tcp", "http", "pod")
    for name in ("tcp", "http"):
        datacenter.put(f"agent/service/deregister/{name}", None, datacenter.client)
    datacenter.put("catalog/deregister", {"Node": "k1", "ServiceID": "pod-sidecar-proxy"})
    for agent in (datacenter.client, datacenter.server):
        agent.stop()
        agent.start()
        agent.ready()
    datacenter.assert_nothing_closes()

    target = {"Target": {"URI": f"127.0.0.1:{free_ports(1)[0]}"}}
    guard = {
        "Name": "builtin/ext-authz",
        "Arguments": {"ProxyType": "connect-proxy", "Config": {"GrpcService": target}},
    }
    datacenter.put(
        "config", {"Kind": "service-defaults", "Name": "http", "Protocol": "http", "EnvoyExtensions": [guard]}
    )
    datacenter.allow("tcp")
    datacenter.allow("pod")
    datacenter.until(lambda: not datacenter.list_passing())


def test_waiting_ends_only_once_every_proxy_has_the_change(datacenter):
    datacenter.start(*PLANES)
    for callers in ((), ("till",), ()):
        for name in PLANES:
            datacenter.allow(name, *callers)
        done = datacenter.status("-wait")
        assert (done.returncode, done.stdout) == (0, "6 of 6 proxies are current.\n")
        assert datacenter.list_passing() == (set(PLANES) if callers else set())

    envoy = datacenter.meshes[datacenter.server].envoys["pod"]
    envoy.send_signal(signal.SIGSTOP)
    try:
        datacenter.allow("pod", "till")
        done = datacenter.status("-wait", "-timeout=4s", "-format=json")
        assert done.returncode == 1 and "not all proxies are up to date after 4s" in done.stderr
        assert [(row["ID"], row["State"]) for row in json.loads(done.stdout)] == [("pod-sidecar-proxy", "behind")]
        assert datacenter.status("-wait", "-service=tcp").returncode == 0
    finally:
        envoy.send_signal(signal.SIGCONT)
    assert datacenter.status("-wait").returncode == 0 and datacenter.list_passing() == {"pod"}
    assert "has no proxy" in datacenter.status("-wait", "-service=typo").stderr

    datacenter.built_in.kill()  # For its agent, that is like a lost connection.
    datacenter.allow("built-in", "till")
    assert datacenter.status("-wait", "-service=built-in", "-timeout=3s").returncode == 1


def test_a_token_confirms_no_change_for_proxies_that_may_be_hidden_from_it(datacenter):
    def wait(name, rules, *flags):
        datacenter.put("acl/policy", {"Name": name, "Rules": rules})
        token = datacenter.put("acl/token", {"Policies": [{"Name": name}]})["SecretID"]
        return datacenter.server.cli("connect", "status", "-wait", f"-token={token}", *flags)

    datacenter.start("tcp")
    assert datacenter.server.cli("namespace", "create", "-name=prod", f"-token={ROOT}").returncode == 0
    nodes, services = 'node_prefix "" { policy = "read" }\n', 'service_prefix "" { policy = "read" }\n'
    assert "may see none" in wait("operator", 'operator = "read"').stderr
    refused = wait("one-namespace", nodes + services)
    assert refused.returncode == 1 and "may be hidden" in refused.stderr
    assert wait("narrowed", nodes + services, "-namespace=default").returncode == 0
    assert wait("one-service", nodes + 'service "tcp" { policy = "read" }', "-service=tcp").returncode == 0
    assert wait("all", nodes + 'namespace_prefix "" {\n' + services + "}").returncode == 0


def test_a_rejection_shows_with_the_port_that_it_closes(datacenter):
    datacenter.start("tcp")
    logs = {"Enabled": True, "Type": "file", "Path": str(datacenter.folder / "missing" / "log")}
    datacenter.put("config", {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
    datacenter.until(lambda: datacenter.list_fields("State", "ClosedPorts") == {"tcp": ("rejecting", None)})
    assert "missing/log" in datacenter.status().stdout and datacenter.passes("tcp")
    reader = datacenter.server.cli("connect", "status", f"-token={HOST}").stdout
    assert "rejecting" in reader and "missing/log" not in reader

    datacenter.allow("tcp")
    datacenter.until(lambda: datacenter.list_fields("ClosedPorts") == {"tcp": ([datacenter.ports["tcp"]],)})
    assert datacenter.server.cli("check", f"-token={ROOT}").returncode == 1
    datacenter.put("config", {"Kind": "proxy-defaults", "Name": "global"})
    datacenter.until(lambda: datacenter.list_fields("State", "ClosedPorts") == {"tcp": ("current", None)})
