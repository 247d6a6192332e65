"""`config_entries.bootstrap`, `feature_gates.bootstrap`: seeds a new cluster from a server's config files."""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from typing import Any

from model.errors import RpcError
from model.go.weak_decode import WeakError
from model.kinds import EntryKind
from model.parsers.config_entry_input import parse_entry
from model.structs.config_rpc import ConfigEntryQuery, ConfigEntryRequest, kind_of
from model.structs.operator import FeatureGateQuery, FeatureGateSetRequest
from server.server import Server

log = logging.getLogger("lictor.agent")


async def _wait_for_leadership(server: Server) -> None:
    while not server.raft.ready_for_reads or (server.acl.enabled and not server.management_secret):
        await asyncio.sleep(0.2)


async def set_feature_gates(server: Server, gates: Mapping[str, bool]) -> None:
    """Wait until this server is the leader, then set the feature gates if none have been set yet."""
    await _wait_for_leadership(server)
    secret = server.management_secret
    try:
        stored = (await server.call("Operator.FeatureGates", FeatureGateQuery(token=secret))).features
        if any(gate.policy_index for gate in stored):
            if any(gates.get(gate.name, gate.desired_enabled) != gate.desired_enabled for gate in stored):
                log.warning("feature_gates.bootstrap differs from the cluster's feature gates, and is ignored")
            return
        for name, enabled in gates.items():
            args = FeatureGateSetRequest(name=name, enabled=enabled, bootstrap=True, token=secret)
            await server.call("Operator.FeatureGateSet", args)
    except RpcError as error:
        log.error("cannot set the feature gates of feature_gates.bootstrap: error=%s", error)


async def write_entries(server: Server, entries: Iterable[dict[str, Any]]) -> list[str]:
    """Wait until this server is the leader, then write the entries that the cluster lacks. Returns the errors."""
    await _wait_for_leadership(server)
    errors = []
    for number, raw in enumerate(entries, 1):
        try:
            entry = parse_entry(raw)
            name = getattr(entry, "name", "") or ("global" if kind_of(entry) == EntryKind.PROXY_DEFAULTS else "mesh")
            secret = server.management_secret
            query = ConfigEntryQuery(
                kind=kind_of(entry), name=name, token=secret, namespace=entry.namespace, ignores_case=True
            )
            if (await server.call("ConfigEntry.Get", query)).entry is None:
                await server.call("ConfigEntry.Apply", ConfigEntryRequest(op="upsert", entry=entry, token=secret))
        except (WeakError, RpcError) as error:
            log.error("cannot write a configuration entry of config_entries.bootstrap: error=%s", error)
            errors.append(f"Failed to apply configuration entry {number} of config_entries.bootstrap: {error}")
    return errors
