"""Every gRPC method that lictor serves is called by a client that is not lictor's.

Those that Consul publishes in `proto-public` are called here, by its generated Go clients. `ELSEWHERE` has the others.
"""

import base64
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from dnslib import DNSRecord

import agent.agent
from agent.config.load import load_config
from agent.config.version import PACKAGES
from agent.host.data_dir import DataDir
from agent.workload_api.methods import WorkloadMethods
from connect_proxy.proxyless.link import ProgramLink
from kubernetes_controller.nodes.relay import XdsRelay
from rpc.grpc.server import GrpcServer
from tests.support.process import Agent, denying, free_ports
from tests.support.tools import ROOT
from tests.system.clients.fetch import run
from tests.system.clients.go_build import build
from tests.system.conformance.dataplane.replay import load

pytestmark = pytest.mark.timeout(1000)

PROGRAM = Path(__file__).with_name("proto_public")
TOKEN = "00000000-0000-0000-0000-00000000aaaa"
_ADS = "/envoy.service.discovery.v3.AggregatedDiscoveryService"
_INTERNAL = "/hashicorp.consul.internal."
_BY_FIELD_NUMBERS = "server/endpoints/grpc/test_subscribe.py"
ELSEWHERE = {
    # gRPC's own client with the messages of xds-protos; real Envoys in the rest of tests/system/mesh.
    f"{_ADS}/DeltaAggregatedResources": "agent/proxies/test_xds_server.py",
    # gRPC's four libraries, with `lictor connect grpc`.
    f"{_ADS}/StreamAggregatedResources": "system/mesh/proxyless/test_libraries.py",
    "/lictor.mesh.Programs/WatchCredentials": "system/mesh/proxyless/test_libraries.py",
    # The client that is generated from the standard's file.
    **{
        f"/SpiffeWorkloadAPI/{name}": "agent/workload_api/test_listener.py"
        for name in ("FetchX509SVID", "FetchX509Bundles", "FetchJWTSVID", "FetchJWTBundles", "ValidateJWTSVID")
    },
    # Real Envoys; lictor's own method carries the messages of one.
    "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs": "system/mesh/live/test_tap.py",
    "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export": "system/mesh/live/test_traffic_stats.py",
    "/lictor.mesh.PodProxies/DeltaAggregatedResources": "system/kubernetes/test_pod_proxies.py",
    # A real Consul, if the variable CONSUL names one.
    f"{_INTERNAL}operator.OperatorService/TransferLeader": "system/drop_in/test_leader.py",
    **{
        f"{_INTERNAL}peering.PeeringService/{name}": "system/drop_in/test_peering.py"
        for name in ("GenerateToken", "Establish", "PeeringDelete")
    },
    f"{_INTERNAL}peerstream.PeerStreamService/ExchangeSecret": "system/migration/test_peering_with_consul.py",
    f"{_INTERNAL}peerstream.PeerStreamService/StreamResources": "system/migration/test_peering_with_consul.py",
    # gRPC's own client, with messages that the test builds: these definitions are private to Consul.
    "/subscribe.StateChangeSubscription/Subscribe": _BY_FIELD_NUMBERS,
    f"{_INTERNAL}peering.PeeringService/PeeringList": _BY_FIELD_NUMBERS,
    f"{_INTERNAL}peering.PeeringService/PeeringRead": _BY_FIELD_NUMBERS,
    f"{_INTERNAL}peering.PeeringService/TrustBundleListByService": _BY_FIELD_NUMBERS,
    f"{_INTERNAL}peering.PeeringService/TrustBundleRead": _BY_FIELD_NUMBERS,
}
"""The methods that proto-public does not describe, and the file in `tests/` that tests each."""
CALLED_HERE: set[str] = set()
Caller = Callable[..., Any]


def calls(name: str) -> pytest.MarkDecorator:
    """Bind the `call` fixture of a test to a method of proto-public."""
    CALLED_HERE.add(f"/hashicorp.consul.{name}")
    return pytest.mark.parametrize("call", [f"/hashicorp.consul.{name}"], indirect=True, ids=[name.rpartition("/")[2]])


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(PROGRAM, ".", tmp_path_factory.mktemp("client") / "client")


