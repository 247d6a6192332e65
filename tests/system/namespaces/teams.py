"""A cluster whose namespaces are filled with equal names. Every value says whose it is."""

import http.client
import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from cryptography.hazmat.primitives import serialization

from mesh.identity.certificates import generate_key
from tests.support.cluster import start_all
from tests.support.process import Agent, free_ports

ROOT = "00000000-0000-0000-0000-00000000aaaa"
NAMESPACES = ("default", "prod", "staging")
PUBLIC_KEY = (
    generate_key()
    .public_key()
    .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    .decode()
)
TEAM_RULES = """
acl = "write"
key_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" intentions = "write" }
node_prefix "" { policy = "read" }
"""


def mark(namespace: str) -> str:
    """The word in all values of a namespace, and in the names that only it has."""
    return f"private{namespace}"


def address(namespace: str) -> str:
    return f"10.77.{NAMESPACES.index(namespace)}.7"


class Connection:
    """A persistent connection to an agent, so that repeated requests reach its cache of responses."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self._http = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=30)

    def send(self, method: str, target: str, token: str = ROOT, body: Any = None, **headers: str) -> tuple[int, str]:
        """Return the status and the body; of a stream, what comes within a moment."""
        raw = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        self._http.request(method, target, raw, {"X-Consul-Token": token, **headers})
        socket, response = self._http.sock, self._http.getresponse()
        if not response.chunked:
            return response.status, response.read().decode(errors="replace")
        socket.settimeout(0.15)
        data = b""
        try:
            while len(data) < 1 << 20 and (part := response.read1()):
                data += part
        except TimeoutError:
            pass
        self._http.close()
        return response.status, data.decode(errors="replace")

    def json(self, method: str, target: str, body: Any = None) -> Any:
        status, text = self.send(method, target, body=body)
        assert status == 200, (method, target, status, text)
        return json.loads(text) if text else None

    def close(self) -> None:
        self._http.close()


class Team(NamedTuple):
    """The IDs of a namespace's rows; `secret` is that of a token that may do everything in it."""

    namespace: str
    secret: str
    token: str
    policy: str
    role: str
    rule: str
    session: str
    intention: str
    query: str


class Cluster(NamedTuple):
    leader: Connection
    follower: Connection
    client: Connection
    teams: dict[str, Team]

    @property
    def agents(self) -> tuple[Connection, ...]:
        return self.leader, self.follower, self.client


