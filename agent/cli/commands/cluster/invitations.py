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
from http_client.api.blocking import ApiClient
from model.go.durations import SECOND, format_duration
from model.invitations import CLIENT, SERVER

DEFAULT_TTL = 24 * 3600 * SECOND


def invite(flags: Flags) -> int:
    """Create an invitation. Only its text goes to standard output."""
    if flags.arguments:
        raise CommandError("This command takes no arguments: use -server to invite servers")
    check_services(flags["service"])
    role = SERVER if flags["server"] else CLIENT
    options = (flags[name] for name in ("service", "ttl", "uses", "replace"))
    invitation = request_invitation(create_client(flags), role, *options)
    if flags["format"] == "json":
        return print_json(invitation)
    print(invitation["Text"], flush=True)
    print(
        f"Invitation {invitation['ID']} is valid until {_format_time(invitation)}. Keep it secret. On the new host, "
        f"run: lictor cluster join {'-server ' * flags['server']}INVITATION",
        file=sys.stderr,
    )
    return 0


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
    print_table([["ID", "Role", "Expires", "Uses", "Services"], *rows])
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
) -> dict[str, Any]:
    """Create an invitation. Raises ApiError."""
    body = {"Role": role, "Services": list(services), "TTL": format_duration(ttl), "MaxUses": uses}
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
