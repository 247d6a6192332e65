"""The socket of an agent with ACLs, called by the client that is generated from the standard's file."""

import contextlib
import json
import os
import socket
import ssl

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_der_private_key
from grpc import StatusCode
from spiffe._proto import workload_pb2 as messages
from spiffe._proto.workload_pb2_grpc import SpiffeWorkloadAPIStub

from agent.workload_api.listener import MAX_CALLS, MAX_CONNECTIONS, MAX_STRANGERS
from tests.mesh.spiffe.foreign_domain import ForeignDomain
from tests.support.process import denying
from tests.support.waiting import until

ROOT, ME = "10000000-0000-4000-8000-000000000001", {"User": str(os.getuid())}
OPTIONS = {"metadata": [("workload.spiffe.io", "true")], "timeout": 100}
ALLOW_WEB = {"Name": "web", "Action": "allow"}
SVIDS = messages.X509SVIDRequest()


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder, acl = tmp_path_factory.mktemp("api"), {"tokens": {"initial_management": ROOT}}
    with denying(folder, acl, workload_api={"socket": str(folder / "run/socket")}) as agent:
        until(lambda: agent.json("GET", "/v1/connect/ca/bundle"))
        yield agent
        assert "Traceback" not in agent.log.read_text()
        assert agent.stop() == 0 and not (folder / "run/socket").exists()


class Client(contextlib.ExitStack):
    def __init__(self, agent):
        super().__init__()
        self.agent, self.path = agent, str(agent.folder / "run/socket")
        self.api = self.connect()

    def connect(self):
        channel = grpc.insecure_channel(f"unix://{self.path}", [("grpc.use_local_subchannel_pool", 1)])
        return SpiffeWorkloadAPIStub(self.enter_context(channel))

    def connect_idly(self):
        connection = self.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(60)
        connection.connect(self.path)
        assert connection.recv(1)
        return connection

    def manage(self, method, path, body=None):
        return self.agent.json(method, f"/v1/{path}?token={ROOT}", body)

    def register(self, name, token=ROOT, **fields):
        self.agent.json("PUT", f"/v1/agent/service/register?token={token}", {"Name": name, "Identity": ME, **fields})
        query = f"token={ROOT}&ns={fields.get('Namespace', '')}".removesuffix("&ns=")
        self.callback(self.agent.request, "PUT", f"/v1/agent/service/deregister/{name}?{query}")

    def watch(self):
        return self.api.FetchX509SVID(SVIDS, **OPTIONS)

    def jwts(self, *audience, **fields):
        return self.api.FetchJWTSVID(messages.JWTSVIDRequest(audience=audience, **fields), **OPTIONS).svids


@pytest.fixture
def client(agent):
    with Client(agent) as client:
        yield client


@contextlib.contextmanager
def refused(code, text):
    with pytest.raises(grpc.RpcError) as caught:
        yield
    assert caught.value.code() == code and text in caught.value.details()


def hints(stream):
    return [svid.hint for svid in next(stream).svids]


def test_all_methods_respond_in_the_standards_forms(client):
    client.register("web")
    roots = client.manage("GET", "connect/ca/roots")
    domain, root = f"spiffe://{roots['TrustDomain']}", ssl.PEM_cert_to_DER_cert(roots["Roots"][0]["RootCert"])
    (svid,) = next(client.watch()).svids
    assert (svid.spiffe_id, svid.hint, svid.bundle) == (f"{domain}/ns/default/dc/dc1/svc/web", "web", root)
    key = load_der_private_key(svid.x509_svid_key, None)
    assert key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()) == svid.x509_svid_key
    assert x509.load_der_x509_certificate(svid.x509_svid).public_key() == key.public_key()
    assert next(client.api.FetchX509Bundles(messages.X509BundlesRequest(), **OPTIONS)).bundles == {domain: root}

    (token,) = client.jwts("a", "b", spiffe_id=svid.spiffe_id)
    valid = client.api.ValidateJWTSVID(messages.ValidateJWTSVIDRequest(audience="b", svid=token.svid), **OPTIONS)
    assert valid.spiffe_id == token.spiffe_id == svid.spiffe_id and token.hint == "web"
    assert sorted(valid.claims) == ["aud", "exp", "iat", "sub"] and valid.claims["exp"] - valid.claims["iat"] == 300
    key_sets = next(client.api.FetchJWTBundles(messages.JWTBundlesRequest(), **OPTIONS)).bundles
    (jwk,) = json.loads(key_sets[domain])["keys"]
    assert jwk in client.agent.json("GET", "/v1/connect/ca/bundle")["keys"] and jwk["use"] == "jwt-svid"
    assert client.agent.json("GET", "/v1/connect/oidc/keys") == {"keys": [{**jwk, "use": "sig", "alg": "RS256"}]}


