"""`members`, `join`, `leave`, `force-leave`, `info`, `reload`."""

import sys
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands import COMMANDS
from agent.cli.flags import Flags
from agent.cli.help import format_command_help
from agent.cli.output import fail, print_json, print_table
from agent.cli.style import paint_status
from http_client.api.protocol import ApiError
from model.go.errors import format_address
from model.go.regexp import RegexpError, compile_regexp

_NO_GOSSIP = "<no-gossip>"
_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}


def members(flags: Flags) -> int:
    """List the members; exit code 2 when none matches."""
    try:
        status_pattern = compile_regexp(flags["status"])
    except RegexpError as error:
        return fail(f"Failed to compile status regexp: {error}")
    matches = create_client(flags).get(
        "/v1/agent/members", wan="1" if flags["wan"] else None, segment=flags["segment"] or None, filter=flags["filter"]
    )
    matches = [member for member in matches if status_pattern.matches(_STATUS.get(member["Status"], ""))]
    matches.sort(key=lambda row: (row["Tags"].get("role") != "consul", row["Tags"].get("segment", ""), row["Name"]))
    if flags["format"] == "json":
        print_json([row | {"StatusName": _status(row), "Lictor": _release(row)} for row in matches])
    elif matches:
        _print_members(matches, flags["detailed"], flags["segment"] == "_all")
    if not matches:
        if flags["wan"] and flags["status"] == ".*" and not flags["filter"]:
            fail("If this agent is a client, it is not in the WAN pool: query a server with -http-addr")
        return 2
    return 0


def _status(member: dict[str, Any]) -> str:
    return _STATUS.get(member["Status"], "none")


def _release(member: dict[str, Any]) -> str:
    """Return a member's version of lictor; "" for Consul."""
    return str(member["Tags"].get("build", "")).partition(":lictor-")[2]


def _print_members(matches: list[dict[str, Any]], detailed: bool, shows_all_segments: bool) -> None:
    rows = []
    for member in matches:
        tags = dict(member["Tags"])
        address, status = format_address(member["Addr"], member["Port"]), paint_status(_status(member))
        role = {"node": "client", "consul": "server"}.get(tags.get("role", ""), "unknown")
        if role == "server" and shows_all_segments:
            segment = "<all>"
        else:
            segment = tags.get("segment") or ("<default>" if member["Port"] else _NO_GOSSIP)
        if detailed:
            tags.setdefault("ap", "default")
            tags["segment"] = segment
            rows.append([member["Name"], address, status, ",".join(f"{key}={tags[key]}" for key in sorted(tags))])
            continue
        build = tags.get("build", "< 0.3").partition(":")[0]
        pool = [build, tags.get("vsn", ""), tags.get("dc", ""), "default", segment]
        rows.append([member["Name"], address, status, role, *pool])
    head = ["Node", "Address", "Status"]
    head += ["Tags"] if detailed else ["Type", "Build", "Protocol", "DC", "Partition", "Segment"]
    if not detailed and sys.stdout.isatty():  # Scripts count the columns.
        for row, release in zip([head, *rows], ["lictor", *map(_release, matches)], strict=True):
            row.insert(4, release or "-")
    print_table([head, *rows])


def join(flags: Flags) -> int:
    """Join the cluster at each address; returns 1 when none could be reached."""
    if not flags.arguments:
        return fail("At least one address to join must be specified.")
    api = create_client(flags)
    joined = 0
    for address in flags.arguments:
        try:
            api.put(f"/v1/agent/join/{address}", wan="1" if flags["wan"] else None)
            joined += 1
        except ApiError as error:
            fail(f"Error joining address '{address}': {error}")
    if not joined:
        return fail("Failed to join any nodes.")
    print(f"Successfully joined cluster by contacting {joined} nodes.")
    return 0


def leave(flags: Flags) -> int:
    """Make the agent leave and stop."""
    if flags.arguments:
        print(format_command_help("leave", COMMANDS["leave"]))
        return fail("Error: leave takes no arguments")
    create_client(flags).put("/v1/agent/leave")
    print("Graceful leave complete")
    return 0


def force_leave(flags: Flags) -> int:
    """Mark a failed member as left."""
    if len(flags.arguments) != 1:
        return fail("A single node name must be specified to force leave.")
    params = {"prune": flags["prune"], "wan": "1" if flags["wan"] else None}
    create_client(flags).put(f"/v1/agent/force-leave/{flags.arguments[0]}", **params)
    return 0


def info(flags: Flags) -> int:
    """Print the agent's statistics in sections."""
    stats = create_client(flags).get("/v1/agent/self")["Stats"]
    if flags["format"] == "json":
        return print_json(stats)
    for section in sorted(stats):
        print(f"{section}:")
        for key in sorted(stats[section]):
            print(f"\t{key} = {stats[section][key]}")
    return 0


def reload(flags: Flags) -> int:
    """Reload the agent's configuration."""
    create_client(flags).put("/v1/agent/reload")
    print("Configuration reload triggered")
    return 0