@pytest.fixture(scope="module")
def grpc_port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def server(client: Path, grpc_port: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A server with the services and the ACLs of the gRPC recordings."""
    tokens = {"tokens": {"initial_management": TOKEN, "agent": TOKEN}}
    with denying(tmp_path_factory.mktemp("agent"), tokens, ports={"grpc": grpc_port}) as server:
        for name in ("catalog", "acls"):
            for method, path, body in load(f"fixtures/{name}.json"):
                server.json(method, f"{path}?token={TOKEN}", body)
        server.until(lambda: server.json("GET", "/v1/connect/ca/roots")["Roots"])
        server.until(lambda: server.json("GET", f"/v1/catalog/service/consul?token={TOKEN}"))
        yield server


@pytest.fixture
def call(request: pytest.FixtureRequest, client: Path, server: Agent, grpc_port: int) -> Iterator[Caller]:
    """Calls the test's method with the fields of a request, and returns those of the response."""
    responses: list[Any] = []

    def call_method(acl_token: str = TOKEN, /, **fields: Any) -> Any:
        done = run([client, f"127.0.0.1:{grpc_port}", request.param, acl_token, json.dumps(fields)], PROGRAM, {}, 120)
        assert done.returncode == 0, done.stdout
        responses.append(json.loads(done.stdout))
        return responses[-1]

    yield call_method
    assert any("code" not in response for response in responses), "no call of the method succeeded"


def login_credential() -> str:
    return str(load("recordings/acl-Login-and-Logout.json")["cases"][0]["requests"][0]["bearer_token"])


@pytest.mark.smoke
async def test_every_served_method_has_a_test(monkeypatch: pytest.MonkeyPatch) -> None:
    sources = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    places = sum(file.read_text().count(" GrpcServer(") for file in sources)
    tables: list[Any] = []
    monkeypatch.setattr(GrpcServer, "__init__", lambda _, methods, *__, **___: tables.append(methods))
    config, _ = load_config(["-dev"])
    agent.agent.Agent(config, DataDir(config))  # Neither is started, so neither opens a port.
    XdsRelay([], None, "")
    ProgramLink(None, None, None)
    GrpcServer(WorkloadMethods(None, None).by_path())
    assert len(tables) == places, "a gRPC server is not created here"
    assert {method for table in tables for method in table} == CALLED_HERE | ELSEWHERE.keys()
    assert [file for file in ELSEWHERE.values() if not (ROOT / "tests" / file).is_file()] == []


@calls("acl.ACLService/Login")
def test_a_login_creates_a_token_with_its_metadata(call: Caller, server: Agent) -> None:
    request = {"auth_method": "pods", "bearer_token": login_credential(), "meta": {"pod": "web-1"}}
    token = call("", **request, datacenter="dc1")["token"]
    stored = server.json("GET", f"/v1/acl/token/self?token={token['secret_id']}")
    assert stored["AccessorID"] == token["accessor_id"]
    assert '"pod":"web-1"' in stored["Description"]
    assert call("", **request, datacenter="dc9")["code"] == "Unavailable"


@calls("acl.ACLService/Logout")
def test_a_logout_deletes_the_token(call: Caller, server: Agent) -> None:
    secret = server.json("POST", "/v1/acl/login", {"AuthMethod": "pods", "BearerToken": login_credential()})["SecretID"]
    assert call("", token=secret, datacenter="dc9")["code"] == "Unavailable"
    assert call("", token=secret, datacenter="dc1") == {}
    assert server.request("GET", f"/v1/acl/token/self?token={secret}")[0] == 403


@calls("connectca.ConnectCAService/WatchRoots")
def test_the_roots_are_those_of_the_http_api(call: Caller, server: Agent) -> None:
    roots = server.json("GET", "/v1/connect/ca/roots")
    (root,) = roots["Roots"]
    expected = {
        "id": root["ID"],
        "name": root["Name"],
        "serial_number": str(root["SerialNumber"]),
        "signing_key_id": root["SigningKeyID"],
        "root_cert": root["RootCert"],
        "active": True,
        "rotated_out_at": "0001-01-01T00:00:00Z",
    }
    assert call() == {"active_root_id": root["ID"], "trust_domain": roots["TrustDomain"], "roots": [expected]}
    assert call("")["code"] == "Unauthenticated"


@calls("connectca.ConnectCAService/Sign")
def test_a_certificate_request_is_signed_by_the_root(call: Caller, server: Agent) -> None:
    roots = server.json("GET", "/v1/connect/ca/roots")
    key = ec.generate_private_key(ec.SECP256R1())
    identity = x509.UniformResourceIdentifier(f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc1/svc/web")
    builder = x509.CertificateSigningRequestBuilder(x509.Name([]))
    request = builder.add_extension(x509.SubjectAlternativeName([identity]), critical=True).sign(key, hashes.SHA256())
    pem = call(csr=request.public_bytes(serialization.Encoding.PEM).decode())["cert_pem"]
    certificate = x509.load_pem_x509_certificate(pem.encode())
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(roots["Roots"][0]["RootCert"].encode()))
    assert certificate.public_key() == key.public_key()
    assert call(csr="no request")["code"] == "InvalidArgument"


@calls("dataplane.DataplaneService/GetSupportedDataplaneFeatures")
def test_all_dataplane_features_but_fips_are_supported(call: Caller) -> None:
    features = call()["supported_dataplane_features"]
    assert {feature["feature_name"]: feature.get("supported", False) for feature in features} == {
        "DATAPLANE_FEATURES_WATCH_SERVERS": True,
        "DATAPLANE_FEATURES_EDGE_CERTIFICATE_MANAGEMENT": True,
        "DATAPLANE_FEATURES_ENVOY_BOOTSTRAP_CONFIGURATION": True,
        "DATAPLANE_FEATURES_FIPS": False,
    }


@calls("dataplane.DataplaneService/GetEnvoyBootstrapParams")
def test_a_proxy_gets_its_bootstrap_settings(call: Caller, server: Agent) -> None:
    proxy = "web-1-sidecar-proxy"
    (row,) = server.json("GET", f"/v1/catalog/service/web-sidecar-proxy?token={TOKEN}")
    expected = {
        "service": "web",
        "namespace": "default",
        "partition": "default",
        "datacenter": "dc1",
        "config": row["ServiceProxy"]["Config"],
        "node_name": "web-node",
    }
    assert call(node_name="web-node", service_id=proxy) == expected
    assert call(node_id=row["ID"], proxy_id=proxy) == expected
    assert call(node_name="web-node", proxy_id="unknown")["code"] == "NotFound"

    logs = {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": {"Enabled": True}}
    server.json("PUT", f"/v1/config?token={TOKEN}", logs)
    (logger,) = call(node_name="web-node", proxy_id=proxy)["access_logs"]
    assert "StdoutAccessLog" in logger


@calls("serverdiscovery.ServerDiscoveryService/WatchServers")
def test_the_servers_are_those_of_the_catalog(call: Caller, server: Agent) -> None:
    (row,) = server.json("GET", f"/v1/catalog/service/consul?token={TOKEN}")
    own = {"id": row["ID"], "address": "127.0.0.1", "version": row["ServiceMeta"]["version"]}
    assert call() == call(wan=True) == {"servers": [own]}


@calls("dns.DNSService/Query")
def test_dns_queries_are_answered(call: Caller) -> None:
    query = base64.b64encode(DNSRecord.question("web.service.consul").pack()).decode()
    for protocol in ("PROTOCOL_UDP", "PROTOCOL_TCP"):
        response = DNSRecord.parse(base64.b64decode(call(msg=query, protocol=protocol)["msg"]))
        assert [str(record.rdata) for record in response.rr] == ["10.0.0.11"]
    assert call(msg=query)["code"] == "InvalidArgument"
