"""Autopilot's view of the servers, as the API shows it."""

from typing import Any

from model.go.durations import format_duration
from model.go.json import to_json
from model.structs.operator import AutopilotHealthReply, AutopilotServerState, AutopilotState, AutopilotUpgrade

SERF_STATUS = ("none", "alive", "leaving", "left", "failed")
_READ_REPLICA = "read-replica"


def format_health(reply: AutopilotHealthReply) -> dict[str, Any]:
    """Return the servers' health as the API shows it."""
    servers = []
    for row in reply.servers or ():
        is_known = 0 <= row.serf_status < len(SERF_STATUS)
        servers.append({**to_json(row), "SerfStatus": SERF_STATUS[row.serf_status] if is_known else "unknown"})
    return {"Healthy": reply.healthy, "FailureTolerance": reply.failure_tolerance, "Servers": servers}


def format_state(state: AutopilotState) -> dict[str, Any]:
    """Return autopilot's state as the API shows it: one flat object for each server."""
    rows = list((state.servers or {}).values())
    zones: dict[str, list[AutopilotServerState]] = {}
    for row in rows:
        if row.server.node_type.startswith("zone-"):
            zones.setdefault(row.server.redundancy_zone, []).append(row)
    standbys = sum(row.health.healthy for row in rows if row.server.node_type == "zone-standby")
    optional = {
        "ReadReplicas": [row.server.id for row in rows if row.server.node_type == _READ_REPLICA],
        "RedundancyZones": {name: _format_zone(members) for name, members in sorted(zones.items())},
        "Upgrade": state.upgrade and _format_upgrade(state.upgrade, rows, zones),
    }
    return {
        "Healthy": state.healthy,
        "FailureTolerance": state.failure_tolerance,
        "OptimisticFailureTolerance": state.failure_tolerance + standbys,
        "Servers": {row.server.id: _server_row(row) for row in rows},
        "Leader": state.leader,
        "Voters": state.voters or [],
        **_without_empty(optional),
    }


def _format_zone(rows: list[AutopilotServerState]) -> dict[str, Any]:
    return {
        "Servers": [row.server.id for row in rows],
        "Voters": [row.server.id for row in rows if row.state != "non-voter"],
        "FailureTolerance": max(0, sum(row.health.healthy for row in rows) - 1),
    }


def _format_upgrade(
    upgrade: AutopilotUpgrade, rows: list[AutopilotServerState], zones: dict[str, list[AutopilotServerState]]
) -> dict[str, Any]:
    def by_version(members: list[AutopilotServerState]) -> dict[str, list[str]]:
        groups: dict[str, list[str]] = {}
        for row in members:
            version = "Target" if row.server.id in (upgrade.servers or ()) else "Other"
            role = "NonVoters" if row.state == "non-voter" else "Voters"
            role = "ReadReplicas" if row.server.node_type == _READ_REPLICA else role
            groups.setdefault(f"{version}Version{role}", []).append(row.server.id)
        return groups

    by_zone = {name: by_version(members) for name, members in sorted(zones.items())}
    fields = {"Status": upgrade.status, "TargetVersion": upgrade.target_version, **by_version(rows)}
    return _without_empty({**fields, "RedundancyZones": by_zone})


def _without_empty(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _server_row(row: AutopilotServerState) -> dict[str, Any]:
    server = row.server
    return {
        "ID": server.id,
        "Name": server.name,
        "Address": server.address,
        "NodeStatus": server.node_status,
        "Version": server.version,
        "LastContact": format_duration(row.stats.last_contact),
        "LastTerm": row.stats.last_term,
        "LastIndex": row.stats.last_index,
        "Healthy": row.health.healthy,
        "StableSince": row.health.stable_since.rfc3339(),
        **_without_empty({"RedundancyZone": server.redundancy_zone, "UpgradeVersion": server.upgrade_version}),
        "ReadReplica": server.node_type == _READ_REPLICA,
        "Status": row.state,
        "Meta": server.meta,
        "NodeType": server.node_type,
    }
