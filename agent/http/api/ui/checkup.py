"""/v1/internal/ui/check: diagnoses this agent, its host and its cluster, like `lictor check`.

All probes run concurrently, each with a timeout; `agent.diagnostics.checkup` evaluates their results.
"""

import asyncio
import contextlib
import os
import random
import shutil
import time
from collections.abc import Mapping, Sequence

from agent.clouds.auto_join import is_provider_query
from agent.cluster.attachment.driver import Attachment
from agent.config.settings import Config
from agent.config.version import VERSION
from agent.diagnostics.catalog_sync import HIDDEN_SERVICE, SyncFacts, SyncFailure
from agent.diagnostics.checkup import Facts, diagnose, hide_members
from agent.diagnostics.datacenters import describe_wan_pool
from agent.diagnostics.findings import is_healthy
from agent.diagnostics.membership import JoinFacts
from agent.diagnostics.overload import diagnose_overloads
from agent.diagnostics.proxies import ProxyFacts
from agent.diagnostics.security import LoopbackFacts, TokenState
from agent.diagnostics.snapshot_agents import (
    DEFAULT_SERVICE,
    MAX_OUTPUT,
)
from agent.http.api.ui.checkup_backups import collect_backups
from agent.http.api.ui.checkup_policies import diagnose_policies
from agent.http.api.ui.checkup_security import (
    check_token,
    collect_security,
)
from agent.http.api.ui.checkup_spiffe import collect_spiffe
from agent.http.api.ui.checkup_trust import collect_trust
from agent.http.api.ui.load import ask_servers, collect_overloads
from agent.http.context import AgentContext
from agent.http.descriptions import Operation, Param
from agent.http.routing import ApiRequest, route
from eventloop.resolver import resolve_host
from gossip.addresses import resolve
from gossip.attached_members import has_gossip
from gossip.consul import parse_server, read_release
from gossip.core import Member, Status
from mesh.services.labels import MAIN_SERVICE
from mesh.snapshot.settings import CONNECT_FROM_LOCALHOST, Settings
from model.acl.authorizer import Authorizer
from model.errors import AccessDenied, ClusterUnavailable, RpcError
from model.feature_gates import RESTRICT_PROXY_CODE
from model.go.errors import format_address, go_text, lookup_text
from model.kinds import CONNECT_PROXY, GATEWAY_KINDS, NODE_MAINTENANCE, EntryKind
from model.namespaces import qualified
from model.scoped_ids import THE_NODE, ScopedID
from model.structs.base import Empty
from model.structs.catalog_rpc import (
    DCSpecificRequest,
    ServiceDumpRequest,
)
from model.structs.config_rpc import ConfigEntryQuery
from model.structs.operator import OverloadRow, RaftStats
from model.structs.proxy_status import ProxyStatusList, ProxyStatusQuery

PROBE_TIMEOUT = 4.0
"""Timeout for each probe, in seconds."""
MAX_PROBED = 20
"""Maximum number of members to ping, besides the servers."""
ANSWER = {
    "Healthy": bool,
    "Findings": [{"Result": str, "Subject": str, "Text": str, "Advice": str}],
}
_PARAMETERS = (Param("snapshot-service", f"Service of the snapshot agents, besides `{DEFAULT_SERVICE}`.", many=True),)
_turn: asyncio.Semaphore | None = None


