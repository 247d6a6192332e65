"""/v1/internal/ui/check: diagnoses this agent, its host and its cluster, like `lictor check`.

All probes run concurrently, each with a timeout; `agent.diagnostics.checkup` evaluates their results.
"""

import asyncio
import contextlib
import random
import shutil
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from cryptography import x509

from agent.config.settings import Config
from agent.config.version import VERSION
from agent.diagnostics.checkup import Certificate, Facts, diagnose, hide_members, is_healthy
from agent.diagnostics.snapshot_agents import ALIVE_CHECK, DEFAULT_SERVICE, SnapshotAgent, read_snapshot_agents
from agent.http.context import AgentContext
from agent.http.descriptions import Operation, Param
from agent.http.routing import ApiRequest, route
from eventloop.resolver import resolve_host
from gossip.consul import parse_server, read_release
from gossip.core import Member, Status
from model.acl.authorizer import Authorizer
from model.errors import ClusterUnavailable, RpcError
from model.feature_gates import RESTRICT_PROXY_CODE
from model.go.errors import go_text, lookup_text
from model.kinds import CONNECT_PROXY
from model.namespaces import ANY_NAMESPACE, qualified
from model.scoped_ids import ScopedID
from model.structs.base import Empty
from model.structs.catalog_rpc import ChecksInStateRequest, DCSpecificRequest, ServiceSpecificRequest
from model.structs.operator import RaftStats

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
    members = await agent.delegate.gossip.list_members()
    sidecars = {
        key: qualified(service.proxy.destination_service_id or service.proxy.destination_service_name, key.namespace)
        if authz.within(key.namespace).service_read(service.service)
        else "(hidden service)"
        for key, service in agent.local.services.items()
        if service.kind == CONNECT_PROXY and service.proxy is not None
    }
    sees_nodes = all(authz.node_read(member.name) for member in members)
    _turn = _turn or asyncio.Semaphore(1)
    async with _turn:
        facts, snapshot_agents, restricts_proxy_code = await asyncio.gather(
            collect_facts(agent, members, sidecars, sees_nodes),
            _find_snapshot_agents(request),
            _find_proxy_code_gate(request),
        )
    services = request.params.get("snapshot-service") or [DEFAULT_SERVICE]
    facts = hide_members(facts, authz.node_read)._replace(
        snapshot_agents=[
            row._replace(is_expected=row.service in (DEFAULT_SERVICE, *services) or row.node == facts.node)
            for row in snapshot_agents
        ],
        sees_snapshot_agents=sees_nodes and all(map(authz.service_read, services)),
        restricts_proxy_code=restricts_proxy_code,
        refused_services=_list_refusals(agent, authz),
    )
    findings = diagnose(facts)
    return {"Healthy": is_healthy(findings), "Findings": [finding.document() for finding in findings]}


def _list_refusals(agent: AgentContext, authz: Authorizer) -> dict[str, str]:
    """Return why the services that the caller may read stay out of the catalog."""
    return {
        str(key): error.text
        for key, error in agent.local.refusals.items()
        if (service := agent.local.services.get(key)) and authz.within(key.namespace).service_read(service.service)
    }


async def collect_facts(
    agent: AgentContext, members: Sequence[Member], sidecars: Mapping[ScopedID, str], may_name: bool
) -> Facts:
    """Probe everything at once. `sidecars` has the service of each registered sidecar.

    `may_name`: whether the explanation for a missing leader may name servers.
    """
    config = agent.config
    others = [member for member in members if member.name != config.node_name and member.status is Status.ALIVE]
    clients = [member for member in others if parse_server(member) is None]
    probed = [member for member in others if parse_server(member) is not None]
    probed += random.sample(clients, min(len(clients), MAX_PROBED))
    dns_name = f"{config.node_name}.node.{config.domain.strip('.')}"
    unavailability, clocks, pings, dns_error, certificates, free_disk = await asyncio.gather(
        _find_leader(agent, may_name),
        asyncio.gather(*(_call_server(agent, member) for member in probed)),
        asyncio.gather(*(agent.delegate.gossip.probe(member) for member in probed)),
        _resolve(dns_name),
        asyncio.to_thread(_read_certificates, config),
        asyncio.to_thread(_measure_disk, config.data_dir),
    )
    unreachable, offsets = {}, {}
    for member, clock, ping in zip(probed, clocks, pings, strict=True):
        if ping or isinstance(clock, str):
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
        probed=len(probed),
        health_score=int(agent.delegate.stats()["serf_lan"].get("health_score", "0")),
        dns_name=dns_name,
        dns_error=dns_error if not unavailability else None,
        dns_port=config.ports.dns,
        data_dir=config.data_dir,
        free_disk=free_disk,
        certificates=certificates,
        idle_sidecars=[service for proxy, service in sidecars.items() if agent.proxies.reads_http(proxy) is None],
        sidecars=len(sidecars),
        is_encrypted=config.gossip.is_encrypted,
        is_dev=config.dev,
        audit_sinks=agent.http.audit_log.states if agent.http.audit_log is not None else (),
        has_namespaces=agent.namespaces.enabled,
        releases={member.name: read_release(member) for member in members if member.status is Status.ALIVE},
    )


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


async def _find_snapshot_agents(request: ApiRequest) -> list[SnapshotAgent]:
    """Return the snapshot agents that the caller may see, whatever their service; none if no server responds."""
    datacenter, namespaces = request.agent.config.datacenter, request.agent.namespaces
    agents = []
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT):
            selection = ChecksInStateRequest(
                datacenter=datacenter,
                allow_stale=True,
                state="any",
                filter=f'Name == "{ALIVE_CHECK}"',
                namespace=ANY_NAMESPACE if namespaces.enabled else "",
            )
            checks = (await request.call("Health.ChecksInState", selection)).health_checks
            for name, namespace in {(row.service_name, row.namespace) for row in checks or () if row.service_name}:
                args = ServiceSpecificRequest(
                    datacenter=datacenter, allow_stale=True, service_name=name, namespace=namespaces.named(namespace)
                )
                found = read_snapshot_agents((await request.call("Health.ServiceNodes", args)).nodes or ())
                agents += [row._replace(service=qualified(row.service, namespace)) for row in found]
    return agents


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


def _read_certificates(config: Config) -> list[Certificate]:
    """Read the expiry times of the certificates that this agent loads from files."""
    tls = config.tls
    files = dict.fromkeys(item.cert_file for item in (tls.internal_rpc, tls.https, tls.grpc) if item.cert_file)
    return [_read_certificate(path) for path in files]


def _read_certificate(path: str) -> Certificate:
    try:
        certificate = x509.load_pem_x509_certificate(Path(path).read_bytes())
    except OSError as error:
        return Certificate(path, 0.0, go_text(error))
    except ValueError:
        return Certificate(path, 0.0, "it is not a certificate")
    return Certificate(path, certificate.not_valid_after_utc.timestamp())


def _measure_disk(data_dir: str) -> int | None:
    """Return the free bytes for a data directory; None without one."""
    try:
        return shutil.disk_usage(data_dir).free if data_dir else None
    except OSError:
        return None
