"""`peering …`: connections to other clusters."""

import base64
import contextlib
import json
import re
import sys
from typing import Any
from urllib.parse import urlsplit

from agent.cli.client import create_client
from agent.cli.commands.acl.output import format_time
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, format_go_json, print_table
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import format_address

_FRACTION = re.compile(r"\.\d+")


def _require_name(flags: Flags) -> str:
    if not flags["name"]:
        raise CommandError("Missing the required -name flag")
    return str(flags["name"])


def list_all(flags: Flags) -> int:
    """List the peers."""
    peers = sorted(create_client(flags).get("/v1/peerings") or [], key=lambda peer: str(peer["Name"]))
    if flags["format"] == "json":
        print(format_go_json(peers))
    elif not peers:
        print("There are no peering connections.")
    else:
        rows = [["Name", "State", "Imported Svcs", "Exported Svcs", "Meta"]]
        for peer in peers:
            meta = ",".join(f"{key}={value}" for key, value in sorted((peer.get("Meta") or {}).items()))
            rows.append([peer["Name"], peer["State"], *_count_services(peer), meta])
        print_table(rows)
    return 0


def _count_services(peer: dict[str, Any]) -> list[str]:
    status = peer.get("StreamStatus") or {}
    return [str(len(status.get(key) or ())) for key in ("ImportedServices", "ExportedServices")]


def read(flags: Flags) -> int:
    """Show a peer."""
    name = _require_name(flags)
    peer = create_client(flags).find(f"/v1/peering/{name}")
    if peer is None:
        return fail(f"No peering with name {name} found.")
    print(format_go_json(peer) if flags["format"] == "json" else "\n".join(map(printable, _format_peer(peer))))
    return 0


def _format_peer(peer: dict[str, Any]) -> list[str]:
    status = peer.get("StreamStatus") or {}
    imported, exported = _count_services(peer)
    lines = [f"{'Name:':<14}{peer['Name']}", f"{'ID:':<14}{peer['ID']}"]
    if peer.get("DeletedAt"):
        lines.append(f"{'DeletedAt:':<14}{_FRACTION.sub('', peer['DeletedAt'])}")
    lines.append(f"{'State:':<14}{peer['State']}")
    if peer.get("Meta"):
        lines += ["Meta:", *(f"    {key}={value}" for key, value in sorted(peer["Meta"].items()))]
    lines += [
        "",
        f"{'Peer ID:':<23}{peer.get('PeerID', '')}",
        f"{'Peer Server Name:':<23}{peer.get('PeerServerName', '')}",
        f"{'Peer CA Pems:':<23}{len(peer.get('PeerCAPems') or ())}",
        "Peer Server Addresses:" if peer.get("PeerServerAddresses") else "",
        *(f"    {address}" for address in peer.get("PeerServerAddresses") or ()),
        f"Imported Services: {imported}",
        f"Exported Services: {exported}",
        *(
            f"{label}: {', '.join(status[key])}"
            for key, label in (
                ("RefusedServices", "Not imported, as this cluster has no namespaces"),
                ("WithheldServices", "Not exported, as the peer has no namespaces"),
            )
            if status.get(key)
        ),
        "",
        *(
            f"{f'Last {event}:':<19}{format_time(status.get(f'Last{event}') or '<nil>')}"
            for event in ("Heartbeat", "Send", "Receive")
        ),
        "",
        f"Create Index: {peer['CreateIndex']}",
        f"Modify Index: {peer['ModifyIndex']}",
        "",
    ]
    return lines


def exported_services(flags: Flags) -> int:
    """List the services that are exported to a peer."""
    name = _require_name(flags)
    status = create_client(flags).get(f"/v1/peering/{name}").get("StreamStatus") or {}
    services = status.get("ExportedServices") or []
    if flags["format"] == "json":
        print(format_go_json(services))
    else:
        print("\n".join(map(printable, services)) or f"There are no services exported to {name}.")
    return 0


def delete(flags: Flags) -> int:
    """Delete the connection to a peer."""
    name = _require_name(flags)
    create_client(flags).call("DELETE", f"/v1/peering/{name}")
    print(f"Successfully submitted peering connection, {name}, for deletion")
    return 0


def generate_token(flags: Flags) -> int:
    """Create a token with which another cluster can connect."""
    name = _require_name(flags)
    addresses = [address for text in flags["server-external-addresses"] for address in text.split(",") if address]
    body = {"PeerName": name, "Meta": flags["meta"], "ServerExternalAddresses": addresses}
    api = create_client(flags)
    result = api.call("POST", "/v1/peering/token", body=body)
    print(format_go_json(result) if flags["format"] == "json" else result["PeeringToken"], flush=True)
    if not addresses:
        _warn_of_loopback(api, result["PeeringToken"])
    return 0


def _warn_of_loopback(api: ApiClient, token: str) -> None:
    """Warn if a token points to this agent, but the agent accepts peers only on loopback."""
    with contextlib.suppress(ApiError):  # This cannot be checked without agent:read.
        settings = api.get("/v1/agent/self").get("DebugConfig") or {}
        hosts = [urlsplit(url).hostname or "" for url in settings.get("GRPCTLSAddrs") or ()]
        own_address = format_address(settings.get("AdvertiseAddrLAN", ""), settings.get("GRPCTLSPort", 0))
        servers = json.loads(base64.b64decode(token)).get("ServerAddresses") or ()
        if own_address in servers and all(host == "::1" or host.startswith("127.") for host in hosts):
            print(
                f"Warning: other clusters cannot reach {own_address}, because this agent serves gRPC with TLS on "
                "loopback only. Set addresses.grpc_tls on the servers.",
                file=sys.stderr,
            )


def establish(flags: Flags) -> int:
    """Connect to the cluster that created a token."""
    name = _require_name(flags)
    if not flags["peering-token"]:
        return fail("Missing the required -peering-token flag")
    body = {"PeerName": name, "PeeringToken": flags["peering-token"], "Meta": flags["meta"]}
    create_client(flags).call("POST", "/v1/peering/establish", body=body)
    print(f"Successfully established peering connection with {name}")
    return 0
