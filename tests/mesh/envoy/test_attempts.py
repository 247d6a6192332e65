import pytest
from envoy.extensions.filters.http.jwt_authn.v3.config_pb2 import JwtAuthentication
from envoy.extensions.filters.http.lua.v3.lua_pb2 import Lua
from envoy.extensions.filters.http.wasm.v3.wasm_pb2 import Wasm
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.filters.network.wasm.v3.wasm_pb2 import Wasm as NetworkWasm
from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.delta.attempts import mark_attempt
from mesh.envoy.extensions.plugins import _encode_with_module
from mesh.envoy.messages import encode_resource, extension_config, unpack
from mesh.wasm.references import Module

VARIABLES = {"environment_variables": {"key_values": {"LICTOR_ATTEMPT": "a.2"}}}


def decode(resource):
    sent = discovery_pb2.Resource.FromString(resource.encoded + resource.tail)
    wrapper = unpack(sent.resource)
    assert (sent.name, wrapper.name, sent.version) == (resource.name, resource.name, resource.version)
    return unpack(wrapper.typed_config)


@pytest.mark.parametrize(
    ("kind", "settings", "mark"),
    [
        (JwtAuthentication, {"providers": {"p": {"issuer": "i"}}}, {"requirement_map": {"attempt a.2": {}}}),
        (JwtAuthentication, {}, {"requirement_map": {"attempt a.2": {}}}),
        (Lua, {"stat_prefix": "p"}, {"source_codes": {"attempt a.2": {"inline_string": "-- unused"}}}),
        (NetworkWasm, {}, {"config": {"vm_config": VARIABLES}}),
        (RBAC, {"stat_prefix": "p"}, {}),
    ],
)
def test_another_attempt_differs_only_in_its_mark(kind, settings, mark):
    resource = encode_resource("filter", extension_config("filter", kind(**settings)))
    assert decode(mark_attempt(resource, "a.2")) == kind(**settings, **mark)


def test_another_attempt_shares_the_module():
    code = b"\0asm" * 100
    marked = mark_attempt(_encode_with_module("filter", Wasm(config={"name": "p"}), Module("digest", code)), "a.2")
    assert marked.tail is code and code not in marked.encoded
    vm_config = {"code": {"local": {"inline_bytes": code}}, **VARIABLES}
    assert decode(marked) == Wasm(config={"name": "p", "vm_config": vm_config})
