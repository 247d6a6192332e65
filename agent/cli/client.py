"""Configures the client of the HTTP API from flags and environment."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.stored_token import read_stored_token
from http_client.api.blocking import TIMEOUT, ApiClient
from http_client.api.protocol import Address, Agents, ApiConfig, ApiError, parse_address
from model.go.booleans import TRUE
from model.go.errors import format_address, go_text

if TYPE_CHECKING:
    from http_client.request import Tls

MAX_CREDENTIAL = 1 << 20
_CANNOT_CONNECT = "Error connecting to Consul agent"


def create_client(flags: Flags, timeout: float | None = TIMEOUT) -> ApiClient:
    """Return the client for a command. Raises CommandError for invalid settings.

    CONSUL_NAMESPACE applies only to commands that have -namespace; the others are about the whole cluster.
    """
    api = ApiClient(read_api_config(flags.values), timeout)
    return api if "namespace" in flags.values else api.within("")


def create_anonymous_client(flags: Flags) -> ApiClient:
    """Return a client without a token, as a login requires. Its token file may be the one that the login creates."""
    environment = {**os.environ, "CONSUL_HTTP_TOKEN_FILE": ""}
    return ApiClient(read_api_config({**flags.values, "token-file": ""}, environment)).with_token("")


def read_api_config(flags: Mapping[str, Any], environment: Mapping[str, str] = os.environ) -> ApiConfig:
    """Return the settings in the values of flags, or else in the environment, or else stored. Raises CommandError."""

    def read(flag: str, variable: str) -> str:
        return str(flags.get(flag) or environment.get(variable, ""))

    tls: Tls | None = None

    def load_tls() -> Tls:
        """Read the files anew, as they may be renewed. If they are gone, or only half replaced, the last ones apply."""
        from agent.cli.tls_options import tls_options

        nonlocal tls
        try:
            tls = tls_options(flags, environment)
        except ValueError as error:
            if tls is None:
                raise ApiError(str(error)) from None
        return tls

    is_secure = environment.get("CONSUL_HTTP_SSL", "") in TRUE
    stored = read_stored_token(environment)
    default_address = stored.address if stored and not is_secure else "127.0.0.1:8500"
    address = _parse_address(read("http-addr", "CONSUL_HTTP_ADDR") or default_address, is_secure)
    token_file = find_token_file(flags, environment)
    token = read_token_file(token_file)
    if not token:
        token = read("token", "CONSUL_HTTP_TOKEN")
        if token_file:
            _warn_of_empty_file(token_file, has_other_token=bool(token))
    # An empty token file asks for no token; a script's failed login must not act with the stored one.
    if stored and not token and not token_file and str(address) == stored.address:
        token = stored.secret
    params = {
        "dc": flags.get("datacenter"),
        "stale": bool(flags.get("stale")),
        "ns": read("namespace", "CONSUL_NAMESPACE"),
        "partition": read("partition", "CONSUL_PARTITION"),
    }
    return ApiConfig(Agents([address]), token, environment.get("CONSUL_HTTP_AUTH", ""), params, load_tls, _advise)


def advise_allowance(api: ApiClient, error: ApiError, service: str) -> str:
    """Return a further line for an error if the stored token of a client was refused for a service; otherwise ""."""
    stored = read_stored_token()
    if error.status != 403 or stored is None or stored.secret != api.token or "service:write" not in str(error):
        return ""
    node = api.within("").get("/v1/agent/self")["Config"]["NodeName"]
    return f"\nTo allow it here, run on a server: lictor cluster allow {node} {service}"


def list_servers(hosts: list[str], port: int, is_secure: bool) -> Agents:
    """Return the servers of a -servers flag. Raises CommandError."""
    return Agents(_parse_address(format_address(host, port), is_secure) for host in hosts if host)


def _parse_address(text: str, is_secure: bool) -> Address:
    try:
        return parse_address(text, is_secure)
    except ValueError as error:
        raise CommandError(f"{_CANNOT_CONNECT}: {error}") from None


def find_token_file(flags: Mapping[str, Any], environment: Mapping[str, str] = os.environ) -> str:
    """Return the file that the token is read from; "" if it comes from elsewhere."""
    return flags.get("token-file") or ("" if flags.get("token") else environment.get("CONSUL_HTTP_TOKEN_FILE", ""))


@functools.cache
def _warn_of_empty_file(file: str, has_other_token: bool) -> None:
    """Warn only once, although a command may create several clients."""
    effect = "the token of -token or CONSUL_HTTP_TOKEN is used" if has_other_token else "no token is sent"
    print(f"Warning: the token file {file} is empty, so {effect}.", file=sys.stderr)


def read_token_file(file: str) -> str:
    """Return the token in a file; "" if no file is named. Raises CommandError."""
    if not file:
        return ""
    path = Path(file)
    try:
        return (path.read_text() if path.is_file() else _read_pipe(path)).strip()
    except (OSError, ValueError) as error:
        raise CommandError(f"{_CANNOT_CONNECT}: Error loading token file: {go_text(error)}") from None


@functools.cache
def _read_pipe(path: Path) -> str:
    """Read a pipe only once, although a command may create several clients."""
    return path.read_text()


def read_bearer_token(file: str) -> str:
    """Return the credential in a file. Raises CommandError."""
    try:
        token = Path(file).read_bytes()[:MAX_CREDENTIAL].decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        raise CommandError(f"Error reading bearer token file: {go_text(error)}") from None
    if not token:
        raise CommandError(f"No bearer token found in {file}")
    return token


def _advise(address: Address, problem: str) -> str:
    """Return advice for a network or TLS error; "" if the error is self-explanatory."""
    if problem == "EOF" and address.scheme == "http":
        return f"If this port speaks HTTPS, use https://{address.place}"
    if problem.startswith("tls: first record"):
        return f"If this port speaks plain HTTP, use http://{address.place}"
    if problem.endswith("certificate required"):
        return "This agent requires a client certificate: use -client-cert and -client-key"
    if not problem.startswith("dial "):
        return ""
    command = "lictor agent -dev" if read_stored_token() is None else "lictor cluster start"
    start = f"Start one with `{command}`, or specify" if address.is_local else "Specify"
    return f"No agent is responding at {address.place}. {start} another one with -http-addr or CONSUL_HTTP_ADDR."
