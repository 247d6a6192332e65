"""docs/plugins.md, typed by a user who is not root, with the stock SDK."""

import shutil

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.support.tools import need_program
from tests.system.clients.fetch import fetch
from tests.system.cluster.security.machines import Machine

PAGE = "docs/plugins.md"


@pytest.mark.timeout(900)
def test_the_plugin_of_the_guide_is_built_deployed_and_upgraded(tmp_path):
    rust, (build, deploy, call, upgrade) = tmp_path / "rust", code_blocks(PAGE, "sh")
    packages = "rust", "rust-std-wasm32-unknown-unknown"
    with Network() as network:
        host = Machine(network, "host", tmp_path)
        for name, language in (("Cargo.toml", "toml"), ("src/lib.rs", "rust")):
            host.write(name, *code_blocks(PAGE, language))
        network.undo.callback(shutil.rmtree, rust, ignore_errors=True)  # It has 2 GB.
        fetch([need_program("micromamba"), "create", "-qy", "-p", rust, "-c", "conda-forge", *packages], tmp_path)
        fetch(["sh", "-c", build], host.home, PATH=f"{rust}/bin:{host.environment['PATH']}")

        host.type("nohup lictor agent -dev >agent.log 2>&1 &")
        host.until("lictor catalog services", "consul")
        register, start, first_call = code_blocks("docs/mesh.md", "sh")[:3]
        host.start(f"exec >proxies.log 2>&1\n{register}{start}wait")
        assert "Directory listing" in host.type(first_call)
        host.type(deploy)
        assert host.until(call, "wrong key\n<!DOCTYPE").count("Directory listing") == 2
        host.type(upgrade)
        host.until("curl -s -H 'x-api-key: mellon' 127.0.0.1:5000/", "Directory listing")
        host.type("sed -i 's/mellon//' web.json && lictor config write web.json")
        host.until("lictor connect status", "a plugin refuses inbound calls: api-key")
