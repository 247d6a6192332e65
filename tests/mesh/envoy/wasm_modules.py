"""Builds lictor's own filters from their sources: `python -m tests.mesh.envoy.wasm_modules`."""

import wasmtime

from mesh.envoy import close_delay, gates


def build_module(path):
    return bytes(wasmtime.wat2wasm(path.with_suffix(".wat").read_text()))


if __name__ == "__main__":
    for module in (close_delay.MODULE, gates.DELAY_MODULE):
        module.write_bytes(build_module(module))
