"""Builds `mesh/envoy/close_delay.wasm` from its source: `python -m tests.mesh.envoy.close_delay_module`."""

import wasmtime

from mesh.envoy.close_delay import MODULE


def build_module():
    return bytes(wasmtime.wat2wasm(MODULE.with_suffix(".wat").read_text()))


if __name__ == "__main__":
    MODULE.write_bytes(build_module())
