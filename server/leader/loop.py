"""The leader's loop: started when this server becomes leader, ended when it no longer is."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from eventloop.memory import release_gradually
from eventloop.tasks import Tasks
from gossip.core import EventKind, Member, MemberEvent, Status
from model.errors import RpcError
from model.metrics import METRICS
from server.compat import own_entries
from server.endpoints.mesh.policy_warnings import PolicyWarningLog
from server.endpoints.operator.generations import record_generation
from server.leader import access
from server.leader.acl_replication import AclReplication
from server.leader.attachments import AttachmentTimeouts, load_attachments
from server.leader.autopilot_loop import AutopilotLoop
from server.leader.ca_upkeep import CaMaintenance
from server.leader.configuration_replication import ConfigurationReplication
from server.leader.federation_states import FederationStateReplication
from server.leader.gateway_controller import GatewayController
from server.leader.housekeeping import Housekeeping
from server.leader.namespace_deletion import NamespaceDeletion
from server.leader.namespace_replication import NamespaceReplication
from server.leader.peering_deletions import PeeringDeletions
from server.leader.peers import PeerStreams
from server.leader.proxy_watch import ProxyWatch
from server.leader.reaper import Reaper
from server.leader.reconcile import BATCH_SIZE, Reconciler
from server.leader.root_revocation import RootRevocation
from server.leader.secondary_ca import SecondaryCa
from server.leader.session_checks import SessionChecks
from server.leader.spiffe_upkeep import BundleRefresh, JwtKeyMaintenance
from server.leader.stash_recovery import StashRecovery
from server.query.context import Context
from server.raft.driver import RaftNode
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

_RECONCILED = METRICS.sample("leader.reconcile")
_BARRIERS = METRICS.sample("leader.barrier")
RECONCILE_INTERVAL = 60.0
RETRY = 1.0


class LeaderTask(Protocol):
    """A task that runs for a whole leadership; `run` ends at once where there is nothing to do."""

    async def run(self) -> None:
        """Work until cancelled."""


LEADER_TASKS: dict[str, Callable[[Context], LeaderTask]] = {
    "housekeeping": Housekeeping,
    "timeouts of agents without gossip": AttachmentTimeouts,
    "removal of dead nodes": Reaper,
    "recovery of stashed rows": StashRecovery,
    "autopilot": AutopilotLoop,
    "replication of access control": AclReplication,
    "replication of configuration": ConfigurationReplication,
    "replication of namespaces": NamespaceReplication,
    "deletion of namespaces": NamespaceDeletion,
    "certificate authority": CaMaintenance,
    "secondary certificate authority": SecondaryCa,
    "revocation of roots": RootRevocation,
    "keys of JWT-SVIDs": JwtKeyMaintenance,
    "bundles of trust domains": BundleRefresh,
    "binding of gateways": GatewayController,
    "watch of proxies": ProxyWatch,
    "warnings about policies": PolicyWarningLog,
    "checks of sessions": SessionChecks,
    "streams with peers": PeerStreams,
    "deletion of peerings": PeeringDeletions,
    "federation states": FederationStateReplication,
}


class LeaderLoop:
    """Owns the tasks of leadership. `resolve` returns the member that counts after an event of one."""

    def __init__(self, context: Context, raft: RaftNode, resolve: Callable[[Member], Member]) -> None:
        self._context = context
        self._raft = raft
        self._resolve = resolve
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        self._events: asyncio.Queue[Member] = asyncio.Queue()
        self._established = asyncio.Event()
        self._attempted = asyncio.Event()
        """Set once this leader has reconciled the members, and once it has attempted to, respectively."""

    async def restart(self, seconds: float = 30.0) -> None:
        """Restart the leader's tasks, because the state was replaced; returns once the members are in it.

        Does nothing on a server that does not lead. Raises TimeoutError.
        """
        if self._task is not None:
            self.on_leadership_change(True)
            async with asyncio.timeout(seconds):
                await self._established.wait()

    async def wait_until_reconciled(self, seconds: float) -> None:
        """Wait up to `seconds` until this leader has tried to reconcile the members."""
        if self._task is not None and not self._attempted.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._attempted.wait()

    def on_leadership_change(self, is_leader: bool) -> None:
        """Start or stop the leader's tasks. Called by Raft."""
        self.stop()
        if is_leader:
            log.info("cluster leadership acquired")
            self._events = asyncio.Queue()
            self._context.proxy_statuses.clear()
            self._context.attachments.on_change = self._events.put_nowait
            self._established, self._attempted = asyncio.Event(), asyncio.Event()
            self._task = self._tasks.keep("the leader's loop", self._run)

    def stop(self) -> None:
        """End the tasks."""
        if self._task is not None:
            self._task.cancel()
            self._task = None
            self._context.attachments.clear()
        if (mirror := self._context.document_mirror) is not None:
            self._context.document_mirror = None
            release_gradually([*mirror.documents.values(), *mirror.records.values()])

    async def close(self) -> None:
        """Stop, and wait until the leader's tasks have ended."""
        self.stop()
        await self._tasks.wait()

    def on_member_event(self, event: MemberEvent) -> None:
        """Queue an event of the gossip pool."""
        if self._task is not None:
            is_reaped = event.kind is EventKind.REAP
            self._events.put_nowait(replace(event.member, status=Status.NONE) if is_reaped else event.member)

    async def _run(self) -> None:
        reconciler = Reconciler(self._context, self._raft)
        async with Tasks(log) as tasks:
            await self._retry(self._establish)
            for name, task in LEADER_TASKS.items():
                tasks.keep(f"the leader's {name}", task(self._context).run)
            while True:
                delay = RECONCILE_INTERVAL
                try:
                    started = time.perf_counter()
                    await reconciler.reconcile_all(await self._context.lan_members())
                    _RECONCILED.add((time.perf_counter() - started) * 1000.0)
                    self._established.set()
                except (RaftError, RpcError) as error:
                    log.warning("failed to reconcile: %s", error)
                    delay = RETRY
                self._attempted.set()
                await self._process_events(reconciler, delay)

    async def _establish(self) -> None:
        started = time.perf_counter()
        await self._raft.barrier()
        _BARRIERS.add((time.perf_counter() - started) * 1000.0)
        await record_generation(self._context)
        await load_attachments(self._context)
        # Before the first registration: these decide whether a service gets a virtual address.
        await Housekeeping(self._context).set_markers()
        await own_entries.record_existing(self._context)  # Nor may this server be registered as a later release yet.
        await access.create_builtins(self._context)
        if self._context.connect_enabled:
            await self._context.ca.initialize()

    async def _retry(self, work: Callable[[], object]) -> None:
        while True:
            try:
                await work()  # type: ignore[misc]
                return
            except (RaftError, RpcError) as error:
                log.warning("failed to establish leadership: %s", error)
                await asyncio.sleep(RETRY)

    async def _process_events(self, reconciler: Reconciler, seconds: float) -> None:
        """Reconcile the members that change, for `seconds` or until that fails."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while (remaining := deadline - loop.time()) > 0:
            members = []
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(remaining, reconciler.seconds_until_removal)):
                    members.append(await self._events.get())
            members += [self._events.get_nowait() for _ in range(min(BATCH_SIZE, self._events.qsize()))]
            try:
                if not await reconciler.reconcile([*reconciler.pop_removals(), *map(self._resolve, members)]):
                    return
            except RaftError as error:
                log.warning("failed to reconcile members: %s", error)
                return
