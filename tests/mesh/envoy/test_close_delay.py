"""The filter that delays an early close. `tests/system/mesh/envoy/test_pods.py` runs it in Envoy."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")
pytest.importorskip("wasmtime", reason="needs the extra `test`")

import wasmtime
from envoy.config.core.v3 import base_pb2

from agent.proxies.xds_requests import format_version
from mesh.envoy import close_delay, detection
from mesh.envoy.messages import unpack
from mesh.envoy.resource import LISTENER
from mesh.envoy.retention.state import parse_listener
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import has_usual_tls_library
from mesh.snapshot.draft import PodServices
from model.scoped_ids import ScopedID
from tests.mesh.envoy.wasm_modules import build_module
from tests.mesh.snapshot.world import World

CONTINUE, PAUSE = 0, 1


class Host:
    """Runs the module with a clock of its own."""

    def __init__(self, max_bytes=-1, timeout=detection.TIMEOUT, keeps_empty=True):
        self.now, self.tick_period, self.resumed, self.ended = 0.0, 0, [], set()
        self._store = store = wasmtime.Store()
        store.set_limits(memory_size=max_bytes)
        i32, i64 = wasmtime.ValType.i32(), wasmtime.ValType.i64()
        calls = self._set_tick_period, self._select, self._resume
        imports = [wasmtime.Func(store, wasmtime.FuncType([i32], [i32]), call) for call in calls]
        imports.append(wasmtime.Func(store, wasmtime.FuncType([i32, i64, i32], [i32]), self._read_clock))
        imports.append(wasmtime.Func(store, wasmtime.FuncType([i32] * 5, [i32]), self._read_buffer))
        module = wasmtime.Module(store.engine, close_delay.MODULE.read_bytes())
        self._exports = wasmtime.Instance(store, module, imports).exports(store)
        config = unpack(close_delay.make_filter(timeout, keeps_empty)["typed_config"]).config
        self._setting = unpack(config.vm_config.configuration)
        assert self.call("vm_start", 1, len(self._setting.value))

    def _read_buffer(self, *_):
        address = self.call("memory_allocate", len(self._setting.value))
        self._exports["memory"].write(self._store, self._setting.value, address)
        return 0

    def _set_tick_period(self, milliseconds):
        self.tick_period = milliseconds
        return 0

    def _select(self, connection):
        self._selected = connection
        return 2 if connection in self.ended else 0

    def _resume(self, _):
        self.resumed.append(self._selected)
        return 0

    def _read_clock(self, _clock, _precision, address):
        self._exports["memory"].write(self._store, int(self.now * 1e9).to_bytes(8, "little"), address)
        return 0

    def call(self, name, *arguments):
        return self._exports[f"proxy_on_{name}"](self._store, *arguments)

    def close(self, connection):
        return self.call("downstream_data", connection, 0, 1)

    def tick(self, now):
        self.now = now
        self.call("tick", 1)
        return self.resumed


def test_the_module_is_built_from_its_source():
    assert close_delay.MODULE.read_bytes() == build_module(close_delay.MODULE)


def test_a_close_is_delayed_until_the_listener_has_stopped_waiting():
    host = Host()
    assert host.call("downstream_data", 2, 9, 0) == CONTINUE and not host.tick_period
    assert host.close(2) == host.close(3) == PAUSE and host.tick_period
    assert host.tick(detection.TIMEOUT) == []
    host.close(4)
    host.ended.add(3)
    assert host.tick(1.5 * detection.TIMEOUT) == [2] and host.tick_period
    assert host.tick(2.5 * detection.TIMEOUT) == [2, 4] and not host.tick_period


def test_the_delay_is_short_once_the_listener_has_had_enough_bytes():
    host = Host(timeout=1)
    for connection, size in ((2, 4), (3, 5)):
        host.call("downstream_data", connection, size, 0)
        host.close(connection)
    host.call("downstream_data", 4, 100, 1)
    assert host.tick(0.2) == host.tick(1) == [3] and host.tick_period
    assert host.tick(1.1) == [3, 2, 4] and not host.tick_period


@pytest.mark.parametrize("keeps_empty", [False, True])
def test_a_connection_without_data_is_delayed_only_on_request(keeps_empty):
    host = Host(keeps_empty=keeps_empty)
    for connection in (2, 3, 4):
        host.call("context_create", connection, 1)
    host.call("downstream_data", 3, 1, 0)
    assert host.close(2) == (PAUSE if keeps_empty else CONTINUE)
    assert host.close(3) == host.call("downstream_data", 4, 1, 1) == PAUSE


def test_a_close_after_a_reply_passes_at_once():
    host = Host()
    assert host.call("upstream_data", 2, 9, 0) == CONTINUE
    assert host.close(2) == CONTINUE
    assert host.close(2 + 2**20) == PAUSE, "another connection with the same slot"


def test_the_queue_grows_and_without_memory_a_close_still_passes():
    host = Host(max_bytes=3 * 65536)
    delayed = [connection for connection in range(2, 9000) if host.close(connection) == PAUSE]
    assert 6000 < len(delayed) < 8998 and host.tick(1) == delayed


def describe_envoy(minor, extensions, library="BoringSSL"):
    build = {"version": {"major_number": 1, "minor_number": minor}, "metadata": {"ssl.version": library}}
    node = base_pb2.Node(user_agent_build_version=build, extensions=[{"name": name} for name in extensions])
    return format_version(node)


@pytest.mark.parametrize(
    ("envoy_version", "has_filter"),
    [
        (describe_envoy(40, ["envoy.filters.network.wasm", "envoy.wasm.runtime.v8"]), True),
        (describe_envoy(40, ["envoy.wasm.runtime.v8"], "BoringSSL-FIPS"), True),
        (describe_envoy(40, ["envoy.filters.network.wasm"]), False),
        (describe_envoy(37, ["envoy.wasm.runtime.v8"]), False),
    ],
)
async def test_only_an_envoy_that_can_run_the_filter_gets_it(envoy_version, has_filter):
    world, problems = World(), []
    config = {"pod_address": {"undeclared_ports": [8080]}}
    proxy = await world.sidecar("web", LocalServicePort=8080, Config=config)
    snapshot = await world.compose(proxy, PodServices(ScopedID(proxy.id, ""), proxy))
    listeners = translate_snapshot(snapshot, problems.append, envoy_version)[LISTENER]
    chains = [chain for item in listeners.values() for chain in parse_listener(item.encoded).filter_chains]
    delaying = [chain for chain in chains if any(item.name == close_delay.FILTER for item in chain.filters)]
    leading = [chain for chain in chains if chain.HasField("transport_socket") and "detection" in str(chain)]
    assert leading and delaying == (leading if has_filter else [])
    assert any("closed at once needs Envoy 1.38 with WebAssembly" in text for text in problems) != has_filter


def test_a_build_without_webassembly_keeps_its_tls_library():
    assert has_usual_tls_library(describe_envoy(40, ["other"]))
    assert not has_usual_tls_library(describe_envoy(40, ["other"], "OpenSSL"))