@route("GET", "/v1/internal/ui/check", Operation(query=_PARAMETERS, answer=ANSWER))
async def check(request: ApiRequest) -> dict[str, object]:
    """Diagnose the agent, its host and its cluster, and suggest fixes."""
    global _turn
    agent = request.agent
    await request.require("agent", "read", agent.config.node_name)
    authz = await request.authorizer()
    members = await agent.delegate.lan_members()
    sidecars = {
        key: qualified(service.proxy.destination_service_id or service.proxy.destination_service_name, key.namespace)
        if authz.within(key.namespace).service_read(service.service)
        else HIDDEN_SERVICE
        for key, service in agent.local.services.items()
        if service.kind == CONNECT_PROXY and service.proxy is not None
    }
    gateways = {
        key: qualified(service.id, key.namespace)
        if authz.within(key.namespace).service_read(service.service)
        else HIDDEN_SERVICE
        for key, service in agent.local.services.items()
        if service.kind in GATEWAY_KINDS
    }
    sees_nodes = all(authz.node_read(member.name) for member in members)
    _turn = _turn or asyncio.Semaphore(1)
    async with _turn:
        overloads, facts, backups, restricts_proxy_code, loopback, spiffe = await asyncio.gather(
            _find_overloads(request, sees_nodes and authz.allowed("operator", "read")),
            collect_facts(agent, members, sidecars, gateways, sees_nodes),
            collect_backups(request, sees_nodes),
            _find_proxy_code_gate(request),
            _find_loopback_pods(request),
            collect_spiffe(request, PROBE_TIMEOUT),
        )
        sync = await _collect_sync(agent, authz) if facts.has_leader else SyncFacts()
        proxies = await _find_outdated_proxies(request) if facts.has_leader else ProxyFacts()
        trust = await collect_trust(request, facts.has_leader, PROBE_TIMEOUT)
        policy_findings = await diagnose_policies(request, PROBE_TIMEOUT) if facts.has_leader else []
    facts = hide_members(facts, authz.node_read)._replace(
        backups=backups._replace(are_expected=backups.are_expected and facts.has_leader),
        missing_segments=backups.status.missing_segments or (),
        restricts_proxy_code=restricts_proxy_code,
        loopback=loopback,
        spiffe=spiffe,
        sync=sync,
        trust=trust,
        proxies=proxies._replace(loaded_services=agent.xds_server.count_loaded_services()),
    )
    findings = [*diagnose(facts), *diagnose_overloads(overloads), *policy_findings]
    return {"Healthy": is_healthy(findings), "Findings": [finding.document() for finding in findings]}


async def _find_overloads(request: ApiRequest, includes_servers: bool) -> dict[str, list[OverloadRow]]:
    """Return the overloads of this agent, and perhaps those of the servers."""
    with contextlib.suppress(AccessDenied):
        if includes_servers:
            return collect_overloads(request.agent, await ask_servers(request.agent, request.token))
    return collect_overloads(request.agent, {})


async def _collect_sync(agent: AgentContext, authz: Authorizer) -> SyncFacts:
    """Return what keeps this node from the catalog, without naming services that the caller may not read."""
    local, is_settled = agent.local, True
    try:
        async with asyncio.timeout(PROBE_TIMEOUT):
            await local.synced.wait()  # Attempts before the agent had joined say nothing.
            await local.wait_for_sync()
    except TimeoutError:
        is_settled = False

    def is_visible(key: ScopedID) -> bool:
        service = local.services.get(key)
        return service is not None and authz.within(key.namespace).service_read(service.service)

    failures, hidden_reason = [], "the reason needs service:read"
    sees_services = authz.within(agent.namespaces.every).allowed_every("service", "read")
    for subject, (text, owner) in local.failures.items():
        if subject.startswith("node=") or owner == THE_NODE or (is_visible(owner) if owner else sees_services):
            failures.append(SyncFailure(subject.replace("=", " ", 1), text, is_node=owner is None))
        else:
            failures.append(SyncFailure(HIDDEN_SERVICE, hidden_reason))
    postponed = dict(
        (str(key), error.text) if is_visible(key) else (HIDDEN_SERVICE, hidden_reason)
        for key, error in local.refusals.items()
        if key in local.services
    )
    refused = {failure.owner for failure in local.failures.values()}
    orphans = {str(key) if is_visible(key) else HIDDEN_SERVICE for key in await _find_orphans(agent) - refused if key}
    is_in_maintenance = any(check.check_id == NODE_MAINTENANCE for check in local.checks_of(THE_NODE))
    return SyncFacts(is_settled, failures, postponed, sorted(orphans), is_in_maintenance)


