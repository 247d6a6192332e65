from envoy.extensions.filters.http.wasm.v3 import wasm_pb2
from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.delta.attempts import mark_attempt
from mesh.envoy.messages import pack, unpack, wrap_filter
from mesh.envoy.resource import Resource


def test_another_attempt_shares_the_module_and_differs_only_in_its_mark():
    module = b"\0asm" * 100
    config = wasm_pb2.Wasm(config={"name": "p", "vm_config": {"code": {"local": {"inline_bytes": module}}}})
    packed = pack(config)
    encoded = wrap_filter("plugin", "7", packed.type_url, packed.value.removesuffix(module), len(module))
    marked = mark_attempt(Resource("plugin", "7", encoded, tail=module), "a.2")
    assert marked.tail is module and module not in marked.encoded
    sent = discovery_pb2.Resource.FromString(marked.encoded + marked.tail)
    config.config.vm_config.environment_variables.key_values["LICTOR_ATTEMPT"] = "a.2"
    assert (sent.name, sent.version, unpack(unpack(sent.resource).typed_config)) == ("plugin", "7", config)
