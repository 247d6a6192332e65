"""Vault keeps its data in lictor's keys, elects its leader with a lock there, and registers itself as a service."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from tests.support.process import Agent, dev_agent, free_ports
from tests.support.tools import need_program

MANAGEMENT = "10000000-0000-4000-8000-000000000001"


def call(port: int, method: str, path: str, body: Any = None, token: str = "") -> Any:
    """Call Vault's API. Raises OSError."""
    address = f"http://127.0.0.1:{port}/v1/{path}"
    request = urllib.request.Request(address, json.dumps(body).encode(), {"X-Vault-Token": token}, method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.loads(response.read() or b"null")


def create_namespace_token(agent: Agent, namespace: str) -> str:
    """Create a namespace, and return the secret of a token that manages it."""
    root = f"token={MANAGEMENT}"
    agent.until(lambda: agent.json("PUT", f"/v1/namespace?{root}", {"Name": namespace}))
    token = {"Namespace": namespace, "Policies": [{"Name": "namespace-management"}]}
    return agent.json("PUT", f"/v1/acl/token?{root}", token)["SecretID"]


@pytest.mark.parametrize("namespace", ["", "secrets"])
def test_secrets_survive_a_vault_restart(tmp_path: Path, namespace: str) -> None:
    """Vault is not configured with the namespace: its token alone puts its keys, lock and service there."""
    program = need_program("vault")
    port, cluster = free_ports(2)
    config, log = tmp_path / "vault.json", tmp_path / "vault.log"
    acl = {"enabled": bool(namespace), "tokens": {"initial_management": MANAGEMENT}}
    with dev_agent(tmp_path / "agent", acl=acl) as agent:
        token = create_namespace_token(agent, namespace) if namespace else ""
        consul = {"address": f"127.0.0.1:{agent.ports['http']}", "token": token}
        listener = {"address": f"127.0.0.1:{port}", "cluster_address": f"127.0.0.1:{cluster}", "tls_disable": True}
        settings = {
            "storage": {"consul": {**consul, "path": "vault/"}},
            "service_registration": {"consul": consul},
            "listener": {"tcp": listener},
            "api_addr": f"http://127.0.0.1:{port}",
            "disable_mlock": True,
        }
        config.write_text(json.dumps(settings))

        def start() -> subprocess.Popen[bytes]:
            with log.open("ab") as output:
                return subprocess.Popen([program, "server", f"-config={config}"], stdout=output, stderr=output)

        def unseal(key: str) -> None:
            call(port, "PUT", "sys/unseal", {"key": key})
            agent.until(lambda: agent.json("GET", f"/v1/health/service/vault?passing&tag=active&ns={namespace}"))

        vault = start()
        try:
            agent.until(lambda: call(port, "GET", "sys/seal-status"))
            made = call(port, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
            unseal(made["keys"][0])
            call(port, "POST", "sys/mounts/kv", {"type": "kv"}, made["root_token"])
            call(port, "PUT", "kv/greeting", {"text": "hello"}, made["root_token"])
            (lock,) = agent.json("GET", f"/v1/kv/vault/core/lock?ns={namespace}")
            assert lock["Session"] in {
                session["ID"] for session in agent.json("GET", f"/v1/session/list?ns={namespace}")
            }
            vault.kill()
            vault.wait()
            agent.json("PUT", f"/v1/session/destroy/{lock['Session']}?ns={namespace}")  # Avoids waiting for the TTL.

            vault = start()
            agent.until(lambda: call(port, "GET", "sys/seal-status")["sealed"])
            unseal(made["keys"][0])
            agent.until(lambda: call(port, "GET", "kv/greeting", token=made["root_token"])["data"] == {"text": "hello"})
        except AssertionError as error:
            raise AssertionError(f"{error}\nVault said:\n{log.read_text()[-3000:]}") from error
        finally:
            vault.kill()
            vault.wait()