async def _find_orphans(agent: AgentContext) -> set[ScopedID]:
    """Return the services whose own tokens may not write them any more. The sync notices only at their next change."""
    local = agent.local

    async def is_orphan(key: ScopedID, name: str, secret: str) -> bool:
        state = await check_token(
            agent, secret, lambda own: own.within(key.namespace).allowed("service", "write", name)
        )
        return state in (TokenState.UNKNOWN, TokenState.INSUFFICIENT)

    rows = [(key, local.services[key].service, secret) for key, secret in local.own_tokens()[0].items()]
    results = await asyncio.gather(*(is_orphan(*row) for row in rows))
    return {row[0] for row, result in zip(rows, results, strict=True) if result}


async def collect_facts(
    agent: AgentContext,
    members: Sequence[Member],
    sidecars: Mapping[ScopedID, str],
    gateways: Mapping[ScopedID, str],
    may_name: bool,
) -> Facts:
    """Probe everything at once. `sidecars` has the service of each registered sidecar, `gateways` their names.

    `may_name`: whether the explanation for a missing leader may name servers.
    """
    config = agent.config
    others = [member for member in members if member.name != config.node_name and member.status is Status.ALIVE]
    clients = [member for member in others if parse_server(member) is None and has_gossip(member)]
    probed = [member for member in others if parse_server(member) is not None]
    probed += random.sample(clients, min(len(clients), MAX_PROBED))
    dns_name = f"{config.node_name}.node.{config.domain.strip('.')}"
    gossip = agent.delegate.gossip
    attached_to = gossip.server * gossip.is_attached if isinstance(gossip, Attachment) else None
    if attached_to == "":
        probed = []  # They would be called through a server.
    unavailability, clocks, pings, absent, dns_error = await asyncio.gather(
        _find_leader(agent, may_name),
        asyncio.gather(*(_call_server(agent, member) for member in probed)),
        asyncio.gather(*(_ping(agent, member) for member in probed)),
        _probe_absent(agent, members),
        _resolve(dns_name),
    )
    free_disk, disk_problem = await asyncio.to_thread(_measure_disk, config.data_dir)
    unreachable, tls_failures, offsets = {}, {}, {}
    for member, clock, ping in zip(probed, clocks, pings, strict=True):
        if not ping and isinstance(clock, str) and _is_tls_failure(agent, member, clock):
            tls_failures[member.name] = clock
        elif ping or isinstance(clock, str):
            unreachable[member.name] = ping or str(clock)
        elif clock is not None:
            offsets[member.name] = clock
    return Facts(
        node=config.node_name,
        release=VERSION,
        is_server=config.server,
        members=members,
        now=time.time(),
        unavailability=unavailability,
        clock_offsets=offsets,
        unreachable=unreachable,
        tls_failures=tls_failures,
        probed=len(probed),
        health_score=int(gossip.stats().get("health_score", "0")),
        dns_name=dns_name,
        dns_error=dns_error if unavailability == "" else None,
        dns_port=config.ports.dns,
        data_dir=config.data_dir,
        free_disk=free_disk,
        disk_problem=disk_problem,
        idle_sidecars=[service for proxy, service in sidecars.items() if agent.proxies.reads_http(proxy) is None],
        refused_sidecars=[service for key, service in sidecars.items() if agent.proxy_inspector.state(key).is_refused],
        sidecars=len(sidecars),
        sidecar_problems=_find_proxy_problems(agent, {**sidecars, **gateways}),
        grpc_problem=_find_grpc_problem(config),
        security=await collect_security(agent, has_leader=unavailability == ""),
        joining=JoinFacts(agent.join_failure, gossip.name_conflict, absent, attached_to, config.gossip.segment),
        other_datacenters=describe_wan_pool(agent.delegate.wan_members(), config.datacenter, agent.wan_join_failure),
        datacenter=config.datacenter,
        audit_sinks=agent.http.audit_log.states if agent.http.audit_log is not None else (),
        has_namespaces=agent.namespaces.enabled,
        raft_voters=agent.raft_voters,
        is_invited=config.is_invited,
        generation=agent.security.generations.own,
        releases={member.name: read_release(member) for member in members if member.status is Status.ALIVE},
    )


