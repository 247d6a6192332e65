"""Finds the API server and its credentials: inside a Pod, or by the kubeconfig file of `kubectl`."""

import base64
import os
import ssl
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import yaml

from kubernetes_controller.client.api import Access
from rpc.contexts import skip_verification, trusting_context, use_certificate

ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where a Pod finds its token, the API server's CA certificate and its namespace."""


class AccessError(Exception):
    """The API server cannot be found; the message says what is missing."""


def find_access(file: str = "", environment: Mapping[str, str] = os.environ) -> Access:
    """Find the API server by the named file, else by the Pod's account, else by `kubectl`'s file. Raises
    AccessError.
    """
    host = environment.get("KUBERNETES_SERVICE_HOST", "")
    if not file and host and (ACCOUNT_DIRECTORY / "token").exists():
        return _pod_access(host, environment.get("KUBERNETES_SERVICE_PORT") or "443")
    file = file or environment.get("KUBECONFIG", "").split(os.pathsep)[0] or str(Path.home() / ".kube" / "config")
    try:
        parsed = yaml.safe_load(Path(file).read_text())
    except OSError as error:
        raise AccessError(f"this is not a Pod, and {file} cannot be read: {error.strerror}") from None
    except (ValueError, yaml.YAMLError, RecursionError):
        raise AccessError(f"{file} is not YAML") from None
    try:
        return _kubeconfig_access(parsed, Path(file).parent)
    except (KeyError, TypeError, StopIteration, AttributeError):
        raise AccessError(f"{file} names no cluster and user in its current context") from None
    except (OSError, ValueError) as error:
        raise AccessError(f"{file}: {error}") from None


def _pod_access(host: str, port: str) -> Access:
    tls = _tls_context(str(ACCOUNT_DIRECTORY / "ca.crt"))
    host = f"[{host}]" if ":" in host else host
    token = _token_reader(ACCOUNT_DIRECTORY / "token")
    return Access(f"https://{host}:{port}", tls, token, (ACCOUNT_DIRECTORY / "namespace").read_text())


def _token_reader(file: Path) -> Callable[[], str]:
    """Return a function that reads the token on each use: such files are renewed long before it expires."""
    return lambda: file.read_text().strip()


def _kubeconfig_access(config: Mapping[str, Any], directory: Path) -> Access:
    """Return the access that a kubeconfig file describes; paths in it are relative to its directory."""
    context = _find_by_name(config["contexts"], config["current-context"])["context"]
    cluster = _find_by_name(config["clusters"], context["cluster"])["cluster"]
    user = _find_by_name(config["users"], context["user"]).get("user") or {}
    if "exec" in user or "auth-provider" in user:
        raise ValueError("its user logs in through another program; create a token with `kubectl create token`")
    authority = cluster.get("certificate-authority")
    tls = _tls_context(str(directory / authority) if authority else "", cluster.get("certificate-authority-data"))
    if cluster.get("insecure-skip-tls-verify"):
        skip_verification(tls)
    if "client-certificate" in user or "client-certificate-data" in user:
        with tempfile.TemporaryDirectory() as temporary:
            files = [
                _credential_file(user, name, directory, Path(temporary))
                for name in ("client-certificate", "client-key")
            ]
            use_certificate(tls, *files)
    fixed = str(user.get("token") or "")
    token = _token_reader(directory / user["tokenFile"]) if "tokenFile" in user else lambda: fixed
    token()  # Fail early if the token cannot be read.
    return Access(cluster["server"].rstrip("/"), tls, token, context.get("namespace") or "default")


def _find_by_name(entries: list[dict[str, Any]], name: str) -> dict[str, Any]:
    return next(entry for entry in entries if entry["name"] == name)


def _credential_file(user: Mapping[str, Any], name: str, directory: Path, temporary: Path) -> str:
    """Return the path of a credential; one that is embedded in the kubeconfig has precedence and is written to a
    file.
    """
    if not user.get(f"{name}-data"):
        return str(directory / user[name])
    path = temporary / name
    path.touch(0o600)
    path.write_bytes(base64.b64decode(user[f"{name}-data"]))
    return str(path)


def _tls_context(file: str, data: str | None = None) -> ssl.SSLContext:
    text = base64.b64decode(data).decode() if data else ""
    return trusting_context("" if text else file, pem=text)
