"""Finds the API server and its credentials: inside a Pod, or by the kubeconfig file of `kubectl`.

Agents use this to find Pods to join, so it imports nothing else of the controller.
"""

import base64
import json
import os
import ssl
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from model.go.errors import format_address, go_text
from rpc.contexts import skip_verification, trusting_context, use_certificate

ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where a Pod finds its token, the API server's CA certificate and its namespace."""


class AccessError(Exception):
    """The API server cannot be found; the message says what is missing."""


class Access(NamedTuple):
    """How to reach an API server. `token` returns the current token: Pod tokens rotate every hour."""

    url: str
    tls: ssl.SSLContext | None
    token: Callable[[], str]
    namespace: str = "default"


def find_access(file: str = "", environment: Mapping[str, str] = os.environ) -> Access:
    """Find the API server by the named file, else by the Pod's account, else by `kubectl`'s file.

    Raises AccessError or OSError.
    """
    if not file and environment.get("KUBERNETES_SERVICE_HOST") and (ACCOUNT_DIRECTORY / "token").exists():
        return read_service_account(environment)._replace(namespace=(ACCOUNT_DIRECTORY / "namespace").read_text())
    path = Path(file or environment.get("KUBECONFIG", "").split(os.pathsep)[0] or Path.home() / ".kube" / "config")
    try:
        return read_kubeconfig(path)
    except OSError as error:
        raise AccessError(f"this is not a Pod, and {path} cannot be read: {error.strerror}") from None


def read_service_account(environment: Mapping[str, str]) -> Access:
    """Return the access of the Pod that this process runs in. Raises AccessError."""
    try:
        port = int(environment.get("KUBERNETES_SERVICE_PORT") or 443)
        url = f"https://{format_address(environment['KUBERNETES_SERVICE_HOST'], port)}"
        token = _token_reader(ACCOUNT_DIRECTORY / "token")
        return Access(url, trusting_context(str(ACCOUNT_DIRECTORY / "ca.crt")), token)
    except (OSError, ValueError) as error:
        raise AccessError(f"cannot use the pod's service account: {go_text(error)}") from None


def read_kubeconfig(path: Path) -> Access:
    """Return the access of a file's current context. Raises OSError if the file cannot be read, else AccessError."""
    config = _parse(path)
    try:
        context = _find_by_name(config["contexts"], config["current-context"])["context"]
        cluster = _find_by_name(config["clusters"], context["cluster"])["cluster"]
        user = _find_by_name(config["users"], context["user"]).get("user") or {}
        if user.get("exec") or user.get("auth-provider"):
            raise ValueError("its user logs in through another program; create a token with `kubectl create token`")
        url, token = cluster["server"].rstrip("/"), str(user.get("token") or "")
        return Access(
            url,
            None if url.startswith("http:") else _create_tls_context(cluster, user, path.parent),
            _token_reader(path.parent / user["tokenFile"], token) if user.get("tokenFile") else lambda: token,
            context.get("namespace") or "default",
        )
    except (KeyError, TypeError, StopIteration, AttributeError):
        raise AccessError(f"{path} names no cluster and user in its current context") from None
    except (OSError, ValueError) as error:
        raise AccessError(f"{path}: {error}") from None


def _parse(path: Path) -> Any:
    """Parse JSON or YAML. JSON is tried first, as YAML does not allow it to be indented with tabs."""
    content = path.read_bytes()
    try:
        return json.loads(content)
    except (ValueError, RecursionError):
        import yaml
    try:
        return yaml.safe_load(content)
    except (ValueError, yaml.YAMLError, RecursionError):
        raise AccessError(f"{path} is not YAML") from None


def _find_by_name(entries: list[dict[str, Any]], name: str) -> dict[str, Any]:
    return next(entry for entry in entries if entry.get("name") == name)


def _token_reader(file: Path, fallback: str = "") -> Callable[[], str]:
    """Return a function that reads the token on each use: such files are renewed long before it expires.

    Both raise OSError if the file cannot be read and there is no `fallback`.
    """

    def read() -> str:
        try:
            return file.read_text().strip()
        except OSError:
            if not fallback:
                raise
            return fallback

    read()
    return read


def _create_tls_context(cluster: Mapping[str, Any], user: Mapping[str, Any], directory: Path) -> ssl.SSLContext:
    """Embedded data takes precedence over files, whose paths are relative to `directory`."""
    if embedded := cluster.get("certificate-authority-data"):
        context = trusting_context(pem=base64.b64decode(embedded).decode())
    else:
        file = cluster.get("certificate-authority")
        context = trusting_context(str(directory / file) if file else "")
    if cluster.get("insecure-skip-tls-verify"):
        skip_verification(context)
    if certificate := _read_credential(user, "client-certificate", directory):
        with tempfile.NamedTemporaryFile(suffix=".pem") as pem_file:  # OpenSSL reads them from files only.
            pem_file.write(certificate + b"\n" + _read_credential(user, "client-key", directory))
            pem_file.flush()
            use_certificate(context, pem_file.name)
    return context


def _read_credential(user: Mapping[str, Any], name: str, directory: Path) -> bytes:
    if embedded := user.get(f"{name}-data"):
        return base64.b64decode(embedded)
    return (directory / str(user[name])).read_bytes() if user.get(name) else b""