async def _ping(agent: AgentContext, member: Member) -> str:
    """Return why a member does not respond in its gossip pool; "" if it does, or this agent is not in that."""
    pool = agent.delegate.lan_pools.get(member.tags.get("segment", ""))
    return await pool.probe((member.address, member.port), member.name) if pool is not None else ""


async def _probe_absent(agent: AgentContext, members: Sequence[Member]) -> dict[str, str]:
    """Ping the addresses of missing servers and of `retry_join`; return the errors by address.

    A server that joins itself counts as joined, so only this shows that the others have another gossip key.
    """
    config, gossip = agent.config, agent.delegate.gossip
    if isinstance(gossip, Attachment):
        return {}
    alive = {(member.address, member.port) for member in members if member.status is Status.ALIVE}
    targets = [format_address(row.address, row.port) for row in gossip.servers() if row.status is Status.FAILED]
    targets += [target for target in config.retry_join if not is_provider_query(target)]
    targets += gossip.remembered_addresses if len(alive) < 2 else []
    errors = {}

    async def probe(target: str) -> None:
        with contextlib.suppress(OSError):  # Includes the timeout. Joining reports names that do not resolve.
            async with asyncio.timeout(PROBE_TIMEOUT):
                places = await resolve(target, gossip.local.port)
            places = [place for place in places if place not in alive][:MAX_PROBED]
            for place, error in zip(places, await asyncio.gather(*map(gossip.probe, places)), strict=True):
                if error:
                    errors[format_address(*place)] = error.rpartition(": ")[2]

    await asyncio.gather(*map(probe, list(dict.fromkeys(targets))[:MAX_PROBED]))
    return errors


def _is_tls_failure(agent: AgentContext, server: Member, reason: str) -> bool:
    """Return whether a call failed because of TLS. A server that refuses the kind of connection just closes it."""
    if any(word in reason.lower() for word in ("tls", "x509", "certificate")):
        return True
    uses_tls = agent.security.rules.dial is not None or server.tags.get("use_tls") == "1"
    return uses_tls and any(word in reason for word in ("EOF", "reset", "closed", "shutdown", "broken pipe"))


def _find_proxy_problems(agent: AgentContext, proxies: Mapping[ScopedID, str]) -> dict[str, str]:
    """Return what each running proxy rejects, or else its first problem, by its service."""
    found = {}
    for proxy, service in proxies.items():
        state = agent.proxy_inspector.state(proxy)
        problems = list((state.refused or {}).values()) or list(state.problems or ())[:1]
        if state.running and (problems or not state.complete):
            texts = (" ".join(text[:MAX_OUTPUT].split()) for text in problems)
            problem = "; ".join(texts) or "it is still waiting for its configuration"
            found[service] = "the reason needs service:read" if service == HIDDEN_SERVICE else problem
    return found


async def _find_outdated_proxies(request: ApiRequest) -> ProxyFacts:
    """Return the facts about the proxies that the caller may see; none if the leader cannot say."""
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT):
            args = ProxyStatusQuery(token=request.token, namespace=request.agent.namespaces.every, only_outdated=True)
            reply: ProxyStatusList = await request.call("ProxyStatus.List", args)
        return ProxyFacts(reply.proxies or (), reply.total)
    return ProxyFacts()


def _find_grpc_problem(config: Config) -> str:
    """Return why no Envoy can connect to an agent of a mesh, as `Facts.grpc_problem`."""
    tls = config.tls.grpc
    if not config.connect_enabled or config.ports.grpc > 0:
        return ""
    if config.ports.grpc_tls <= 0 or not (tls.cert_file or tls.use_auto_cert):
        return "off"
    return "verify_incoming" if tls.verify_incoming else ""


