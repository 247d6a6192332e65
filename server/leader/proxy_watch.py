"""Asks agents for reports on their proxies, and leads callers away from those that admit denied calls."""

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Collection

import msgspec

from eventloop.fairness import Slices
from eventloop.tasks import Tasks
from gossip.wire import GossipError
from mesh.policies.authorization import Authorization
from mesh.policies.revocation import may_revoke
from mesh.services.central_defaults import defaults_name
from mesh.services.labels import KUBERNETES_NAMESPACE, POD_UID
from mesh.snapshot.authorization import list_providers
from mesh.snapshot.dependencies import Intentions, Rules
from model.commands import CommandType
from model.errors import RpcError
from model.kinds import EntryKind
from model.names import NodeName, ServiceName
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.proxy_status import (
    OUTDATED_CHECK,
    REPORT_QUERY,
    SyncState,
    compose_outdated_check,
)
from server.endpoints.mesh.proxy_statuses import ListedProxy, StatusView
from server.proxy_statuses import ProxyKey, Silence
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

INTERVAL, HURRIED_INTERVAL, MIN_PAUSE = 5.0, 2.0, 0.2
"""Seconds between two looks at the proxies: usually, while a client is waiting for them, and at least."""
MAX_ASKING_PAUSE = 300.0
"""The most seconds between two requests to an agent that does not respond, as one of an earlier release."""
MAX_NAMED_AGENTS = 16
"""The most agents that a gossip query names; for more, it goes to all."""
UNHEARD_TIMEOUT = 45.0
"""Seconds in which a Pod's proxy finds another server, if it can."""