def entries(word: str) -> list[dict[str, Any]]:
    meta = {"Meta": {"owner": word}}
    listener = {"Port": 8080, "Protocol": "http"}
    return [
        {"Kind": "service-defaults", "Name": "web", "Protocol": "http", **meta},
        {"Kind": "service-resolver", "Name": "web", "Subsets": {word: {}}, "DefaultSubset": word, **meta},
        {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": word, "Action": "allow"}], **meta},
        {"Kind": "ingress-gateway", "Name": "in", "Listeners": [{**listener, "Services": [{"Name": "web"}]}], **meta},
        {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": word}, {"Name": "db"}], **meta},
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": word, **listener}], **meta},
    ]


def auth_method(word: str) -> dict[str, Any]:
    config = {"JWTValidationPubKeys": [PUBLIC_KEY], "JWTSupportedAlgs": ["ES256"]}
    return {"Name": "shared", "Type": "jwt", "Description": word, "Config": config}


def _fill(leader: Connection, agents: list[Connection], namespace: str) -> Team:
    word = mark(namespace)

    def put(path: str, body: Any, method: str = "PUT", at: Connection = leader) -> Any:
        return at.json(method, f"/v1/{path}?ns={namespace}", body)

    common = {"Address": address(namespace), "Port": 80, "Tags": ["v1", word], "Meta": {"owner": word}}
    kinds = {"web": "", "db": "", word: "", "in": "ingress-gateway", "out": "terminating-gateway"}
    for name, kind in kinds.items():
        check = {"CheckID": f"{name}-up", "ServiceID": name, "Status": "passing", "Output": word}
        service = {"Service": name, "Kind": kind, **common}
        put("catalog/register", {"Node": "n1", "Address": "10.0.0.1", "Service": service, "Check": check})
    upstream = {"DestinationName": word, "LocalBindPort": 9191}
    sidecar = {"SidecarService": {"Proxy": {"Upstreams": [upstream]}}}
    for agent in agents:
        check = {"CheckID": "web-up", "TTL": "1h", "Status": "passing", "Notes": word}
        put("agent/service/register", {"Name": "web", "Check": check, "Connect": sidecar, **common}, at=agent)
    for key in ("k", f"k/{word}"):
        put(f"kv/{key}", word.encode())
    for entry in entries(word):
        put("config", entry)
    policy = put("acl/policy", {"Name": "shared", "Description": word, "Rules": TEAM_RULES})["ID"]
    role = put("acl/role", {"Name": "shared", "Description": word, "Policies": [{"ID": policy}]})["ID"]
    token = put("acl/token", {"Description": word, "Roles": [{"ID": role}]})
    put("acl/auth-method", auth_method(word))
    rule = put("acl/binding-rule", {"AuthMethod": "shared", "BindType": "role", "BindName": word})["ID"]
    session = put("session/create", {"Name": word, "Node": "n1", "NodeChecks": []})["ID"]
    intention = put("connect/intentions", {"SourceName": word, "DestinationName": "db", "Action": "deny"}, "POST")
    query = put("query", {"Name": f"in-{namespace}", "Service": {"Service": "web", "Namespace": namespace}}, "POST")
    return Team(
        namespace, token["SecretID"], token["AccessorID"], policy, role, rule, session, intention["ID"], query["ID"]
    )


def dump(cluster: Cluster, namespace: str) -> dict[str, Any]:
    """Return all that a namespace has, with its indexes."""
    paths = (
        *("kv/?recurse&", "session/list?", "catalog/node-services/n1?", "health/node/n1?", f"namespace/{namespace}?"),
        *("acl/tokens?", "acl/policies?", "acl/roles?", "acl/auth-methods?", "acl/binding-rules?", "query?"),
        *(f"config/{entry['Kind']}?" for entry in entries("") if entry["Kind"] != "api-gateway"),
    )
    rows = {path: cluster.leader.json("GET", f"/v1/{path}ns={namespace}") for path in paths}
    for number, agent in enumerate(cluster.agents):
        checks = agent.json("GET", f"/v1/agent/checks?ns={namespace}")
        rows[f"checks at {number}"] = {name: check for name, check in checks.items() if "sidecar" not in name}
        services = agent.json("GET", f"/v1/agent/services?ns={namespace}")
        rows[f"services at {number}"] = {name: (row["Port"], row["Meta"]) for name, row in services.items()}
    return rows


@contextmanager
def shared_cluster(
    folder: Path, network: int, program: tuple[str, ...] = Agent.program, **more: Any
) -> Iterator[Cluster]:
    """Two servers and a client at 127.0.NETWORK.1 to 3, which deny by default and have `more` settings."""
    lan, server_port, *grpc_ports = free_ports(5)
    agents = []
    for number, grpc_port in enumerate(grpc_ports, 1):
        tokens = {"agent": ROOT, "dns": ROOT}
        settings: dict[str, Any] = {"server": True, "bootstrap_expect": 2} if number < 3 else {}
        settings |= {
            "node_name": f"a{number}",
            "data_dir": str(folder / f"a{number}" / "data"),
            "retry_join": [f"127.0.{network}.1:{lan}"],
            "retry_interval": "200ms",
            "ports": {"serf_lan": lan, "server": server_port, "grpc": grpc_port},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {**tokens, "initial_management": ROOT}},
        }
        agents.append(Agent(folder / f"a{number}", [], settings | more, host=f"127.0.{network}.{number}"))
        agents[-1].program = program
    connections = [Connection(agent) for agent in agents]
    try:
        start_all(agents)
        first = connections[0]
        first.agent.until(lambda: len(first.json("GET", "/v1/catalog/nodes")) == 3)
        first.agent.until(lambda: first.json("GET", "/v1/connect/ca/roots")["Roots"])
        if not first.json("GET", "/v1/status/leader").startswith(f"{first.agent.host}:"):
            connections[:2] = connections[1::-1]
        leader = connections[0]
        leader.json("PUT", "/v1/operator/retention", {"KeyHistoryBytes": 1 << 20})
        for namespace in NAMESPACES:
            leader.json("PUT", "/v1/namespace", {"Name": namespace, "Description": mark(namespace)})
        teams = {namespace: _fill(leader, connections, namespace) for namespace in NAMESPACES}
        leader.agent.until(lambda: len(leader.json("GET", "/v1/catalog/service/web-sidecar-proxy?ns=*")) == 9)
        yield Cluster(*connections, teams)
    finally:
        for connection in connections:
            connection.close()
            if connection.agent.process is not None:
                connection.agent.stop(signal.SIGKILL)