async def _find_leader(agent: AgentContext, may_name: bool) -> str | None:
    """Return why there is no leader; "" when there is one, None when no server responds."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT):
            leader = await agent.delegate.call("Status.Leader", DCSpecificRequest(datacenter=agent.config.datacenter))
    except TimeoutError:
        return None
    except RpcError as error:
        return agent.explain_unavailability(may_name) if isinstance(error, ClusterUnavailable) else error.text
    return "" if leader else agent.explain_unavailability(may_name)


async def _find_loopback_pods(request: ApiRequest) -> LoopbackFacts:
    """Return the facts about the services that the caller may see."""
    datacenter, namespaces = request.agent.config.datacenter, request.agent.namespaces
    configured, outdated = set[str](), set[str]()

    def is_set(config: Mapping[str, object] | None) -> bool:
        return Settings(config, "", lambda problem: None).flag(CONNECT_FROM_LOCALHOST)

    query = ConfigEntryQuery(
        datacenter=datacenter,
        allow_stale=True,
        kind=EntryKind.PROXY_DEFAULTS,
        name="global",
        namespace=namespaces.named(""),
    )
    selection = ServiceDumpRequest(
        datacenter=datacenter,
        allow_stale=True,
        service_kind=CONNECT_PROXY,
        use_service_kind=True,
        filter=f'"{MAIN_SERVICE}" in Service.Meta and Service.Proxy.Mode == "transparent" '
        'and Service.Proxy.LocalServiceAddress == "127.0.0.1"',
        namespace=namespaces.every,
    )
    try:
        async with asyncio.timeout(PROBE_TIMEOUT):
            defaults = (await request.call("ConfigEntry.Get", query)).entry
            if defaults is not None and is_set(defaults.config):
                return LoopbackFacts(["all Pods (proxy-defaults)"])
            for row in (await request.call("Internal.ServiceDump", selection)).nodes or ():
                name = str(row.service.destination)
                (configured if is_set(row.service.proxy.config) else outdated).add(name)
    except (RpcError, TimeoutError) as error:
        return LoopbackFacts(problem=error.text if isinstance(error, RpcError) else "no server responded in time")
    return LoopbackFacts(sorted(configured), sorted(outdated))


async def _find_proxy_code_gate(request: ApiRequest) -> bool | None:
    """Return whether code for proxies needs `mesh:write`; None without access control, or if no server responds."""
    config = request.agent.config
    if config.acl.enabled:
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT):
                args = DCSpecificRequest(datacenter=config.datacenter, allow_stale=True)
                return RESTRICT_PROXY_CODE in ((await request.call("Operator.EnabledFeatures", args)).names or ())
    return None


async def _call_server(agent: AgentContext, member: Member) -> float | str | None:
    """Return the seconds by which a server's clock is ahead, or why its RPC port does not respond.

    None for clients, and for servers that do not report their time.
    """
    server = parse_server(member)
    if server is None:
        return None
    began = time.time()
    try:
        async with asyncio.timeout(PROBE_TIMEOUT):
            stats = await agent.delegate.pool.call(server.address, "Status.RaftStats", Empty())
    except TimeoutError:
        return f"its RPC port ({server.address}) is not responding"
    except (RpcError, OSError) as error:
        return go_text(error) if isinstance(error, OSError) else error.text
    assert isinstance(stats, RaftStats)
    return stats.clock + 0.5 - (began + time.time()) / 2 if stats.clock else None


async def _resolve(name: str) -> str:
    """Return why programs on this host cannot resolve a name; "" when they can."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT):
            await resolve_host(name, 0)
    except TimeoutError:
        return "the resolver is not responding"
    except OSError as error:
        return lookup_text(name, error)
    return ""


def _measure_disk(data_dir: str) -> tuple[int | None, str]:
    """Return the free bytes for a data directory (None without one), or else why it cannot be used."""
    if not data_dir:
        return None, ""
    try:
        free = shutil.disk_usage(data_dir).free
    except OSError as error:
        return None, go_text(error).rpartition(": ")[2]
    return (free, "") if os.access(data_dir, os.W_OK) else (None, "the agent may not write there")
