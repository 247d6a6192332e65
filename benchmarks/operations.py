"""The CPU time of transactions, sessions, locks, logins and leaf certificates, compared with Consul.

Each cluster is one server and one client agent with ACLs, and with their data on disk. An operation is a sequence of
requests, which 16 clients send to the client agent, or to the server itself.
"""

import base64
import contextlib
import functools
import itertools
import json
import statistics
import time
from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from benchmarks.http import BELOW, LIMITS
from benchmarks.support.clusters import ConsulCluster, LictorCluster, eventually, request, running
from benchmarks.support.http_load import converse
from benchmarks.support.measure import Figure, alternate, precise_cpu_seconds

CLIENTS = 16
ROOT = "6b1f6c2e-0d0c-4a51-9a57-3f0d7f1c5e11"
SETTINGS: dict[str, Any] = {
    **LIMITS,
    "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}},
    "connect": {"enabled": True, "ca_config": {"csr_max_per_second": 0}},
}
Requests = Generator[bytes, bytes, None]
"""Yields requests, and is sent the body of each response."""
_numbers = itertools.count()


def _request(method: str, path: str, body: object = None, token: str = ROOT) -> bytes:
    data = b"" if body is None else json.dumps(body).encode()
    head = f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(data)}\r\n"
    return (head + (f"X-Consul-Token: {token}\r\n" if token else "") + "\r\n").encode() + data


