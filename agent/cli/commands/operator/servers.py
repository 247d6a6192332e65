"""`operator raft …`, `operator autopilot …`."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail, format_go_json, print_json, print_table
from agent.cli.terminal import printable
from model.go.durations import format_duration
from model.go.text import go_quote

_AUTOPILOT_FIELDS = {
    "cleanup-dead-servers": "CleanupDeadServers",
    "last-contact-threshold": "LastContactThreshold",
    "max-trailing-logs": "MaxTrailingLogs",
    "min-quorum": "MinQuorum",
    "server-stabilization-time": "ServerStabilizationTime",
    "redundancy-zone-tag": "RedundancyZoneTag",
    "disable-upgrade-migration": "DisableUpgradeMigration",
    "upgrade-version-tag": "UpgradeVersionTag",
}
"""The flags and their fields, in output order."""


def raft_peers(flags: Flags) -> int:
    """List the Raft servers."""
    rows = [["Node", "ID", "Address", "State", "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"]]
    servers = create_client(flags).get("/v1/operator/raft/configuration")["Servers"]
    if flags["format"] == "json":
        return print_json(servers)
    leader_index = max((server["LastIndex"] for server in servers if server["Leader"]), default=0)
    for server in servers:
        state = "leader" if server["Leader"] else "follower"
        missing = max(0, leader_index - server["LastIndex"])
        lag = "-" if server["Leader"] or not leader_index else f"{missing} commit{'' if missing == 1 else 's'}"
        fields = [
            server["Node"],
            server["ID"],
            server["Address"],
            state,
            str(server["Voter"]).lower(),
            server["ProtocolVersion"],
        ]
        rows.append([*fields, str(server["LastIndex"]), lag])
    print_table(rows)
    return 0


def raft_remove(flags: Flags) -> int:
    """Remove a server from Raft."""
    if flags["address"] and flags["id"]:
        return fail("Error removing peer: cannot remove both an address and an ID")
    if not flags["address"] and not flags["id"]:
        return fail("Error removing peer: an address or an ID is required for the peer to remove")
    create_client(flags).call("DELETE", "/v1/operator/raft/peer", {"address": flags["address"], "id": flags["id"]})
    description = f'address "{flags["address"]}"' if flags["address"] else f'id "{flags["id"]}"'
    print(f"Removed peer with {description}")
    return 0


def raft_transfer(flags: Flags) -> int:
    """Transfer leadership to another server."""
    limit_arguments(flags)
    result = create_client(flags).call("POST", "/v1/operator/raft/transfer-leader", {"id": flags["id"]})
    if not result or not result.get("Success"):
        return fail("Error transferring leadership: the servers did not confirm it")
    print("Success")
    return 0


def get_autopilot(flags: Flags) -> int:
    """Print autopilot's configuration."""
    configuration = create_client(flags).get("/v1/operator/autopilot/configuration")
    if flags["format"] == "json":
        return print_json(configuration)
    for name in _AUTOPILOT_FIELDS.values():
        value = configuration[name]
        formatted = str(value).lower() if isinstance(value, bool) else value
        print(f"{name} = {go_quote(value)}" if name.endswith("Tag") else f"{name} = {formatted}")
    return 0


def set_autopilot(flags: Flags) -> int:
    """Change the given settings (compare-and-set)."""
    api = create_client(flags)
    configuration = api.get("/v1/operator/autopilot/configuration")
    for flag, name in _AUTOPILOT_FIELDS.items():
        value = flags[flag]
        if value is not None:
            configuration[name] = format_duration(value) if flag.endswith(("threshold", "time")) else value
    if not api.put("/v1/operator/autopilot/configuration", configuration, cas=str(configuration["ModifyIndex"])):
        return fail("Configuration could not be atomically updated, please try again")
    print("Configuration updated!")
    return 0


def autopilot_state(flags: Flags) -> int:
    """Print the health of the servers."""
    state = create_client(flags).get("/v1/operator/autopilot/state")
    print(format_go_json(state, 4) if flags["format"] == "json" else "\n".join(_format_state(state)) + "\n")
    return 0


def _format_state(state: dict[str, Any]) -> list[str]:
    lines = [
        f"Healthy:                      {_format_bool(state['Healthy'])}",
        f"Failure Tolerance:            {state['FailureTolerance']}",
        f"Optimistic Failure Tolerance: {state['OptimisticFailureTolerance']}",
        f"Leader:                       {state['Leader']}",
        *_format_ids("", "Voters", state["Voters"]),
    ]
    if replicas := state.get("ReadReplicas"):
        lines += _format_ids("", "Read Replicas", replicas)
    if zones := state.get("RedundancyZones"):
        lines.append("Redundancy Zones:")
        for name, zone in sorted(zones.items()):
            lines += [f"   {name}:", f"      Failure Tolerance: {zone['FailureTolerance']}"]
            lines += (line for title in ("Voters", "Servers") for line in _format_ids(6 * " ", title, zone[title]))
    if upgrade := state.get("Upgrade"):
        lines += ["Upgrade:", f"   Status:         {upgrade['Status']}"]
        lines.append(f"   Target Version: {upgrade.get('TargetVersion', '')}")
        for version in ("Target", "Other"):
            for role in ("Voters", "Non-Voters", "ReadReplicas"):
                if ids := upgrade.get(f"{version}Version{role.replace('-', '')}"):
                    lines += _format_ids("   ", f"{version} Version {role}", ids)
    lines.append("Servers:")
    for server_id in sorted(state["Servers"]):
        lines += [f"   {server_id}", *_format_server(state["Servers"][server_id])]
    return list(map(printable, lines))


def _format_ids(indent: str, title: str, ids: list[str] | None) -> list[str]:
    return [f"{indent}{title}:", *(f"{indent}   {server_id}" for server_id in ids or ())]


def _format_server(server: dict[str, Any]) -> list[str]:
    rows = [
        ("Name", server["Name"]),
        ("Address", server["Address"]),
        ("Version", server["Version"]),
        ("Status", server["Status"]),
        ("Node Type", server["NodeType"]),
        ("Node Status", server["NodeStatus"]),
        ("Healthy", _format_bool(server["Healthy"])),
        ("Last Contact", server["LastContact"]),
        ("Last Term", server["LastTerm"]),
        ("Last Index", server["LastIndex"]),
    ]
    optional = (("Redundancy Zone", "RedundancyZone"), ("Upgrade Version", "UpgradeVersion"))
    rows += [(name, server[field]) for name, field in optional if field in server]
    if server["ReadReplica"]:
        rows.append(("Read Replica", "true"))
    lines = [f"      {name + ':':<16} {value}" for name, value in rows]
    if server["Meta"]:
        lines.append("      Meta")
        lines += (f"         {go_quote(key)}: {go_quote(value)}" for key, value in sorted(server["Meta"].items()))
    return lines


def _format_bool(value: bool) -> str:
    return "true" if value else "false"
