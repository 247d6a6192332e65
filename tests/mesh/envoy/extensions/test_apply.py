"""`EnvoyExtensions` in Envoy's resources."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.config.route.v3 import route_pb2
from envoy.extensions.filters.http.cors.v3 import cors_pb2

from mesh.envoy.extensions.own import CORS, set_cors_policy
from mesh.extensions import own
from tests.mesh.envoy.apps import envoy_binary

pytestmark = pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")


def test_legacy_entries_do_not_allow_credentials_for_every_origin() -> None:
    for origin, credentials in (("*", False), ("https://shop.example", True)):
        table = route_pb2.RouteConfiguration(virtual_hosts=[{"name": "web"}])
        set_cors_policy(table, own.Cors(origins=[origin], credentials=True))
        policy = cors_pb2.CorsPolicy()
        table.virtual_hosts[0].typed_per_filter_config[CORS].Unpack(policy)
        assert policy.allow_credentials.value is credentials
