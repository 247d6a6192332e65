"""Finds the agent's gRPC port for an Envoy, and tests it: Envoy logs nothing when it cannot connect."""

import ipaddress
import json
import os
import socket
import ssl
import sys
from pathlib import Path
from typing import Any, NamedTuple

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.envoy.bootstrap.config import Address
from model.go.errors import format_address, go_text
from rpc.contexts import trusting_context

TIMEOUT = 10.0
"""Seconds for each step of the test."""
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The start of an HTTP/2 connection, with an empty SETTINGS frame."""
_OPEN_PLAIN_PORT = "add `ports { grpc = 8502 }` to the agent's configuration, and restart it"
_SET_CA = "set -grpc-ca-file or CONSUL_GRPC_CACERT to the CA of the agent's certificate"


class GrpcPort(NamedTuple):
    """Where an Envoy reaches its agent."""

    address: Address
    authorities: str | None
    """The CAs to trust (PEM); None without TLS."""


def find_grpc_port(flags: Flags, api: ApiClient) -> GrpcPort:
    """Return the port in flags or environment, or else one that the agent offers. Raises CommandError, ApiError."""
    text, authorities = _read_grpc_address(flags), _read_authorities(flags, "grpc-ca", "CONSUL_GRPC_CA")
    if text.startswith("unix://"):
        return GrpcPort(Address(text.removeprefix("unix://"), 0), authorities or None)
    if text:
        scheme, separator, remainder = text.partition("://")
        host, _, port_text = (remainder if separator else text).rpartition(":")
        if not host or not port_text.isdecimal() or not 0 < int(port_text) < 65536:
            raise CommandError(f"Invalid Consul Address: {text!r} must be host:port")
        address = Address(resolve_address(host.strip("[]"), "agent"), int(port_text))
        is_secure = scheme.lower() == "https"
        offered = (_fetch_ports(api)[0] or []) if is_secure and not authorities else []
    else:
        offered = _require_ports(flags, api)
        chosen = _choose_port(offered, api, prefers_tls=bool(authorities))
        address, is_secure = Address(_choose_host(chosen), chosen["Port"]), chosen["TLS"]
    if not is_secure:
        return GrpcPort(address, None)
    if not authorities:
        authorities = "".join(port["Authorities"] for port in offered) or _read_authorities(flags, "ca", "CONSUL_CA")
    if not authorities:
        problem = f"The agent's gRPC port uses TLS, and its CA is unknown: {_SET_CA}"
        if not flags["bootstrap"]:
            raise CommandError(problem)
        if sys.stderr.isatty():  # As in Consul, a script may add the CA; Envoy refuses to start without one.
            print(f"Warning: {problem}", file=sys.stderr)
    return GrpcPort(address, authorities)


def _read_grpc_address(flags: Flags) -> str:
    return str(flags["grpc-addr"] or os.environ.get("CONSUL_GRPC_ADDR", ""))


def _require_ports(flags: Flags, api: ApiClient) -> list[dict[str, Any]]:
    """Return at least one gRPC port of the agent. Raises CommandError, ApiError."""
    ports, problem = _fetch_ports(api)
    if problem and not flags["bootstrap"]:
        raise CommandError(problem)
    if problem:  # The configuration is right, and works once the problem is fixed.
        print(f"Warning: {problem}", file=sys.stderr)
    if ports is None:
        print(
            "This token may not read the agent's gRPC port: using 8502; set -grpc-addr to override it", file=sys.stderr
        )
        return [_local_port(8502, False)]
    if not ports:
        raise CommandError(f"The agent's gRPC port is off, and Envoy needs it: {_OPEN_PLAIN_PORT}")
    return ports


def _fetch_ports(api: ApiClient) -> tuple[list[dict[str, Any]] | None, str]:
    """Return the agent's gRPC ports (None if the token may not read them), and why it cannot configure any Envoy."""
    response = api.request("GET", "/v1/agent/connect/xds")
    if response.status == 200:
        description = json.loads(response.body)
        return description["Ports"], description["Problem"]
    try:  # Consul, an agent before 0.7.0, or a token that may write no service.
        numbers = (api.get("/v1/agent/self").get("xDS") or {}).get("Ports") or {}
    except ApiError as error:
        if error.status != 403:
            raise
        return None, ""
    return [_local_port(numbers[kind], kind == "TLS") for kind in ("Plaintext", "TLS") if numbers.get(kind, 0) > 0], ""


def _local_port(number: int, is_secure: bool) -> dict[str, Any]:
    return {"Addresses": ["127.0.0.1"], "Port": number, "TLS": is_secure, "Authorities": ""}


