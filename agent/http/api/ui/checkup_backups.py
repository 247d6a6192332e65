"""Collects the facts about backups for `agent.http.api.ui.checkup`."""

import asyncio
import contextlib
import time

from agent.diagnostics.backups import BackupFacts
from agent.diagnostics.snapshot_agents import (
    ALIVE_CHECK,
    DEFAULT_LOCK_KEY,
    DEFAULT_SERVICE,
    BackupAge,
    SnapshotAgent,
    read_age,
    read_snapshot_agents,
)
from agent.http.routing import ApiRequest
from model.errors import RpcError
from model.namespaces import qualified
from model.structs.catalog_rpc import ChecksInStateRequest, DCSpecificRequest, ServiceSpecificRequest
from model.structs.cluster import ClusterStatus
from model.structs.kv import KeyRequest

PROBE_TIMEOUT = 4.0


async def collect_backups(request: ApiRequest, sees_nodes: bool) -> BackupFacts:
    """Return what the caller may see of the backups; `sees_nodes` if it may read all members."""
    config, authz = request.agent.config, await request.authorizer()
    agents, age, status = await asyncio.gather(
        _find_snapshot_agents(request), _find_backup_age(request), _read_status(request)
    )
    services = request.params.get("snapshot-service") or [DEFAULT_SERVICE]
    return BackupFacts(
        agents=[
            row._replace(is_expected=row.service in (DEFAULT_SERVICE, *services) or row.node == config.node_name)
            for row in agents or ()
        ],
        is_visible=sees_nodes and all(map(authz.service_read, services)),
        age=age,
        are_expected=config.server and not config.dev and agents is not None,
        status=status,
    )


async def _read_status(request: ApiRequest) -> ClusterStatus:
    if request.agent.config.is_invited:
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT):
                args = DCSpecificRequest(datacenter=request.agent.config.datacenter, allow_stale=True)
                status: ClusterStatus = (await request.call("Cluster.Status", args)).status
                return status
    return ClusterStatus()


async def _find_snapshot_agents(request: ApiRequest) -> list[SnapshotAgent] | None:
    """Return the snapshot agents that the caller may see, whatever their service; None if no server responds."""
    datacenter, namespaces = request.agent.config.datacenter, request.agent.namespaces
    agents = []
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT):
            selection = ChecksInStateRequest(
                datacenter=datacenter,
                allow_stale=True,
                state="any",
                filter=f'Name == "{ALIVE_CHECK}"',
                namespace=namespaces.every,
            )
            checks = (await request.call("Health.ChecksInState", selection)).health_checks
            for name, namespace in {(row.service_name, row.namespace) for row in checks or () if row.service_name}:
                args = ServiceSpecificRequest(
                    datacenter=datacenter, allow_stale=True, service_name=name, namespace=namespaces.named(namespace)
                )
                found = read_snapshot_agents((await request.call("Health.ServiceNodes", args)).nodes or ())
                agents += [row._replace(service=qualified(row.service, namespace)) for row in found]
        return agents
    return None


async def _find_backup_age(request: ApiRequest) -> BackupAge | None:
    """Return the age of the scheduled snapshots; None without any, or if the caller may not read their lock."""
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT):
            agent = request.agent
            args = KeyRequest(
                datacenter=agent.config.datacenter,
                allow_stale=True,
                key=DEFAULT_LOCK_KEY,
                namespace=agent.namespaces.named(""),
            )
            for entry in (await request.call("KVS.Get", args)).entries or ():
                return read_age(entry.value or b"", time.time())
    return None
