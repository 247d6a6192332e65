"""Every route, RPC method, gRPC method and DNS form, with the token of another namespace: nothing seen or changed.

The operator makes each read first, so that the stranger meets warm caches, and so that it is known to find something.
"""

import base64
import itertools
import re

import grpc
import pytest
from dnslib import DNSRecord

from model.errors import RpcError
from model.methods import METHODS
from model.structs.base import Query
from rpc.pool import Pool
from tests.server.endpoints.grpc.channel import rpc_port_channel
from tests.system.namespaces.teams import (
    ROOT,
    Cluster,
    address,
    dump,
    mark,
    shared_cluster,
)
from tests.system.namespaces.walk import (
    OPERATIONS,
    PEERING,
    SUBSCRIBE,
    bodies_of,
    build,
    fill_path,
    first_answer,
    grpc_requests,
    list_operations,
    query_of,
    signing_request,
    values_of,
)

pytestmark = pytest.mark.timeout(600)

WALKS = [("staging", "prod"), ("staging", "default"), ("default", "prod")]
"""The namespace of the stranger's token, and the one that it tries to reach."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("teams"), 138) as made:
        yield made


class Witness:
    """Notes which calls show a namespace's values to the operator, and which to a stranger."""

    def __init__(self, cluster: Cluster, own: str, other: str) -> None:
        self.stranger, self.victim = cluster.teams[own], cluster.teams[other]
        word = mark(other)
        self._values = word, base64.b64encode(word.encode()).decode(), address(other), self.victim.secret
        self.agents = cluster.agents if (own, other) == WALKS[0] else cluster.agents[WALKS.index((own, other)) :][:1]
        """Where HTTP requests go: the first walk is at all agents, each further one at another."""
        self.shown: set[str] = set()
        self.leaks: dict[str, str] = {}

    def note(self, call: str, token: str, answer: str, details: object = "") -> None:
        if any(value in answer for value in self._values):
            if token == ROOT:
                self.shown.add(call)
            else:
                self.leaks.setdefault(call, f"{details}: {answer[:300]}")


@pytest.fixture(params=WALKS, ids="-to-".join)
def witness(request, cluster):
    witness = Witness(cluster, *request.param)
    before = dump(cluster, witness.victim.namespace)
    yield witness
    assert witness.leaks == {}
    assert dump(cluster, witness.victim.namespace) == before


# HTTP

SHOWN_BY_HTTP = (
    *("/v1/kv", "/v1/session/", "/v1/health/", "/v1/catalog/", "/v1/discovery-chain/", "/v1/config/{kind}"),
    *("/v1/acl/auth-m", "/v1/acl/binding", "/v1/acl/polic", "/v1/acl/role", "/v1/acl/tokens", "/v1/acl/token/{"),
    *("/v1/agent/service", "/v1/agent/checks", "/v1/agent/health/", "/v1/query/{id}/execute", "/v1/internal/ui/node"),
    *("/v1/connect/intentions/{id}", "/v1/connect/intentions/match", "/v1/internal/ui/service"),
    *("/v1/internal/ui/follow", "/v1/internal/ui/mesh", "/v1/agent/connect/proxy-state/", "/v1/namespace"),
)
"""The reads that must show the operator something, apart from `ABOUT_NODES`."""
ABOUT_NODES = ("/v1/catalog/datacenters", "/v1/catalog/nodes")
SECRET_REFUSED = ("/v1/agent/connect/ca/leaf/", "/v1/agent/connect/tap/")
"""Their answers have no value of the namespace, and must be refused."""


def ways_to_name(namespace: str) -> list[tuple[str, dict[str, str]]]:
    return [(f"ns={namespace}", {}), ("", {"X-Consul-Namespace": namespace}), ("ns=*", {})]


def test_no_route_shows_anything(cluster, witness):
    victim, secret = witness.victim, witness.stranger.secret
    paths = [path for method, path in list_operations(cluster) if method == "GET" and path != "/v1/openapi.json"]
    for path, agent in itertools.product(paths, witness.agents):
        is_slow = path.endswith(("/monitor", "/stream", "/snapshot", "/host", "/check", "/keyring")) or "/tap/" in path
        for target, query in itertools.product(fill_path(path, victim), query_of(path, victim.namespace)):
            for naming, headers in (*ways_to_name(victim.namespace), (f"cached&ns={victim.namespace}", {}), ("", {})):
                url = f"{target}?{query}&{naming}"
                for token in (
                    (secret,) if is_slow else (ROOT, secret) if "/ui/" in path else (ROOT, ROOT, secret, secret)
                ):
                    status, text = agent.send("GET", url, token, **headers)
                    witness.note(path, token, text, url)
                    if token == secret and path.startswith(SECRET_REFUSED) and (naming or headers):
                        assert status in (400, 403), url
    expected = {path for path in paths if path.startswith(SHOWN_BY_HTTP) and path not in ABOUT_NODES}
    assert expected - witness.shown == set()


