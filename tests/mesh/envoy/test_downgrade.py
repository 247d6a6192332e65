"""Each Envoy gets only the fields of its release; what it cannot enforce fails closed and is reported."""

import json
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

import msgspec
from envoy.service.discovery.v3 import discovery_pb2

from agent.proxies.translator import Translator
from mesh import requests
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import Message, unpack
from mesh.envoy.resource import CLUSTER, LISTENER, ROUTES, Resources
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import INTERNAL_LISTENERS, MIN_RELEASE
from mesh.pod_proxies import Network
from mesh.policies.authorization import AttributeMatch, Authorization, JwtProvider, Policy, PolicyMatch, Rule
from mesh.snapshot import parts
from tests.mesh.envoy.fields import RELEASES, sent_fields, unknown_fields
from tests.mesh.envoy.issuer import issuer

TOKEN = requests.JwtRequirement("okta", ((("role",), "admin"),))
PROVIDER = JwtProvider("okta", json.dumps({**issuer("okta")[0], "ClaimHeaders": {"x-user": "sub"}}))
RULES = Authorization("web", "a.consul", (Rule("shop", action="allow", jwt=(TOKEN,)),), False, providers=(PROVIDER,))
FROM_NEARBY = PolicyMatch((((AttributeMatch("source.ip", values=("10.0.0.0/8",)),),),))
BY_ADDRESS = Authorization("web", "a.consul", policies=(Policy("default/near", "deny", (FROM_NEARBY,)),), plain=True)
TO_APP = (requests.WeightedCluster("local_app"),)
TO_DETECTION = (requests.WeightedCluster("detection_local_app"),)
AUTHORIZER = {"Target": {"URI": "127.0.0.1:9000"}, "AuthorizationRequest": {"AllowedHeaders": [{"Exact": "x-id"}]}}
COLLECTORS = [{"Type": kind, "Host": "logs", "Port": 1} for kind in ("envoy-http", "opentelemetry")]
LOGS = {"Filter": "response.code > 499", "Providers": [{"Type": "file"}, *COLLECTORS]}


def table(name: str, authorization: Authorization | None = None, **route: Any) -> parts.RouteTable:
    host = requests.VirtualHost(name, ("*",), (requests.Route(TO_APP, **route),))
    return parts.RouteTable(name, (host,), authorization)


SNAPSHOT = parts.Snapshot(
    *("web-proxy", "connect-proxy", "web", "dc1", "a.consul"),
    parts.Leaf("certificate", "key", 1e10),
    (parts.TrustBundle("a.consul", ("root",)),),
    listeners=(
        parts.Listener(
            *("public_listener", "127.0.0.1", 1, "inbound"),
            (
                parts.FilterChain(parts.HttpProxy("public_listener", authorized=True), "in", parts.ServerTls()),
                parts.FilterChain(parts.UdpTunnel("local_app", RULES, 9), "in", protocols=(parts.TUNNEL_PROTOCOL,)),
                parts.FilterChain(parts.TcpProxy(TO_DETECTION), "in", parts.ServerTls(), ("80",)),
                parts.FilterChain(parts.TcpProxy(TO_APP, pod_address="10.1.0.5"), "in", parts.ServerTls(), ("90",)),
                parts.FilterChain(parts.TcpProxy(TO_APP, authorization=BY_ADDRESS), "in", plain_only=True),
            ),
        ),
    ),
    udp_listeners=(parts.UdpListener("dns", "127.0.0.1", 2, "dns", tunneling=parts.Tunneling(9, 1)),),
    routes=(
        table("public_listener", RULES, request_headers=requests.HeaderChanges((("a", "1"),), (("b", "2"),))),
        table("pets", cors=requests.CorsPolicy(("https://a.b",), ("GET",), ("a",), ("b",), max_age=9), tokens=(TOKEN,)),
        table("guarded", msgspec.structs.replace(RULES, policies=(Policy("default/none", "allow"),))),
        table("sticky", persistence=requests.Persistence(header="x-session")),
    ),
    clusters=(
        *(
            parts.Cluster(policy, balancing=parts.Balancing(policy, hash_on=(requests.HashPolicy("header", "x-user"),)))
            for policy in ("maglev", "ring_hash")
        ),
        parts.Cluster("dialed", discovery="original-destination", port=443),
        parts.Cluster("retried", extensions=(requests.UpstreamExtension("lictor/retry-budget", '{"Interval": "9s"}'),)),
    ),
    extensions=(
        parts.Extension(
            "lictor/tracing", json.dumps({"OpenTelemetry": "127.0.0.1:4318", "ServiceName": "web", "Percent": 1})
        ),
        parts.Extension("builtin/ext-authz", json.dumps({"Config": {"HttpService": AUTHORIZER}}), required=True),
        parts.Extension("lictor/istio-metrics"),
        parts.Extension(
            "lictor/plugin", json.dumps({"URL": "http://store/a", "SHA256": "0" * 64, "OnFailure": "open"})
        ),
        parts.Extension("lictor/telemetry", json.dumps({"AccessLogs": [LOGS]})),
    ),
)
"""Has everything that is newer than the oldest supported release."""


