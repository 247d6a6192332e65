"""The requests for logging in to Vault with an auth method.

Source: the documentation of Vault's auth methods and of Vault Agent's auto-auth, whose parameters these are.
"""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from model.errors import RpcError
from server.certificate_authority.vault.api import VaultRequest
from server.certificate_authority.vault.settings import AuthMethod, VaultSettings

SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount/token"
_FILES = {
    "kubernetes": {"token_path": "jwt"},
    "jwt": {"path": "jwt"},
    "approle": {"role_id_file_path": "role_id", "secret_id_file_path": "secret_id"},
}
"""By type, the parameters that name a file, and the parameter that the file's contents replace."""
_WITH_PASSWORD = ("userpass", "ldap", "okta", "radius")
_IN_PATH = {"oci": "role", **dict.fromkeys(_WITH_PASSWORD, "username")}
"""By type, the parameter that is part of the path."""
_CLOUD_PROOFS = {"aws": ("iam_http_request_method", "identity", "pkcs7"), "azure": ("jwt",), "gcp": ("jwt",)}
_REQUIRED = {
    "kubernetes": ("role", "jwt"),
    "jwt": ("role", "jwt"),
    "approle": ("role_id",),
    "oci": ("role",),
    **dict.fromkeys(_WITH_PASSWORD, ("username", "password")),
}


def needs_cloud_proof(method: AuthMethod) -> bool:
    """Return whether the parameters of a cloud's auth method lack the proof of identity, which is then fetched."""
    proofs = _CLOUD_PROOFS.get(method.type)
    return proofs is not None and not any((method.params or {}).get(name) for name in proofs)


def credential_files(method: AuthMethod) -> dict[str, str]:
    """Return the files that have to be read for a login: path by parameter."""
    params = method.params or {}
    paths = {
        target: str(params[name])
        for name, target in _FILES.get(method.type, {}).items()
        if params.get(name) and not params.get(target)
    }
    if method.type == "kubernetes" and not params.get("jwt"):
        paths.setdefault("jwt", SERVICE_ACCOUNT)
    return paths


def login_request(settings: VaultSettings, contents: Mapping[str, str]) -> VaultRequest:
    """Return the request for a token; `contents` are those of the files. Raises RpcError naming a parameter."""
    method = settings.auth_method
    named = _FILES.get(method.type, {})
    body: dict[str, Any] = {key: _as_written(value) for key, value in (method.params or {}).items() if key not in named}
    for name, content in contents.items():
        value = content.strip()
        if name == "secret_id" and not value:  # A role may need none.
            continue
        # A user who may set the path must not be able to send any file of this host to an address of their choice.
        if not value or not value.isascii() or not value.isprintable() or " " in value:
            raise RpcError(f"AuthMethod.Params: the file for {name} does not contain a single word")
        if name == "jwt" and value.count(".") != 2:
            raise RpcError("AuthMethod.Params: the file for jwt does not hold a JWT")
        body[name] = value
    for name in _REQUIRED.get(method.type, ()):
        if not body.get(name):
            raise RpcError(f"AuthMethod.Params: the auth method {method.type} needs {name}")
    path = f"auth/{quote(method.mount_path)}/login"
    if method.type in _IN_PATH:
        path += "/" + quote(str(body.pop(_IN_PATH[method.type])), safe="")
    return VaultRequest("POST", path, body, settings.namespace)


def _as_written(value: Any) -> Any:
    """Return a whole number as an integer, because Vault would take the password 1234.0 for that text."""
    return int(value) if isinstance(value, float) and value.is_integer() else value
