"""`cluster invite`, `cluster invitations` and `cluster revoke`."""

import re
import shlex
import sys
from collections.abc import Sequence
from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import print_json, print_table
from agent.config.settings import Ports
from gossip.addresses import split_target
from http_client.api.blocking import ApiClient
from model.go.durations import SECOND, format_duration
from model.go.errors import format_address
from model.invitations import CLIENT, MAX_ADDRESSES, SERVER, are_valid_addresses, parse_invitation

DEFAULT_TTL = 24 * 3600 * SECOND


def invite(flags: Flags) -> int:
    """Create an invitation. Only its text goes to standard output."""
    if flags.arguments:
        raise CommandError("This command takes no arguments: use -server to invite servers")
    check_services(flags["service"])
    role = SERVER if flags["server"] else CLIENT
    options = (flags[name] for name in ("service", "ttl", "uses", "replace"))
    addresses, api = _read_addresses(flags), create_client(flags)
    pool = {key: value for key, value in (("Segment", flags["segment"]), ("NoGossip", flags["no-gossip"])) if value}
    invitation = request_invitation(api, role, *options, **pool)
    if not pool.keys() <= invitation.keys():  # An older server has dropped them.
        api.call("DELETE", f"/v1/cluster/invitation/{invitation['ID']}")
        raise CommandError("-segment and -no-gossip need lictor 0.8 or later on all servers")
    if addresses:
        invitation["Text"] = parse_invitation(invitation["Text"])._replace(addresses=addresses).format()
    if flags["format"] == "json":
        return print_json(invitation)
    print(invitation["Text"], flush=True)
    print(
        f"Invitation {invitation['ID']} is valid until {_format_time(invitation)}. Keep it secret. On the new host, "
        f"run: lictor cluster join {'-server ' * flags['server']}INVITATION",
        file=sys.stderr,
    )
    return 0


def _read_addresses(flags: Flags) -> tuple[str, ...]:
    addresses = tuple(format_address(*split_target(item, Ports().server)) for item in flags["address"])
    if not are_valid_addresses(addresses) or any("/" in item for item in flags["address"]):
        raise CommandError(f"-address: must be HOST or HOST:PORT, at most {MAX_ADDRESSES} times")
    return addresses


def list_all(flags: Flags) -> int:
    """List the invitations that can still be used."""
    invitations = create_client(flags).get("/v1/cluster/invitations")
    if flags["format"] == "json":
        return print_json(invitations)
    rows = [
        [
            item["ID"],
            item["Role"],
            _format_time(item),
            f"{item['Uses']} of {item['MaxUses']}" if item["MaxUses"] else str(item["Uses"]),
            ",".join(item["Services"] or ()) or "-",
        ]
        for item in invitations
    ]
    rows.insert(0, ["ID", "Role", "Expires", "Uses", "Services"])
    segments = ["<no-gossip>" if item.get("NoGossip") else item.get("Segment") for item in invitations]
    if any(segments):
        rows = [[*row, segment or "-"] for row, segment in zip(rows, ["Segment", *segments], strict=True)]
    print_table(rows)
    return 0


def revoke(flags: Flags) -> int:
    """Revoke an invitation, given its ID or its text."""
    match = re.search(r"(?:^|/)([0-9a-f]{8})(?:\.[0-9a-f]+)?$", flags.arguments[0]) if flags.arguments else None
    if match is None or len(flags.arguments) > 1:
        raise CommandError("Specify the ID of one invitation, as `lictor cluster invitations` shows it")
    create_client(flags).call("DELETE", f"/v1/cluster/invitation/{match[1]}")
    print(f"Revoked invitation {match[1]}. Hosts that have used it stay in the cluster.")
    return 0


def request_invitation(
    api: ApiClient,
    role: str,
    services: Sequence[str] = (),
    ttl: int = DEFAULT_TTL,
    uses: int = 0,
    replace: bool = False,
    **fields: object,
) -> dict[str, Any]:
    """Create an invitation. Raises ApiError."""
    body = {"Role": role, "Services": list(services), "TTL": format_duration(ttl), "MaxUses": uses, **fields}
    return dict(api.put("/v1/cluster/invitation", {**body, "Replace": True} if replace else body))


def check_services(names: Sequence[str]) -> None:
    """Raise CommandError for a name that no service identity can have."""
    for name in names:
        if not re.fullmatch(r"[a-z0-9]([a-z0-9_-]*[a-z0-9])?", name):
            raise CommandError(f"{name!r} cannot be allowed as a service: use lower-case letters, digits, - and _")


def format_join_command(invitation: dict[str, Any]) -> str:
    """Return the command that uses an invitation."""
    return f"lictor cluster join {'-server ' * (invitation['Role'] == SERVER)}{shlex.quote(invitation['Text'])}"


def _format_time(invitation: dict[str, Any]) -> str:
    return re.sub(r"\.\d+", "", invitation["ExpirationTime"])