class ProxyWatch:
    """A task of the leader."""

    def __init__(self, context: Context) -> None:
        self._context, self._table = context, context.proxy_statuses
        self._asked: dict[NodeName, tuple[float, float, int]] = {}
        """By agent: when it may be asked again, the pause before that, and the index that it was asked for."""
        self._rules: dict[Intentions, Rules] = {}
        self._rules_index = -1
        self._providers: dict[str, JWTProviderConfigEntry] = {}
        self._looked_at = self._table.clock()
        self._revoked_at: dict[Intentions, float] = {}
        """For the services of Pods, when a right may last have been taken away."""

    async def run(self) -> None:
        """Work until cancelled."""
        table = self._table
        async with Tasks(log) as tasks:
            while True:
                table.has_news.clear()
                try:
                    await self._look(tasks)
                except (RaftError, RpcError) as error:
                    log.warning("cannot update the checks of outdated proxies: %s", error)
                await asyncio.sleep(MIN_PAUSE)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(HURRIED_INTERVAL if any(table.list_wanted()) else INTERVAL):
                        await table.has_news.wait()

    async def _look(self, tasks: Tasks) -> None:
        table, view, slices = self._table, StatusView(self._context), Slices()
        proxies = [item async for item in view.iter_proxies()]
        if agents := self._choose_agents(view, proxies):
            tasks.run("asking for reports on proxies", self._ask(agents))
        table.counts = Counter(item.status.state for item in proxies)
        table.admitting_denied = sum(item.status.admits_denied for item in proxies)
        await self._follow_unheard(proxies)
        for item in proxies:
            is_decided = item.reporter is not None or item.status.is_diverted  # Silence takes no check away.
            needs_change = is_decided and item.status.is_diverted != view.has_outdated_check(item)
            if needs_change and item.registration is not None:
                await self._write_check(item, item.registration)
            if slices.is_over:
                await slices.pause()
        for name in [name for name in table.reporters if not self._context.fsm.store.catalog.has_node(name)]:
            table.remove_reporter(name)

    # Asking

    def _choose_agents(self, view: StatusView, proxies: Collection[ListedProxy]) -> list[NodeName]:
        """Return the agents whose report is missing, or lacks an index that a client is waiting for."""
        wanted = {item.service: item.index for item in self._table.list_wanted()}
        needed: dict[NodeName, int] = {}
        for item in proxies:
            if item.reporter is None:
                agents = [item.key[0]] if view.is_alive(item.key[0]) else view.servers
                needed.update((name, 0) for name in agents if name not in needed and not view.has_reported(name))
            elif wanted and item.status.state != SyncState.DISCONNECTED:
                index = max(wanted.get("", 0), wanted.get(ServiceName(item.status.service), 0))
                if index > item.status.index:
                    needed[NodeName(item.reporter.name)] = max(index, needed.get(NodeName(item.reporter.name), 0))
        now, chosen = self._table.clock(), []
        self._asked = {name: asked for name, asked in self._asked.items() if name in needed}
        for name, index in needed.items():
            next_time, pause, asked_index = self._asked.get(name) or (now, 0.0, index)
            if now >= next_time or index > asked_index:
                pause = HURRIED_INTERVAL if index else min(max(2 * pause, HURRIED_INTERVAL), MAX_ASKING_PAUSE)
                self._asked[name] = now + pause, pause, index
                chosen.append(name)
        return chosen

    async def _ask(self, agents: list[NodeName]) -> None:
        nodes = filter(None, map(self._context.fsm.store.catalog.node, agents))
        names = [node.node for node in nodes] if len(agents) <= MAX_NAMED_AGENTS else None
        try:
            await self._context.query(REPORT_QUERY, b"", names)
        except GossipError:  # The names are too long.
            await self._context.query(REPORT_QUERY, b"", None)

    # Proxies that no agent reports

    async def _follow_unheard(self, proxies: Collection[ListedProxy]) -> None:
        """Note since when proxies are in no report. What a lost Pod admits is unknown, so any later denial counts."""
        table, now, slices = self._table, self._table.clock(), Slices()
        unheard: dict[ProxyKey, Silence] = {}
        pods: dict[ProxyKey, Intentions] = {}
        for item in proxies:
            if item.registration is not None and POD_UID in (item.registration.meta or ()):
                pods[item.key] = self._name_rules(item.registration)
            if slices.is_over:
                await slices.pause()
        await self._follow_rules(set(pods.values()))
        for item in proxies:
            if item.reporter is None:
                first_guess = min((other.heard_at for other in table.list_reporters(item.key)), default=self._looked_at)
                since = table.unheard.get(item.key, Silence(first_guess)).since
                has_missed = item.key in pods and self._revoked_at.get(pods[item.key], since) > since
                is_lost = item.status.state == SyncState.DISCONNECTED and now > since + UNHEARD_TIMEOUT
                unheard[item.key] = Silence(since, is_lost and has_missed)
        table.unheard, self._looked_at = unheard, now

    def _name_rules(self, proxy: NodeService) -> Intentions:
        place = (proxy.meta or {}).get(KUBERNETES_NAMESPACE, "")
        return Intentions(defaults_name(proxy), self._context.datacenter, place, namespace=proxy.namespace)

    async def _follow_rules(self, services: set[Intentions]) -> None:
        context, slices = self._context, Slices()
        index, self._rules_index = self._rules_index, context.fsm.store.config_entries.index
        self._rules = {key: rules for key, rules in self._rules.items() if key in services}
        self._revoked_at = {key: time for key, time in self._revoked_at.items() if key in services}
        changed_providers = self._follow_providers()
        for key in services if index != self._rules_index else services - self._rules.keys():
            args = key.args(context.fsm.store.namespaces.enabled)
            args = msgspec.structs.replace(args, token=context.management_secret, allow_stale=True)
            with contextlib.suppress(RpcError):  # Its namespace may be gone.
                later = key.extract(await context.call(key.method, args))
                earlier = self._rules.get(key, later)
                if _takes_right_away(key, earlier, later) or _uses_providers(earlier, changed_providers):
                    self._revoked_at[key] = self._table.clock()
                self._rules[key] = later
            if slices.is_over:
                await slices.pause()

    def _follow_providers(self) -> set[str]:
        """Return the names, in lower case, of the JWT providers that have changed or gone since the last call."""
        entries = self._context.fsm.store.config_entries.rows_of_kind(EntryKind.JWT_PROVIDER, None)
        earlier, self._providers = self._providers, {entry.name.lower(): entry for entry in entries}
        return {name for name, entry in earlier.items() if self._providers.get(name) != entry}

    # Checks

    async def _write_check(self, item: ListedProxy, proxy: NodeService) -> None:
        """Add or remove a proxy's critical check. Its agent does that too, but the token for that may be gone."""
        context, check_id = self._context, OUTDATED_CHECK + proxy.id
        node = context.fsm.store.catalog.node(item.key[0])
        if node is None:
            return
        if not item.status.is_diverted:
            removal = DeregisterRequest(
                datacenter=context.datacenter, node=node.node, check_id=check_id, namespace=proxy.namespace
            )
            await propose(context, CommandType.DEREGISTER, removal)
        elif context.fsm.store.catalog.within(proxy.namespace).instance(node.node, proxy.id) is not None:
            log.warning("leading callers away from an outdated proxy: node=%s proxy=%s", node.node, proxy.id)
            request = RegisterRequest(
                datacenter=context.datacenter,
                node=node.node,
                id=node.id,
                address=node.address,
                check=compose_outdated_check(node.node, proxy),
                skip_node_update=True,
            )
            await propose(context, CommandType.REGISTER, request)


def _uses_providers(rules: Rules, providers: set[str]) -> bool:
    """Return whether some rules depend on one of some JWT providers, whose names are in lower case."""
    if not providers:
        return False
    names = [name for rule in rules.ordered for name in list_providers(rule)]
    names += (name for policy in rules.policies for name in policy.jwt_providers or ())
    return any(name.lower() in providers for name in names)


def _takes_right_away(key: Intentions, earlier: Rules, later: Rules) -> bool:
    """Return whether some call may be denied that was allowed. Any change of a policy counts."""
    if earlier.policies != later.policies:
        return True

    def describe(rules: Rules, default_allow: bool) -> Authorization:
        return Authorization(
            key.service, "", rules.ordered, default_allow, namespace=key.namespace, has_namespaces=rules.has_namespaces
        )

    return earlier.ordered != later.ordered and any(
        may_revoke(describe(earlier, allows), True, describe(later, allows), True) for allows in (False, True)
    )