def test_a_stream_follows_the_registrations_and_ends_with_the_last(client):
    with refused(StatusCode.PERMISSION_DENIED, "no service of this agent"):
        next(client.watch())
    client.register("web")
    stream = client.watch()
    assert hints(stream) == ["web"]
    client.register("api")
    assert hints(stream) == ["api", "web"]
    client.register("api", Identity={**ME, "Unit": "other.service"})
    assert hints(stream) == ["web"]
    client.manage("PUT", "agent/service/deregister/web")
    with refused(StatusCode.PERMISSION_DENIED, "no service of this agent"):
        next(stream)


def test_an_identity_ends_with_the_token_of_its_registration(client):
    token = client.manage("PUT", "acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    client.register("web", token["SecretID"])
    stream = client.watch()
    assert hints(stream) == ["web"] and client.jwts("a")
    client.manage("PUT", f"acl/token/{token['AccessorID']}", {})
    with refused(StatusCode.PERMISSION_DENIED, "service:write"):
        next(stream)
    with refused(StatusCode.PERMISSION_DENIED, "token of its registration"):
        client.jwts("a")
    client.register("web")
    assert client.jwts("a")


def test_a_service_from_a_file_comes_first_and_follows_reloads_and_the_agents_token(client):
    def reload(*services):
        client.agent.config.write_text(
            json.dumps({**json.loads(client.agent.config.read_text()), "services": services})
        )
        client.manage("PUT", "agent/reload")

    client.callback(reload)
    reload({"name": "web", "identity": {"user": ME["User"]}})
    client.register("api")
    stream = client.watch()
    assert hints(stream) == ["api"]
    client.manage("PUT", "agent/token/config_file_service_registration", {"Token": ROOT})
    assert hints(stream) == ["web", "api"]
    reload({"name": "web"})
    assert hints(stream) == ["api"]


def test_an_identity_has_its_namespace(client):
    client.manage("PUT", "namespace", {"Name": "shop"})
    client.register("web", Namespace="shop")
    for (svid,) in (next(client.watch()).svids, tokens := client.jwts("a")):
        assert svid.spiffe_id.endswith("/ns/shop/dc/dc1/svc/web") and svid.hint == "shop/web"
    request = messages.ValidateJWTSVIDRequest(audience="a", svid=tokens[0].svid)
    assert client.api.ValidateJWTSVID(request, **OPTIONS).spiffe_id == svid.spiffe_id


def test_a_federated_bundle_reaches_those_who_want_it_and_intentions_never_apply_to_it(client, tmp_path):
    client.register("web")
    stream, corp = client.watch(), ForeignDomain("east.consul")
    assert not next(stream).federated_bundles
    client.manage("PUT", "config", {"Kind": "trust-domain", "Name": corp.name, "Roots": [corp.root]})
    client.callback(client.manage, "DELETE", f"config/trust-domain/{corp.name}")
    assert next(stream).federated_bundles == {"spiffe://east.consul": ssl.PEM_cert_to_DER_cert(corp.root)}
    file = tmp_path / "web.hcl"
    file.write_text(f'service {{ name = "web", identity {{ user = {os.getuid()}, trust_domains = [] }} }}')
    assert client.agent.cli("services", "register", f"-token={ROOT}", str(file)).returncode == 0
    response = next(stream)
    assert not response.federated_bundles

    client.manage("PUT", "config", {"Kind": "service-intentions", "Name": "db", "Sources": [ALLOW_WEB]})
    for uri, expected in (
        (response.svids[0].spiffe_id, True),
        ("spiffe://EAST.consul/ns/default/dc/a/svc/web", False),
        ("spiffe://corp.example/ns/default/dc/a/svc/web", False),
    ):
        body = {"Target": "db", "ClientCertURI": uri}
        assert client.manage("POST", "agent/connect/authorize", body)["Authorized"] == expected


def test_invalid_calls_are_refused(client):
    client.register("web")
    with refused(StatusCode.INVALID_ARGUMENT, "workload.spiffe.io"):
        next(client.api.FetchX509SVID(SVIDS, timeout=60))
    for audiences in ([], [""], ["a" * 513], map(str, range(11))):
        with refused(StatusCode.INVALID_ARGUMENT, "audience"):
            client.jwts(*audiences)
    with refused(StatusCode.PERMISSION_DENIED, "spiffe_id"):
        client.jwts("a", spiffe_id="spiffe://corp.example/a")
    with refused(StatusCode.RESOURCE_EXHAUSTED, "16384"):
        client.jwts("a" * 20000)


@pytest.mark.parametrize(
    "fields",
    [
        {"Identity": {}},
        {"Identity": {"User": "*"}},
        {"Identity": {"Unit": "web"}},
        {"Identity": {"User": "", "Unit": "web.service"}},
        {"Identity": {**ME, "Unit": ""}},
        {"Identity": {"Unit": "web@.service"}},
        {"Identity": {**ME, "TrustDomains": ["spiffe://a"]}},
        {"Identity": ME, "Name": "a b"},
        {"Identity": ME, "Kind": "mesh-gateway"},
        {"Connect": {"SidecarService": {"Identity": ME}}},
    ],
)
def test_an_invalid_identity_is_refused(agent, fields):
    status, body = agent.request("PUT", f"/v1/agent/service/register?token={ROOT}", {"Name": "a", "Port": 1, **fields})
    assert status == 400 and b"identity" in body


def test_an_empty_user_does_not_mean_any(agent, tmp_path):
    (file := tmp_path / "web.hcl").write_text('service { name = "web", identity { user = "", unit = "a.service" } }')
    for words in ([str(file)], ["-name=web", "-identity-user=", "-identity-unit=a.service"]):
        assert "identity.user: must be" in agent.cli("services", "register", f"-token={ROOT}", *words).stderr


def test_a_wrong_delay_is_the_callers_error(agent):
    status, body = agent.request("PUT", f"/v1/connect/ca/rotate-jwt-key?token={ROOT}", {"Delay": "721h"})
    assert status == 400 and b"Delay: must be from" in body


def test_roots_are_parsed_only_for_those_who_may_write_them(agent):
    assert agent.request("PUT", "/v1/config", {"Kind": "trust-domain", "Name": "a", "Roots": ["no PEM"]})[0] == 403


def test_identities_that_cannot_work_are_reported(client, tmp_path):
    client.register("web", Identity={"User": "no-such-user"})
    assert "identity of web: this host has no such user" in str(client.manage("GET", "internal/ui/check"))
    (file := tmp_path / "web.hcl").write_text('service { name = "web", identity { user = 1 }, identity { user = 2 } }')
    assert "one block" in client.agent.cli("services", "register", str(file)).stderr


def test_a_users_calls_are_limited(client):
    client.register("web")
    streams = [api.FetchX509SVID(SVIDS, **OPTIONS) for api in (client.connect() for _ in range(8)) for _ in range(64)]
    assert len(list(map(next, streams))) == MAX_CALLS
    with refused(StatusCode.RESOURCE_EXHAUSTED, "open calls"):
        client.jwts("a")
    streams[0].cancel()
    request = messages.JWTSVIDRequest(audience=["a"])
    until(lambda: client.api.FetchJWTSVID.future(request, **OPTIONS).code() == StatusCode.OK)


def test_connections_are_limited_and_those_without_a_place_make_room(client):
    stranger = client.connect_idly()
    client.register("web")
    stream = client.watch()
    assert hints(stream) == ["web"]
    for _ in range(MAX_CONNECTIONS + MAX_STRANGERS):
        client.connect_idly()
    while stranger.recv(4096):
        pass
    with refused(StatusCode.RESOURCE_EXHAUSTED, "connections"):
        next(client.connect().FetchX509SVID(SVIDS, **OPTIONS))
    client.register("api")
    assert hints(stream) == ["api", "web"]