def test_no_route_changes_anything(cluster, witness):
    victim = witness.victim
    operations = [row for row in list_operations(cluster) if row[0] != "GET" and row[1] != "/v1/acl/logout"]
    for (method, path), agent in itertools.product(operations, witness.agents):
        bodies = [None] if method == "DELETE" else bodies_of(path, victim)
        for target, query, body in itertools.product(fill_path(path, victim), query_of(path, victim.namespace), bodies):
            ways = ways_to_name(victim.namespace)
            if victim.namespace in str(body) or re.search(r"[0-9a-f]{8}-", f"{target} {body}"):
                ways += [("", {}), (f"ns={witness.stranger.namespace}", {})]
            for naming, headers in ways:
                url = f"{target}?{query}&{naming}&enable=true"
                status, text = agent.send(method, url, witness.stranger.secret, body, **headers)
                witness.note(f"{method} {path}", witness.stranger.secret, text, (url, body))
                if body not in (None, {}) and naming == f"ns={victim.namespace}":
                    assert status != 400 or "name" in text.lower(), f"the walk's body is invalid: {url} {body} {text}"


# RPC

SHOWN_BY_RPC = ("KVS.Get", "KVS.List", "KVS.History", "Session.", "Health.", "Txn.Read", "DiscoveryChain.")
SHOWN_BY_RPC += ("Catalog.Node", "Catalog.Service", "ConfigEntry.Get", "Internal.Node", "Internal.ServiceDump")
SHOWN_BY_RPC += ("ACL.TokenRead", "ACL.PolicyRead", "ACL.RoleRead", "ACL.BindingRuleRead", "Intention.List")


async def test_no_rpc_method_shows_or_changes_anything(cluster, witness):
    victim, pool = witness.victim, Pool()
    csr = signing_request(cluster, victim.namespace)
    servers = [f"{server.agent.host}:{server.agent.ports['server']}" for server in cluster.agents[:2]]
    try:
        for (name, method), server in itertools.product(METHODS.items(), servers):
            is_read = issubclass(method.args, Query) and method.service != "Operator" and "Keyring" not in name
            is_read = is_read and name not in ("Internal.EventFire", "ACL.BootstrapTokens")
            members = ("kv", "service", "check", "session") if method.service == "Txn" else ("",)
            namings = (victim.namespace, "*", "") if is_read else (victim.namespace, "*")
            for op, member, named in itertools.product(OPERATIONS.get(method.service, ("",)), members, namings):
                for token, is_stale in itertools.product((ROOT, witness.stranger.secret), (False, True)):
                    if name == "ACL.Logout" or (not is_read and (token == ROOT or is_stale)):
                        continue
                    values = {**values_of(name, victim, csr), "namespace": named, "member": member, "op": op}
                    args = build(
                        method.args,
                        {**values, "verb": op, f"{method.args.__name__}.token": token} | {"allow_stale": is_stale},
                    )
                    try:
                        reply = await pool.call(server, name, args)
                    except RpcError as error:
                        reply = error.text
                    else:
                        assert "Sign" not in name, name
                    witness.note(name, token, repr(reply), args)
    finally:
        await pool.close()
    expected = {name for name in METHODS if name.startswith(SHOWN_BY_RPC)} - {"Session.Apply", "KVS.ListAt"}
    assert expected - witness.shown == set()


# gRPC and DNS


async def test_no_grpc_method_shows_anything(cluster, witness):
    namespace = witness.victim.namespace
    csr = signing_request(cluster, namespace)
    for connection, token in itertools.product(cluster.agents, (ROOT, witness.stranger.secret)):
        agent = connection.agent
        server = cluster.leader.agent if connection is cluster.client else agent
        async with (
            grpc.aio.insecure_channel(f"127.0.0.1:{agent.ports['grpc']}") as public,
            rpc_port_channel(server.ports["server"], server.host) as internal,
        ):
            for method, request in grpc_requests(namespace, csr, token, f"a{agent.host[-1]}").items():
                channel = internal if method.startswith((SUBSCRIBE, PEERING)) else public
                if token == ROOT and ("lictor" in method or "accesslog" in method or "peerstream" in method):
                    continue
                answer = await first_answer(channel, method, request, token, namespace)
                witness.note(method.rpartition("/")[2], token, answer)
                if method.endswith("/Sign") and connection is not cluster.client:
                    assert ("BEGIN CERTIFICATE" in answer) == (token == ROOT), answer
    assert witness.shown >= {"Subscribe", "Query", "DeltaAggregatedResources"}


def test_no_dns_name_shows_anything(cluster, witness):
    namespace = witness.victim.namespace
    places = f"{namespace}.ns", f"{namespace}.ns.default.ap", f"{namespace}.ns.dc1.dc", f"{namespace}.dc1"
    kinds = "web.service", "v1.web.service", "_web._v1.service", "web.connect", "web.ingress"
    names = [f"{kind}.{place}.consul" for kind in kinds for place in places]
    names += [f"in-{namespace}.query.consul", f"{'.'.join(address(namespace).split('.')[::-1])}.in-addr.arpa"]
    virtual = f"web.virtual.{namespace}.ns.consul"
    for token, connection in itertools.product((ROOT, witness.stranger.secret, ROOT), cluster.agents):
        connection.json("PUT", "/v1/agent/token/dns", {"Token": token})
        for name, _ in itertools.product((*names, virtual, "web.service.consul"), range(3)):
            question = DNSRecord.question(name, "PTR" if name.endswith("arpa") else "SRV" if name[0] == "_" else "A")
            answer = DNSRecord.parse(question.send("127.0.0.1", connection.agent.ports["dns"], timeout=10))
            witness.note(name, token, str(answer))
            if name == virtual or name.endswith("arpa"):
                assert bool(answer.rr) == (token == ROOT), name
    assert {name for name in names if "connect" not in name and "arpa" not in name} - witness.shown == set()
