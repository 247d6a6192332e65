"""Finds and registers gateways for the command line."""

import ipaddress
import sys
from typing import Any

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.config.interfaces import list_host_addresses
from agent.config.template import is_template, render
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.envoy.bootstrap.config import Address
from model.go.errors import format_address
from model.go.template import TemplateError
from model.kinds import EntryKind, ServiceKind

GATEWAYS = {
    "api": ServiceKind.API_GATEWAY,
    "ingress": ServiceKind.INGRESS_GATEWAY,
    "mesh": ServiceKind.MESH_GATEWAY,
    "terminating": ServiceKind.TERMINATING_GATEWAY,
}
"""Kinds of gateways by their short names. They are also the default names of services."""
DEFAULT_PORT = 8443
"""The port of a gateway whose address has none."""
_LOOPBACK = "127.0.0.1"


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
    address = _read_address(flags) if flags["address"] else Address(_fetch_agent_address(api), DEFAULT_PORT)
    wan_address = _parse_address("-wan-address", flags["wan-address"])
    tagged = {"lan": address, "wan": wan_address}
    registration = {
        "Kind": GATEWAYS[kind],
        "ID": proxy_id,
        "Name": name,
        "Address": address.host,
        "Port": address.port,
        "TaggedAddresses": {tag: _to_tagged_address(item) for tag, item in tagged.items() if item.host},
        "Meta": {"consul-wan-federation": "1"} if flags["expose-servers"] else {},
        "Proxy": {"Config": _compose_bind_settings(flags, wan_address)},
    }
    if kind != "api":
        registration["Check"] = {
            "Name": f"{GATEWAYS[kind]} listening",
            "TCP": format_address(address.host or _LOOPBACK, address.port),
            "Interval": "10s",
            "DeregisterCriticalServiceAfter": flags["deregister-after-critical"],
        }
    api.put("/v1/agent/service/register", registration)
    if not flags["bootstrap"]:
        print(f"Registered service: {name}")
    return address


def _read_address(flags: Flags) -> Address:
    """Return the value of -address; its host may be empty. Raises CommandError."""
    return _parse_address("-address", flags["address"])


def to_ready_address(address: Address) -> Address:
    """Return where an ingress gateway with this address serves /ready."""
    return address if address.is_ip else address._replace(host=_LOOPBACK)


def choose_ready_address(api: ApiClient, flags: Flags, gateway: dict[str, Any]) -> Address | None:
    """Return where an ingress gateway that others registered serves /ready. Raises CommandError, ApiError.

    None if there is no -address, and one of its listeners or another service of the agent has the default port.
    """
    if not flags["address"]:
        entry = api.find(f"/v1/config/{EntryKind.INGRESS_GATEWAY}/{gateway['Service']}") or {}
        services = () if flags["node-name"] else api.get("/v1/agent/services").values()
        others = [service for service in services if service["ID"] != gateway["ID"]]
        if any(item.get("Port") == DEFAULT_PORT for item in (*others, *(entry.get("Listeners") or ()))):
            return None
    return to_ready_address(_read_address(flags))


def _compose_bind_settings(flags: Flags, wan_address: Address) -> dict[str, Any]:
    """Return the proxy settings that say where the gateway listens. Raises CommandError."""
    if flags["bind-address"]:
        binds = {name: _parse_address(f"-bind-address {name}", text) for name, text in flags["bind-address"].items()}
        if not all(bind.is_ip for bind in binds.values()):
            raise CommandError("-bind-address: must be NAME=IP or NAME=IP:PORT")
        addresses = {name: _to_tagged_address(bind) for name, bind in binds.items()}
        return {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_addresses": addresses}
    address, local_hosts = _read_address(flags), {str(item.ip) for item in list_host_addresses()}
    if {address.host, wan_address.host} <= local_hosts:
        return {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_tagged_addresses": True}
    if address.host not in {"", "0.0.0.0", "::", *local_hosts}:
        problem = f"-address: {address.host} is not an IP address of this host; set -bind-address to listen elsewhere"
        if address.is_host_name:
            raise CommandError(problem)
        print(f"Warning: {problem}", file=sys.stderr)  # Envoy may run on another host, or use a floating address.
    return {}


def _fetch_agent_address(api: ApiClient) -> str:
    """Return the agent's address; "" if the token may not read it. Raises ApiError."""
    try:
        return str(api.get("/v1/agent/self")["Member"]["Addr"])
    except ApiError as error:
        if error.status != 403:
            raise
        return ""


def _to_tagged_address(address: Address) -> dict[str, Any]:
    return {"Address": address.host, "Port": address.port}


def _parse_address(flag: str, text: str) -> Address:
    """Parse `IP` or `HOST:PORT`, with templates for addresses; both parts may be empty. Raises CommandError."""
    if is_template(text):
        try:
            text = render(text, tuple(list_host_addresses()))
        except TemplateError as error:
            raise CommandError(f"{flag}: unable to parse address template {text!r}: {error}") from None
    has_port = text.count(":") == 1 or "]:" in text
    host, port = text.rsplit(":", 1) if has_port else (text, "")
    try:
        host = str(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        if host and not has_port:
            raise CommandError(f"{flag}: must be an IP address or HOST:PORT, not {text!r}") from None
    if port and not (port.isdecimal() and 0 < int(port[:6]) < 65536):
        raise CommandError(f"{flag}: invalid port {port}")
    return Address(host, int(port or DEFAULT_PORT))
