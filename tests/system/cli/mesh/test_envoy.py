"""How `connect envoy` execs Envoy."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from agent.cli.client import create_client
from agent.cli.commands.connect import envoy
from agent.cli.commands.connect.envoy import exec_envoy
from agent.cli.run import run
from eventloop import launcher
from tests.support.process import denying, free_ports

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
        [sys.executable, "-c", lack + code],
        cwd=launcher.ROOT,
        input=bootstrap,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout.splitlines() == [f"{len(bootstrap)} ['--mode', 'serve']", "has no child"]


def test_a_token_for_the_service_alone_is_enough(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with denying(tmp_path, {"tokens": {"initial_management": "root"}}, ports={"grpc": port}) as agent:
        identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
        token = agent.until(lambda: agent.json("PUT", "/v1/acl/token?token=root", identity))["SecretID"]
        service = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
        assert agent.request("PUT", f"/v1/agent/service/register?token={token}", service)[0] == 200
        done = agent.cli("connect", "envoy", "-sidecar-for=web", "-bootstrap", CONSUL_HTTP_TOKEN=token)
        assert not done.returncode and f'"port_value": {port}' in done.stdout and not done.stderr
        other = agent.json("PUT", "/v1/acl/token?token=root", {"ServiceIdentities": [{"ServiceName": "db"}]})
        words = ("connect", "envoy", "-sidecar-for=web", "-envoy-binary=true", "-ignore-envoy-compatibility")
        done = agent.cli(*words, "-admin-bind=127.0.0.1:1", CONSUL_HTTP_TOKEN=other["SecretID"])
        assert done.returncode == 1 and "-service-identity=web" in done.stderr


def test_envoy_never_gets_a_stored_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A token that is in neither flags nor environment is the operator's stored one."""
    monkeypatch.setattr(envoy, "create_client", lambda flags: create_client(flags).with_token("root"))
    with denying(tmp_path, {"tokens": {"initial_management": "root"}}) as agent:
        agent.until(lambda: agent.json("GET", "/v1/acl/token/self?token=root"))
        service = {"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}
        agent.json("PUT", "/v1/agent/service/register?token=root", service)
        words = ["connect", "envoy", "-bootstrap", f"-http-addr=127.0.0.1:{agent.ports['http']}"]
        assert run([*words, "-sidecar-for=web"]) == 1 and "gRPC port is off" in capsys.readouterr().err
        words.append("-grpc-addr=127.0.0.1:1")
        assert run([*words, "-host"]) == 1 and "-token-file" in capsys.readouterr().err
        assert run([*words, "-sidecar-for=web"]) == run([*words, "-sidecar-for=web"]) == 0
        (token,) = agent.json("GET", "/v1/acl/tokens?token=root&servicename=web")
        assert capsys.readouterr().out.count(token["SecretID"]) == 2
