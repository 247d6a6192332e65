"""`EnvoyExtensions` in Envoy's resources."""

import json

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.config.route.v3 import route_pb2
from envoy.extensions.filters.http.cors.v3 import cors_pb2

from mesh.envoy.clusters import cluster_message
from mesh.envoy.extensions.apply import apply_extensions
from mesh.envoy.extensions.own import CORS, set_cors_policy
from mesh.extensions import own
from mesh.snapshot.parts import ClientTls, Cluster, Extension
from tests.mesh.envoy.apps import envoy_binary

pytestmark = pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")


def test_legacy_entries_do_not_allow_credentials_for_every_origin() -> None:
    for origin, credentials in (("*", False), ("https://shop.example", True)):
        table = route_pb2.RouteConfiguration(virtual_hosts=[{"name": "web"}])
        set_cors_policy(table, own.Cors(origins=[origin], credentials=True))
        policy = cors_pb2.CorsPolicy()
        table.virtual_hosts[0].typed_per_filter_config[CORS].Unpack(policy)
        assert policy.allow_credentials.value is credentials


def test_a_subsets_settings_replace_those_of_the_service() -> None:
    said = [{"MaxConnections": 100, "MaxRequests": 9}, {"Subset": "v2", "MaxConnections": 10}]
    extensions = tuple(Extension("lictor/limits", json.dumps(one), upstream="web") for one in said)
    found = {}
    for name in ("web", "v1.web", "v2.web"):
        part = Cluster(name, "web", tls=ClientTls(f"{name}.default.dc1.internal.x"))
        message = cluster_message(part)
        apply_extensions(message, part, extensions)
        bounds = message.circuit_breakers.thresholds[0]
        found[name] = bounds.max_connections.value, bounds.HasField("max_requests")
    assert found == {"web": (100, True), "v1.web": (100, True), "v2.web": (10, False)}
