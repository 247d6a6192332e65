"""How `connect envoy` execs Envoy."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from agent.cli.commands.connect.envoy import exec_envoy
from tests.support.process import denying

_ENVOY = """#!{python}
import os, sys
print(len(open(sys.argv[2]).read()), sys.argv[3:])
try:
    print("has a child:", os.waitpid(-1, 0))
except ChildProcessError:
    print("has no child")
"""


@pytest.mark.parametrize("lack", ["", "import os; vars(os).pop('memfd_create', None); "])
def test_envoy_gets_its_configuration_and_inherits_no_child_process(tmp_path: Path, lack: str) -> None:
    binary = tmp_path / "envoy"
    binary.write_text(_ENVOY.format(python=sys.executable))
    binary.chmod(0o755)
    bootstrap = json.dumps({"node": {"id": "x" * 200_000}})  # More than a pipe holds.
    code = f"from {exec_envoy.__module__} import exec_envoy; exec_envoy({str(binary)!r}, input(), ['--mode', 'serve'])"
    done = subprocess.run(
        [sys.executable, "-c", lack + code], input=bootstrap, capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.splitlines() == [f"{len(bootstrap)} ['--mode', 'serve']", "has no child"]


def test_a_token_for_the_service_alone_is_enough(tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": "root"}}) as agent:
        identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
        token = agent.until(lambda: agent.json("PUT", "/v1/acl/token?token=root", identity))["SecretID"]
        service = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
        assert agent.request("PUT", f"/v1/agent/service/register?token={token}", service)[0] == 200
        done = agent.cli("connect", "envoy", "-sidecar-for=web", "-bootstrap", CONSUL_HTTP_TOKEN=token)
    assert not done.returncode and "8502" in done.stdout and "-grpc-addr" in done.stderr