def write_keys(count: int) -> Requests:
    """Set keys in one transaction."""
    number = next(_numbers)
    value = base64.b64encode(b"%0100d" % number).decode()
    keys = [f"txn/{number % 20}/{key}" for key in range(count)]
    yield _request("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key, "Value": value}} for key in keys])


def read_keys(count: int) -> Requests:
    """Get keys that `write_keys` has set, in one transaction."""
    keys = [f"txn/{next(_numbers) % 20}/{key}" for key in range(count)]
    yield _request("PUT", "/v1/txn", [{"KV": {"Verb": "get", "Key": key}} for key in keys])


def write_instance() -> Requests:
    """Set a node, an instance and its check in one transaction."""
    number = next(_numbers)
    node = f"n{number % 200}"
    check = {"Node": node, "CheckID": "c", "Name": "c", "Status": "passing", "ServiceID": "web", "Output": str(number)}
    service = {"ID": "web", "Service": "web", "Port": 80, "Meta": {"n": str(number)}}
    operations = [
        {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.0.0.1"}}},
        {"Service": {"Verb": "set", "Node": node, "Service": service}},
        {"Check": {"Verb": "set", "Check": check}},
    ]
    yield _request("PUT", "/v1/txn", operations)


def use_session(locks: int = 0, renewals: int = 0) -> Requests:
    """Create a session, renew it, acquire and release a key with it, and destroy it."""
    session = json.loads((yield _request("PUT", "/v1/session/create", {"TTL": "30s", "LockDelay": "0s"})))["ID"]
    for _ in range(renewals):
        yield _request("PUT", f"/v1/session/renew/{session}")
    key = f"locks/{next(_numbers) % 1000}"
    for verb in ("acquire", "release") * locks:
        if (yield _request("PUT", f"/v1/kv/{key}?{verb}={session}", "holder")).strip() != b"true":
            raise RuntimeError(f"cannot {verb} {key}")
    yield _request("PUT", f"/v1/session/destroy/{session}")


@functools.cache
def _issuer_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


@functools.cache
def _sign_jwt(subject: str) -> str:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    now = int(time.time())
    claims = {"iss": "issuer", "aud": "cluster", "sub": subject, "nbf": now, "exp": now + 86400}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(_issuer_key().sign(signed, padding.PKCS1v15(), hashes.SHA256()))).decode()


def log_in() -> Requests:
    """Log in with a JSON Web Token, and log out."""
    body = {"AuthMethod": "jwt", "BearerToken": _sign_jwt(f"service-{next(_numbers) % 200}")}
    token = json.loads((yield _request("POST", "/v1/acl/login", body, token="")))["SecretID"]
    yield _request("POST", "/v1/acl/logout", token=token)


def get_certificate() -> Requests:
    """Get the leaf certificate of a new service: the agent makes a key and a request, and the server signs it."""
    yield _request("GET", f"/v1/agent/connect/ca/leaf/service-{next(_numbers)}")


class Row(NamedTuple):
    """One operation, and how often a round repeats it."""

    name: str
    operation: Callable[[], Requests]
    count: int


ROWS = (
    Row("a transaction that sets 4 keys", functools.partial(write_keys, 4), 320),
    Row("a transaction that sets 64 keys", functools.partial(write_keys, 64), 80),
    Row("a transaction that gets 16 keys", functools.partial(read_keys, 16), 320),
    Row("a transaction that sets a node, an instance and a check", write_instance, 240),
    Row("a session is created and destroyed", use_session, 320),
    Row("the same with 10 renewals", functools.partial(use_session, renewals=10), 96),
    Row("the same with a lock that is taken 5 times", functools.partial(use_session, locks=5), 64),
    Row("a login with a JWT, and its logout", log_in, 160),
    Row("a leaf certificate", get_certificate, 96),
)


def prepare(cluster: LictorCluster) -> None:
    """Wait until a cluster is ready for all operations, and create the auth method."""

    def send(member: int, method: str, path: str, body: object = None) -> None:
        data, headers = json.dumps(body).encode() if body else None, {"X-Consul-Token": ROOT}
        eventually(lambda: request(cluster.http[member], method, path, data, 30.0, **headers)[0] == 200, path)

    key = _issuer_key().public_key()
    pem = key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
    claims = {"BoundIssuer": "issuer", "BoundAudiences": ["cluster"], "ClaimMappings": {"sub": "name"}}
    method = {"Name": "jwt", "Type": "jwt", "Config": {"JWTValidationPubKeys": [pem], **claims}}
    rule = {"AuthMethod": "jwt", "BindType": "service", "BindName": "${value.name}", "Selector": "value.name != admin"}
    send(0, "PUT", "/v1/acl/auth-method", method)
    send(0, "PUT", "/v1/acl/binding-rule", rule)
    for member in (0, 1):
        send(member, "PUT", "/v1/session/create")
        send(member, "GET", "/v1/agent/connect/ca/leaf/first")


async def cost(cluster: LictorCluster, member: int, row: Row) -> list[float]:
    """Return the CPU microseconds of the server and of the client agent for an operation that is sent to a member."""
    before = list(map(precise_cpu_seconds, cluster.pids))
    await converse(cluster.http[member], row.operation, row.count, CLIENTS)
    after = map(precise_cpu_seconds, cluster.pids)
    return [(end - start) / row.count * 1e6 for start, end in zip(before, after, strict=True)]


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more rounds."""
    return await table(9 if full else 3)


async def table(turns: int, rows: Sequence[Row] = ROWS) -> list[Figure]:
    """Return the medians over `turns` rounds: the server alone, and each agent when the client agent is asked."""
    figures = []
    with contextlib.ExitStack() as stack:
        programs = [LictorCluster, ConsulCluster] if ConsulCluster.installed() else [LictorCluster]
        clusters = [stack.enter_context(running(program(1, 1, **SETTINGS))) for program in programs]
        for cluster in clusters:
            prepare(cluster)
            await cost(cluster, 0, ROWS[1])  # The keys that are read.
        for row, member in itertools.product(rows, (0, 1)):
            measures = [functools.partial(cost, cluster, member, row) for cluster in clusters]
            await alternate(measures, 1)
            results = await alternate(measures, turns)
            for agent, label in enumerate(("server, for a client agent", "client agent") if member else ("server",)):
                ours, *theirs = (statistics.median(costs[agent] for costs in rounds) for rounds in results)
                other, name = (theirs[0], clusters[1].label) if theirs else (None, "")
                figures.append(Figure(f"{label}: {row.name}", ours, "us", other, name, BELOW))
    return figures
