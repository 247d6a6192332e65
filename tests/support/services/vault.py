"""A real Vault in dev mode, and its API as an operator uses it."""

from __future__ import annotations

import json
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.process import free_ports
from tests.support.tools import need_program

ROOT_TOKEN = "the-operators-token"


class Vault:
    """A Vault that keeps its data only in memory."""

    def __init__(self, folder: Path) -> None:
        self._program = need_program("vault")
        self._folder = folder
        self._port = free_ports(1)[0]
        self.address = f"https://127.0.0.1:{self._port}"
        self.ca_file = folder / "vault-ca.pem"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it, and wait until it answers."""
        listen = f"-dev-listen-address=127.0.0.1:{self._port}"
        tls = ["-dev-tls", f"-dev-tls-cert-dir={self._folder}"]
        token = ["-dev-no-store-token", f"-dev-root-token-id={ROOT_TOKEN}"]
        command = [self._program, "server", "-dev", *token, listen, *tls]
        with (self._folder / "vault.log").open("ab") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT, start_new_session=True)
        deadline = time.monotonic() + 60
        while self._process.poll() is None:
            try:
                self.ask("GET", "sys/mounts")
                return
            except OSError:
                assert time.monotonic() < deadline, "Vault is not responding"
                time.sleep(0.1)
        raise AssertionError((self._folder / "vault.log").read_text()[-2000:])

    def stop(self) -> None:
        """End it."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(60)
            self._process = None

    def ask(self, method: str, path: str, body: Any = None, token: str = ROOT_TOKEN) -> dict[str, Any]:
        """Call the API, with the operator's token; returns the answer. Raises AssertionError for a refusal."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.address}/v1/{path}", data, {"X-Vault-Token": token}, method=method)
        try:
            trusted = ssl.create_default_context(cafile=str(self.ca_file))
            with urllib.request.urlopen(request, timeout=60, context=trusted) as answer:
                text = answer.read()
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.read().decode()}") from None
        found: dict[str, Any] = json.loads(text) if text else {}
        return found

    def token(self, rules: str, **options: Any) -> str:
        """A new token with the permissions of some rules (HCL)."""
        name = f"policy-{abs(hash(rules))}"
        self.ask("PUT", f"sys/policies/acl/{name}", {"policy": rules})
        made = self.ask("POST", "auth/token/create", {"policies": [name], "no_default_policy": True, **options})
        return str(made["auth"]["client_token"])


@contextmanager
def running_vault(folder: Path) -> Iterator[Vault]:
    """A Vault for as long as the block runs."""
    vault = Vault(folder)
    try:
        vault.start()
        yield vault
    finally:
        vault.stop()
