"""The settings of upstreams on the wire of Consul 1.16; `tests/system/migration/` has a real one."""

import pytest

from mesh.services.upstream_settings import (
    choose_gateway_mode,
    list_requested,
    read_settings,
    to_requested_form,
    with_upstreams,
)
from model.codec.wire import from_wire, pack, to_wire, unpack
from model.structs.catalog import ServiceID
from model.structs.config_rpc import OpaqueUpstreamConfig, ServiceConfigRequest, ServiceConfigResponse

DB = {"Peer": "far", "ServiceName": {"Name": "db"}}
KEY = ServiceID("db?peer=far")
REPLY = ServiceConfigResponse(upstream_id_configs=[OpaqueUpstreamConfig({"connect_timeout_ms": 7}, KEY)])


def test_servers_of_consul_are_asked_and_understood():
    assert to_wire(with_upstreams(ServiceConfigRequest(), [KEY]))["UpstreamServiceNames"] == [DB]
    configs = [{"Upstream": DB, "Config": {"mesh_gateway": {"Mode": "local"}}}]
    settings = read_settings(from_wire(ServiceConfigResponse, {"UpstreamConfigs": configs}))
    assert choose_gateway_mode(settings[KEY], "none") == "local"


@pytest.mark.parametrize("names", [[DB], None])
def test_agents_of_consul_get_a_list_even_through_a_follower(names):
    request = unpack(ServiceConfigRequest, pack(from_wire(ServiceConfigRequest, {"UpstreamServiceNames": names})))
    assert list_requested(request, "") == ([KEY] if names else [])
    assert to_requested_form(request, REPLY).upstream_configs == [{"Upstream": DB, "Config": {"connect_timeout_ms": 7}}]


@pytest.mark.parametrize("keys", [[KEY], []])
def test_agents_of_lictor_get_the_form_of_all_releases(keys):
    request = unpack(ServiceConfigRequest, pack(with_upstreams(ServiceConfigRequest(), keys)))
    assert to_requested_form(request, REPLY) == REPLY
