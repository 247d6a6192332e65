"""Removes dead nodes, and dead services of nodes without an agent, after the times that the operator has set.

Agents remove their own services (`agent.services.registrations`): they would register them again. The times are not
replicated, so a new leader begins anew, and nothing is removed early.
"""

import asyncio
import logging

from model.commands import CommandType
from model.durations import SECOND
from model.errors import RpcError
from model.structs.catalog import HealthCheck
from model.structs.catalog_rpc import DeregisterRequest
from server.endpoints.context import Context, propose
from server.leader.reconcile import SERF_CHECK_ID
from server.raft.errors import RaftError
from server.state.catalog import Catalog
from server.state.releases import SERVERS

log = logging.getLogger("lictor.leader")

PERIOD = 10.0
_CHECKS_PER_TURN = 1000


def is_dead(catalog: Catalog, node: str, service_id: str) -> bool:
    """Return whether a node ("" as `service_id`) or a service may be removed, if it stays as it is."""
    key = node.lower()
    if catalog.check(node, "_node_maintenance") is not None or catalog.instance(node, SERVERS) is not None:
        return False
    agent = catalog.check(node, SERF_CHECK_ID)
    if agent is not None:
        return not service_id and _is_critical(agent)
    checks = catalog.checks.find_by("instance", (key, service_id))
    if service_id:
        in_maintenance = catalog.check(node, f"_service_maintenance:{service_id}") is not None
        return not in_maintenance and any(map(_is_critical, checks))
    return bool(checks) and all(map(_is_critical, checks))


def _is_critical(check: HealthCheck) -> bool:
    return check.status == "critical"


class Reaper:
    """Looks for the dead periodically, during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._dead_since: dict[tuple[str, str], float] = {}

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            await asyncio.sleep(PERIOD)
            try:
                await self.sweep(asyncio.get_running_loop().time())
            except (RaftError, RpcError) as error:
                log.warning("failed to remove dead nodes and services, will retry: error=%s", error)

    async def sweep(self, now: float) -> None:
        """Remove what has been dead at each sweep for long enough; `now` is in seconds of a clock that never jumps."""
        store = self._context.fsm.store
        settings = store.metadata.retention()
        is_enabled = settings.dead_node_timeout or settings.dead_service_timeout
        critical = store.catalog.checks.find_by("status", "critical") if is_enabled else []
        dead_since = {}
        for number, subject in enumerate(dict.fromkeys((check.node, check.service_id) for check in critical), 1):
            timeout = settings.dead_service_timeout if subject[1] else settings.dead_node_timeout
            if timeout and is_dead(store.catalog, *subject):
                dead_since[subject] = self._dead_since.get(subject, now)
                if now - dead_since[subject] >= timeout / SECOND:
                    await self._remove(*subject)
                    del dead_since[subject]
            if not number % _CHECKS_PER_TURN:
                await asyncio.sleep(0)
        self._dead_since = dead_since

    async def _remove(self, node: str, service_id: str) -> None:
        context = self._context
        if service_id:
            log.info("deregistering dead service: node=%s service=%s", node, service_id)
        else:
            log.info("deregistering dead node: node=%s", node)
            if context.fsm.store.catalog.check(node, SERF_CHECK_ID) is not None:
                context.force_leave(node, prune=True)
        request = DeregisterRequest(datacenter=context.datacenter, node=node, service_id=service_id)
        await propose(context, CommandType.DEREGISTER, request)
