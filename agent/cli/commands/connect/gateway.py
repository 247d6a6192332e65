"""Finds and registers gateways for the command line."""

import ipaddress
from typing import Any

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.config.template import is_template, render
from http_client.api.blocking import ApiClient
from mesh.envoy.bootstrap.config import Address
from model.go.durations import SECOND
from model.go.template import TemplateError
from model.kinds import ServiceKind

GATEWAYS = {
    "api": ServiceKind.API_GATEWAY,
    "ingress": ServiceKind.INGRESS_GATEWAY,
    "mesh": ServiceKind.MESH_GATEWAY,
    "terminating": ServiceKind.TERMINATING_GATEWAY,
}
"""Kinds of gateways by their short names. They are also the default names of services."""
DEFAULT_PORT = 8443
"""The port of a gateway whose address has none."""


def find_gateway(api: ApiClient, kind: str) -> str:
    """Return the ID of the agent's only gateway of a kind. Raises CommandError, ApiError."""
    gateway_ids = sorted(
        service["ID"] for service in api.get("/v1/agent/services").values() if service.get("Kind") == kind
    )
    if not gateway_ids:
        raise CommandError(f"No gateway registered for kind {kind}")
    if len(gateway_ids) > 1:
        joined = "\n  ".join(gateway_ids)
        raise CommandError(f"More than one {kind} registered.\nUse -proxy-id:\n  {joined}")
    return str(gateway_ids[0])


def register_gateway(api: ApiClient, flags: Flags, kind: str, proxy_id: str) -> Address:
    """Register a gateway with the agent, and a check of its port; returns its address. Raises CommandError, ApiError.

    An API gateway has no check, as its ports depend on its configuration entry.
    """
    name = flags["service"] or GATEWAYS[kind]
    address = (
        _parse_address("-address", flags["address"])
        if flags["address"]
        else Address(_fetch_agent_address(api), DEFAULT_PORT)
    )
    tagged_addresses = {"lan": _to_tagged_address(address)}
    if flags["wan-address"]:
        tagged_addresses["wan"] = _to_tagged_address(_parse_address("-wan-address", flags["wan-address"]))
    settings: dict[str, Any] = {}
    if flags["bind-address"]:
        settings["envoy_gateway_no_default_bind"] = True
        settings["envoy_gateway_bind_addresses"] = {
            address_name: _to_tagged_address(_parse_address(f"-bind-address {address_name}", text))
            for address_name, text in flags["bind-address"].items()
        }
    host = f"[{address.host}]" if ":" in address.host else address.host
    registration = {
        "Kind": GATEWAYS[kind],
        "ID": proxy_id,
        "Name": name,
        "Address": address.host,
        "Port": address.port,
        "TaggedAddresses": tagged_addresses,
        "Meta": {"consul-wan-federation": "1"} if flags["expose-servers"] else {},
        "Proxy": {"Config": settings},
    }
    if kind != "api":
        registration["Check"] = {
            "Name": f"{GATEWAYS[kind]} listening",
            "TCP": f"{host}:{address.port}",
            "Interval": "10s",
            "DeregisterCriticalServiceAfter": f"{flags['deregister-after-critical'] // SECOND}s",
        }
    api.put("/v1/agent/service/register", registration)
    return address


def _fetch_agent_address(api: ApiClient) -> str:
    address: str = api.get("/v1/agent/self")["Member"]["Addr"]
    return address


def _to_tagged_address(address: Address) -> dict[str, Any]:
    return {"Address": address.host, "Port": address.port}


def _parse_address(flag: str, text: str) -> Address:
    """Parse `IP`, `IP:PORT` or `[IP]:PORT`, with templates for addresses. Raises CommandError."""
    if is_template(text):
        try:
            from agent.config.interfaces import list_host_addresses

            text = render(text, tuple(list_host_addresses()))
        except TemplateError as error:
            raise CommandError(f"{flag}: unable to parse address template {text!r}: {error}") from None
    host, port = text, str(DEFAULT_PORT)
    if text.count(":") == 1 or text.startswith("["):
        host, _, port = text.rpartition(":")
        if text.endswith("]"):
            host, port = text, str(DEFAULT_PORT)
    try:
        address = Address(str(ipaddress.ip_address(host.strip("[]"))), int(port))
    except ValueError:
        raise CommandError(f"{flag}: must be an IP address with or without a port, not {text!r}") from None
    if not 0 < address.port < 65536:
        raise CommandError(f"{flag}: invalid port {port}")
    return address
