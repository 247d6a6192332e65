"""The settings of the provider `vault`, under the names that Consul's documentation gives them."""

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from model.codec.wire import Name, Wire
from model.errors import RpcError
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from server.acl.login.http_request import find_url_problem

_VARIABLES = (
    {"namespace": "VAULT_NAMESPACE"},
    {"ca_file": "VAULT_CACERT", "ca_path": "VAULT_CAPATH"},
    {"cert_file": "VAULT_CLIENT_CERT", "key_file": "VAULT_CLIENT_KEY"},
)
"""Environment variables by setting, in groups that are taken together."""


class AuthMethod(Wire, frozen=True):
    """The auth method for logging in to Vault; `mount_path` defaults to the type."""

    type: str = ""
    mount_path: str = ""
    params: dict[str, Any] | None = None

    def __repr__(self) -> str:
        return f"AuthMethod({self.type!r}, {self.mount_path!r})"  # The parameters are secrets.


class VaultSettings(Wire, frozen=True):
    """The part of `Config` for this provider alone; `settings.Settings` has the rest."""

    address: str = ""
    token: str = ""
    auth_method: AuthMethod = AuthMethod()
    namespace: str = ""
    root_pki_path: Annotated[str, Name("RootPKIPath")] = ""
    root_pki_namespace: Annotated[str, Name("RootPKINamespace")] = ""
    intermediate_pki_path: Annotated[str, Name("IntermediatePKIPath")] = ""
    intermediate_pki_namespace: Annotated[str, Name("IntermediatePKINamespace")] = ""
    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False

    def __repr__(self) -> str:
        return f"VaultSettings({self.address!r})"  # The token is a secret.


def read_settings(config: dict[str, Any] | None) -> VaultSettings:
    """Read and check the settings. Raises RpcError naming the invalid one."""
    try:
        settings = decode_ignoring_unknown(VaultSettings, config)
    except WeakError as error:
        raise RpcError(f"error decoding config: {error}") from None
    method = settings.auth_method
    if not settings.token and not method.type:
        raise RpcError("must provide a Vault token or configure a Vault auth method")
    if settings.token and method.type:
        raise RpcError("only one of Vault token or Vault auth method can be provided, but not both")
    if not settings.root_pki_path.strip("/"):
        raise RpcError("must provide a valid path to a root PKI backend")
    if not settings.intermediate_pki_path.strip("/"):
        raise RpcError("must provide a valid path for the intermediate PKI backend")
    paths = {
        "RootPKIPath": _clean_path(settings.root_pki_path),
        "IntermediatePKIPath": _clean_path(settings.intermediate_pki_path),
        "AuthMethod.MountPath": _clean_path(method.mount_path or method.type or "token").removeprefix("auth/"),
    }
    for name, path in paths.items():
        if not path or not path.isprintable() or {".", ".."} & set(path.split("/")):
            raise RpcError(f"{name} is not the path of a mount: {path!r}")
    for name, value in (("Address", settings.address), ("Token", settings.token), ("Namespace", settings.namespace)):
        if not value.isprintable() or not value.isascii():
            raise RpcError(f"{name} has characters that cannot be sent")
    problem = find_url_problem(settings.address) if settings.address else "it is required"
    problem = problem or ("it has a user" if "@" in settings.address else "")
    if problem:
        raise RpcError(f"Address is invalid: {problem}")
    if bool(settings.cert_file) != bool(settings.key_file):
        raise RpcError("CertFile and KeyFile must be set together")
    return msgspec.structs.replace(
        settings,
        address=settings.address.rstrip("/"),
        root_pki_path=paths["RootPKIPath"],
        intermediate_pki_path=paths["IntermediatePKIPath"],
        auth_method=msgspec.structs.replace(method, mount_path=paths["AuthMethod.MountPath"]),
    )


def _clean_path(path: str) -> str:
    return "/".join(part for part in path.split("/") if part)


def with_environment(settings: VaultSettings, env: Mapping[str, str]) -> VaultSettings:
    """Return the settings with the namespace and the TLS files that they lack from Vault's environment variables."""
    for variables in _VARIABLES:
        if not any(getattr(settings, name) for name in variables):
            values = {name: env.get(variable, "") for name, variable in variables.items()}
            settings = msgspec.structs.replace(settings, **values)
    return settings