def translate(minor: int) -> tuple[Resources, list[str]]:
    problems: list[str] = []
    with_metrics = msgspec.structs.replace(SNAPSHOT, telemetry=parts.Telemetry(workload=parts.WorkloadLabels("web")))
    return translate_snapshot(with_metrics, problems.append, f"1.{minor}.0+{INTERNAL_LISTENERS}"), problems


def message(resources: Resources, kind: str, name: str) -> Message:
    return unpack(discovery_pb2.Resource.FromString(resources[kind][name].encoded).resource)


@pytest.mark.parametrize("minor", range(MIN_RELEASE[1], 41))
def test_an_envoy_gets_no_field_of_a_later_release(minor: int) -> None:
    assert not unknown_fields(translate(minor)[0], (1, minor))


def test_the_snapshot_has_every_field_of_later_releases() -> None:
    only_for_first_calls = ("backoff_options", "FilterStateInput", "FilterStateInput.key")  # That form needs 1.40.
    later = {name for name, release in RELEASES.items() if release > MIN_RELEASE}
    assert {name for name in later if not name.endswith(only_for_first_calls)} <= sent_fields(translate(40)[0])


@pytest.mark.parametrize(
    ("feature", "minor"),
    [
        ("CORS", 24),
        ("session persistence by a header", 24),
        ("a target port without a resolution", 25),
        ("passing claims in headers", 25),
        ("UDP between sidecars", 28),
        ("calling a Pod's own address", 28),
        ("tracing with OpenTelemetry", 28),
        ("a subset's own hash policy", 35),
        ("the interval of a retry budget", 39),
        ("the extension lictor/istio-metrics", 40),
    ],
)
def test_a_missing_feature_is_reported_with_its_release(feature: str, minor: int) -> None:
    assert f"{feature} needs Envoy 1.{minor}" in " ".join(translate(minor - 1)[1])
    assert feature not in " ".join(translate(minor)[1])


def test_token_rules_are_the_same_for_old_envoys() -> None:
    def rules(settings: Message) -> list[str]:
        lines = (line.strip() for line in str(unpack(settings.typed_per_filter_config[RBAC])).splitlines())
        return [line for line in lines if ":" in line]

    current = rules(message(translate(40)[0], ROUTES, "public_listener"))
    assert 'exact: "admin"' in current
    assert rules(message(translate(26)[0], ROUTES, "public_listener")) == current
    assert rules(message(translate(23)[0], ROUTES, "public_listener").virtual_hosts[0]) == current


def test_an_unenforceable_route_table_rejects_all_requests() -> None:
    """Envoy would ignore its removal, and keep the earlier rules."""
    (host,) = message(translate(23)[0], ROUTES, "pets").virtual_hosts
    assert [(route.match.prefix, route.direct_response.status) for route in host.routes] == [("/", 503)]


def test_preflights_of_other_sites_do_not_reach_the_service() -> None:
    preflights, others = message(translate(29)[0], ROUTES, "pets").virtual_hosts[0].routes
    allowed = preflights.match.headers[-1]
    assert (allowed.name, allowed.string_match.safe_regex.regex, allowed.invert_match) == (
        "origin",
        "https://a.b",
        True,
    )
    assert preflights.HasField("direct_response") and others.route.cluster == "local_app"


def test_calls_keep_working_without_optional_features() -> None:
    resources = translate(26)[0]
    assert list(resources[LISTENER]) == ["public_listener"]
    cluster = message(resources, CLUSTER, "maglev")
    assert cluster.lb_policy == cluster.MAGLEV


async def test_problems_outlast_a_change_of_endpoints() -> None:
    translator = Translator(lambda: None, "1.34.0")
    for endpoints in ((), (parts.Endpoint("127.0.0.1", 1),)):
        snapshot = msgspec.structs.replace(SNAPSHOT, endpoints={"maglev": endpoints})
        translator.prepare("web-proxy", snapshot)
        assert translator.translate("web-proxy", snapshot, ())
        assert len(translator.problems_of("web-proxy")) == 4


async def test_an_old_envoy_does_not_listen_for_pods_in_the_network_of_the_node() -> None:
    translator = Translator(lambda: None, "1.34.0", is_shared=True)
    snapshot = msgspec.structs.replace(SNAPSHOT, routes=(), clusters=(), extensions=())
    translation = translator.translate("web-proxy", snapshot, (), Network("/run/netns/pod"))
    assert translation is not None and not translation.resources[LISTENER]
    assert translation.problems == ("a node's proxy for Pods needs Envoy 1.35",)
