"""`connect expose`: adds a service to an ingress gateway, and allows the gateway to call it."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.connect.policy_notes import warn_of_decision
from agent.cli.commands.discovery.services import MAX_PORT
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from http_client.api.blocking import ApiClient
from model.kinds import EntryKind
from model.namespaces import split_namespace, stored

PROTOCOLS = ("tcp", "http", "http2", "grpc")


def expose(flags: Flags) -> int:
    """Add the service to the gateway's entry (compare-and-set), and create an intention."""
    limit_arguments(flags, prefix="Error: ")
    problem = _check_flags(flags)
    if problem:
        return fail(f"Error: {problem}")
    # A leading slash follows an empty namespace.
    gateway, service, api = flags["ingress-gateway"].lstrip("/"), flags["service"].lstrip("/"), create_client(flags)
    gateway_namespace, gateway_name = split_namespace(gateway)
    namespace, name = split_namespace(service)
    api = api.within(gateway_namespace or api.namespace)
    exact = {"source": gateway, "destination": service}
    intention = api.find("/v1/connect/intentions/exact", **exact)
    if intention and intention.get("Action") == "deny" and not intention.get("Audit"):
        return fail(
            f'Error: an intention denies "{gateway}" -> "{service}". '
            "To expose the service, first remove it with `lictor intention delete`"
        )
    entry = _fetch_entry(api, gateway_name)
    index = entry.pop("ModifyIndex", 0)
    for key in ("CreateIndex", "Hash"):
        entry.pop(key, None)
    if add_service(entry, flags["port"], _read_protocol(flags), name, flags["host"], namespace):
        print(f'Updating service definition for "{service}" on listener with port {flags["port"]}')
    if not api.call("PUT", "/v1/config", {"cas": str(index)}, entry):
        return fail(
            f"Error writing config entry for ingress service {gateway!r}: it was modified concurrently; try again"
        )
    print(f'Successfully updated config entry for ingress service "{gateway}"')
    if intention:
        print(f'Intention already exists for "{gateway}" -> "{service}"')
    else:
        api.call("PUT", "/v1/connect/intentions/exact", exact, {"Action": "allow"})
        print(f'Successfully set up intention for "{gateway}" -> "{service}"')
    warn_of_decision(api, gateway, service, admitting=False, refusing=True)
    return 0


def _read_protocol(flags: Flags) -> str:
    return str(flags["protocol"]).lower() or "tcp"


def _check_flags(flags: Flags) -> str:
    for name in ("ingress-gateway", "service"):
        if not flags[name].lstrip("/"):
            return f"A {name} name must be given via the -{name} flag."
    if not 0 < flags["port"] <= MAX_PORT:
        return "A port must be provided via the -port flag."
    if _read_protocol(flags) not in PROTOCOLS:
        return f"Protocol {flags['protocol']!r} is unknown; it must be one of {', '.join(PROTOCOLS)}"
    return ""


def _fetch_entry(api: ApiClient, gateway: str) -> dict[str, Any]:
    """Return the gateway's configuration entry, or a new one. Raises ApiError."""
    entry = api.find(f"/v1/config/{EntryKind.INGRESS_GATEWAY}/{gateway}")
    return entry or {"Kind": EntryKind.INGRESS_GATEWAY, "Name": gateway}


def add_service(
    entry: dict[str, Any], port: int, protocol: str, service: str, hosts: list[str], namespace: str = ""
) -> bool:
    """Add the service to a port of a gateway's entry; returns whether it existed already. Raises CommandError.

    Without a `namespace`, it is in the gateway's.
    """
    own = entry.get("Namespace") or ""
    listeners = entry["Listeners"] = list(entry.get("Listeners") or ())
    new_service: dict[str, Any] = {"Name": service, **({"Hosts": hosts} if hosts else {})}
    if namespace:
        new_service["Namespace"] = namespace
    for listener in listeners:
        if listener["Port"] != port:
            continue
        if listener["Protocol"] != protocol:
            raise CommandError(
                f"Error: port {port} is conflicting: it is served as {listener['Protocol']}, not {protocol}"
            )
        services = listener["Services"] = list(listener.get("Services") or ())
        for position, existing in enumerate(services):
            if existing["Name"] == service and stored(existing.get("Namespace") or own) == stored(namespace or own):
                existing.pop("Hosts", None)
                services[position] = {**existing, **new_service}
                return True
        services.append(new_service)
        return False
    listeners.append({"Port": port, "Protocol": protocol, "Services": [new_service]})
    return False