def _choose_port(ports: list[dict[str, Any]], api: ApiClient, prefers_tls: bool) -> dict[str, Any]:
    """Prefer plaintext on loopback, as Envoy reads its CAs only at its start; elsewhere prefer TLS."""
    local = [port for port in ports if not port["TLS"] and ipaddress.ip_address(_choose_host(port)).is_loopback]
    secure = [port for port in ports if port["TLS"]]
    if preferred := secure + local if prefers_tls else local + secure:
        return preferred[0]
    if api.config.agents.first.scheme == "https":
        place = format_address(_choose_host(ports[0]), ports[0]["Port"])
        raise CommandError(
            f"Envoy would send its token to {place} without TLS: set ports.grpc_tls in the agent's configuration, "
            f"or accept that with -grpc-addr={place}"
        )
    return ports[0]


def _choose_host(port: dict[str, Any]) -> str:
    """Return the address at which this host reaches a port, loopback if possible."""
    hosts = [{"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host) for host in port["Addresses"]]
    return str(min(hosts, key=lambda host: not ipaddress.ip_address(host).is_loopback))


def resolve_address(host: str, purpose: str) -> str:
    """Resolve a host name; Envoy accepts only addresses here. Raises CommandError, which names `purpose`."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        raise CommandError(f"Failed to resolve {purpose} address: lookup {host}: no such host") from None
    return str(min(infos, key=lambda info: info[0])[4][0])


def _read_authorities(flags: Flags, flag_prefix: str, variable_prefix: str) -> str:
    file = flags[f"{flag_prefix}-file"] or os.environ.get(f"{variable_prefix}CERT", "")
    directory = flags[f"{flag_prefix}-path"] or os.environ.get(f"{variable_prefix}PATH", "")
    if not file and not directory:
        return ""
    try:
        files = [Path(file)] if file else sorted(path for path in Path(directory).rglob("*") if path.is_file())
        if not files:
            raise CommandError(f"Error loading CA path: no files found in {directory}")
        return "".join(path.read_text().removesuffix("\n") + "\n" for path in files)
    except (OSError, ValueError) as error:
        raise CommandError(f"Error loading CA File: {go_text(error)}") from None


def check_grpc_port(flags: Flags, port: GrpcPort, client: str = "Envoy") -> None:
    """Connect as Envoy will. Raises CommandError with the cure.

    An address that the user gave may be a tunnel that opens later, so it is only a warning if that is closed.
    """
    if not port.address.port:
        if port.authorities is not None:
            _check_secure_socket(port)
        return
    subject = f"The agent's gRPC port {format_address(*port.address)}"
    try:
        connection = socket.create_connection(port.address, TIMEOUT)
    except OSError as error:
        problem = f"{subject} cannot be reached ({go_text(error)})"
        if not _read_grpc_address(flags):
            raise CommandError(f"{problem}: run this on the agent's host, or set -grpc-addr") from None
        print(f"Warning: {problem}. {client} keeps trying; check -grpc-addr or CONSUL_GRPC_ADDR", file=sys.stderr)
        return
    with connection:
        if problem := _test_connection(connection, port.authorities):
            raise CommandError(f"{subject} {problem}")


def _check_secure_socket(port: GrpcPort) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT)
        if connection.connect_ex(port.address.host) == 0 and _test_connection(connection, port.authorities):
            raise CommandError(
                f"TLS fails at the gRPC socket {port.address.host}: {_SET_CA}, or unset them for plain gRPC"
            )


def _test_connection(connection: socket.socket, authorities: str | None) -> str:
    """Return what is wrong with a connection, and the cure; "" if the other side speaks HTTP/2."""
    if authorities is None:
        return "" if _speaks_http2(connection) else "does not speak plain gRPC: for TLS, use https:// in -grpc-addr"
    try:
        context = trusting_context(pem=authorities)
    except (ssl.SSLError, ValueError):
        return f"uses TLS, and the CA file contains no certificate: {_SET_CA}"
    context.check_hostname = False  # As in Envoy's bootstrap configuration.
    context.set_alpn_protocols(["h2"])
    try:
        with context.wrap_socket(connection) as secured:
            if _speaks_http2(secured):
                return ""
    except ssl.SSLCertVerificationError as error:
        return f"has a certificate that cannot be verified ({error.verify_message}): {_SET_CA}"
    except OSError as error:
        if "HANDSHAKE_FAILURE" not in str(error):  # That is how TLS 1.2 refuses a client without a certificate.
            return f"does not complete a TLS handshake ({go_text(error)}): for plain gRPC, use http:// in -grpc-addr"
    return (
        f"refuses clients without a certificate, and Envoy has none: {_OPEN_PLAIN_PORT}. "
        "Or set `tls { grpc { verify_incoming = false } }`; with ACLs, Envoys still need their tokens"
    )


def _speaks_http2(connection: socket.socket) -> bool:
    try:
        connection.sendall(_PREFACE)
        with connection.makefile("rb") as stream:
            return stream.read(4)[3:] == b"\4"  # The type of a SETTINGS frame.
    except OSError:
        return False
