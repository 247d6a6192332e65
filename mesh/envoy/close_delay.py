"""Keeps the data of a caller that closes its connection before its protocol is recognized.

Envoy drops a connection that is closed while a listener filter waits. So the chains that lead to an internal listener
with such filters delay the close, and the data that comes with it, until that listener has stopped waiting.
None of Envoy's own filters can do that; `close_delay.wat` is the source of the one that does.
"""

import functools
import struct
from pathlib import Path
from typing import Any

from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as network_wasm_pb2
from envoy.extensions.wasm.v3 import wasm_pb2
from google.protobuf import wrappers_pb2

from mesh import naming
from mesh.envoy import detection
from mesh.envoy.extensions.filters import TCP_PROXY, insert_filter, position_at
from mesh.envoy.messages import Message, named_config, pack
from mesh.envoy.versions import CLOSE_DELAY, WASM_RUNTIME, describe_requirement, has_wasm, parse_release
from mesh.snapshot.parts import FilterChain, Listener, TcpProxy

FILTER = "lictor.close_delay"
MODULE = Path(__file__).with_suffix(".wasm")
_MARGIN = 0.02
"""Seconds."""
UNSUPPORTED = describe_requirement("keeping connections that are closed at once", CLOSE_DELAY) + " with WebAssembly"


def is_supported(envoy_version: str) -> bool:
    """Return whether an Envoy can run the filter."""
    return parse_release(envoy_version) >= CLOSE_DELAY and has_wasm(envoy_version)


def add_close_delay(message: Message, listener: Listener, can_run: bool) -> tuple[str, ...]:
    """Add the filter to the chains of a listener that need it; returns the problem if its Envoy cannot run that."""
    if listener.direction != "inbound":
        return ()
    pairs = zip(listener.chains, message.filter_chains, strict=True)
    chains = [translated for chain, translated in pairs if _leads_to_detection(chain)]
    if chains and not can_run:
        return (UNSUPPORTED,)
    for chain in chains:
        insert_filter(
            chain.filters, make_filter(detection.TIMEOUT, keeps_empty=True), position_at("BeforeLastMatch", TCP_PROXY)
        )
    return ()


def _leads_to_detection(chain: FilterChain) -> bool:
    proxy = chain.proxy
    return isinstance(proxy, TcpProxy) and any(naming.is_detection(share.cluster) for share in proxy.clusters)


@functools.cache
def make_filter(timeout: float, keeps_empty: bool) -> dict[str, Any]:
    """Return the filter for the way to a listener that waits for so many seconds.

    Unless it `keeps_empty` connections, Envoy drops those: a health check of the proxy's port is no call.
    """
    nanoseconds = round((timeout + _MARGIN) * 1e9)
    delays = wrappers_pb2.BytesValue(value=struct.pack("<QQ", nanoseconds, nanoseconds if keeps_empty else 0))
    code = {"local": {"inline_bytes": MODULE.read_bytes()}}
    config = wasm_pb2.PluginConfig(
        name="close_delay",
        vm_config={"runtime": WASM_RUNTIME, "code": code, "configuration": pack(delays)},
        failure_policy=wasm_pb2.FAIL_OPEN,  # It decides about no access.
    )
    return named_config(FILTER, network_wasm_pb2.Wasm(config=config))
