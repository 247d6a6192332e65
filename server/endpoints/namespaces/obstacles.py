"""Finds what stands against enabling namespaces: older agents, and stored rules that would change their meaning."""

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from eventloop.offload import run_or_offload
from gossip.consul import SERVER_ROLE, find_without_namespaces
from gossip.core import Status
from mesh.entries.references import find_ignored_references
from mesh.exports import EXPORTS
from mesh.intentions import WILDCARD
from mesh.services.central_defaults import upstreams_of
from mesh.services.validation import partition_problems
from mesh.snapshot.compat import OLDER_PROXIES_QUERY
from model.acl.namespace_rules import has_namespace_rules
from model.budget import charge
from model.compat.log_formats import LogFormat
from model.errors import NamespacesDisabled, RpcError
from model.feature_gates import NAMESPACES
from model.kinds import EntryKind, ServiceKind
from model.namespaces import stored
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from model.structs.namespace import NamespaceQuery, OlderClients
from server.compat.older_servers import find_older_servers
from server.endpoints.mesh.stored_documents import list_narrow_policies
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local
from server.state.config_entries import entry_key
from server.state.store import Store

CALL_TIMEOUT = 20.0
"""Seconds for another datacenter to name its older clients."""
MAX_NAMES = 20
_UPGRADE = "Upgrade them to lictor 0.7 or later; remove those that are gone with `lictor force-leave{}`."
_ACCEPT = f"`lictor operator feature set {NAMESPACES} enabled`"


class Obstacle(NamedTuple):
    """One kind of obstacle: what is wrong, with which agents or rows, and what to do."""

    text: str
    names: Sequence[str]
    remedy: str


def require_none(obstacles: Iterable[Obstacle]) -> None:
    """Raise NamespacesDisabled with all obstacles that have names."""
    lines = [f"- {text}: {join_names(sorted(names))}. {remedy}" for text, names, remedy in obstacles if names]
    if lines:
        raise NamespacesDisabled("\n".join(("enabling them is not safe yet.", *lines)))


def join_names(names: Sequence[str], separator: str = ", ") -> str:
    """Return the first names, followed by a count of the rest."""
    shown = separator.join(names[:MAX_NAMES])
    return f"{shown} and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else shown


# Agents


async def find_older_agents(context: Context, token: str) -> list[Obstacle]:
    """Return the obstacles that no operator can accept: programs that would take any namespace for `default`."""
    remote = [member for member in context.wan_members() if member.tags.get("dc") != context.datacenter]
    older_remote = find_without_namespaces(remote)
    present = {member.tags.get("dc", "") for member in remote if member.status is not Status.LEFT}
    datacenters = sorted(present - {member.tags.get("dc") for member in older_remote})
    here, replies = await asyncio.gather(
        _find_older_clients(context), asyncio.gather(*(_ask_datacenter(context, name, token) for name in datacenters))
    )
    clients, proxies, failures = list(here.agents or ()), list(here.proxies or ()), []
    for datacenter, reply in zip(datacenters, replies, strict=True):
        if isinstance(reply, str):
            failures.append(f"{datacenter} ({reply})")
        else:
            clients += [f"{name}.{datacenter}" for name in reply.agents or ()]
            proxies += [f"{name}.{datacenter}" for name in reply.proxies or ()]
    return [
        Obstacle("Older servers", find_older_servers(context, LogFormat.RELEASE_0_7), _UPGRADE.format("")),
        Obstacle("Older servers of other datacenters", [row.name for row in older_remote], _UPGRADE.format(" -wan")),
        Obstacle("Client agents of Consul or of an older lictor", clients, _UPGRADE.format("")),
        Obstacle(
            "Built-in proxies of an older lictor, which would deny all callers",
            proxies,
            "Restart them with lictor 0.7 or later; one that was only stopped is forgotten after about a minute.",
        ),
        Obstacle(
            "Datacenters whose client agents cannot be checked",
            failures,
            "Try again with a global token when they respond, or remove their servers with `lictor force-leave -wan`.",
        ),
    ]


async def _find_older_clients(context: Context) -> OlderClients:
    older = find_without_namespaces(await context.lan_members())
    agents = [member.name for member in older if member.tags.get("role") != SERVER_ROLE]
    # Older agents would not respond, and the query would last until its timeout.
    responses = await context.query(OLDER_PROXIES_QUERY, b"") if context.connect_enabled and not older else {}
    proxies = [
        f"{proxy_id} on {node}"
        for node, payload in responses.items()
        for proxy_id in payload.decode("utf-8", "replace").splitlines()
    ]
    return OlderClients(agents, proxies)


async def _ask_datacenter(context: Context, datacenter: str, token: str) -> OlderClients | str:
    """Return the older clients of another datacenter, or why they are unknown."""
    args, problem = NamespaceQuery(datacenter=datacenter, token=token), "no server responds"
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CALL_TIMEOUT):
            for address in context.route(datacenter):
                try:
                    reply: OlderClients = await context.forward("Namespace.OlderClients", args, address)
                    return reply
                except (RpcError, ConnectionError) as error:
                    problem = str(error)
    return problem


@local("Namespace.OlderClients")
async def older_clients(context: Context, args: NamespaceQuery) -> OlderClients:
    """Return the agents and proxies that lack namespaces; none unless this datacenter replicates them from another."""
    if context.primary_datacenter == context.datacenter:
        return OlderClients()
    authorizer(context, args).require("operator", "read")
    return await _find_older_clients(context)


# Rules


async def find_rule_changes(context: Context) -> list[Obstacle]:
    """Return the obstacles that the feature gate accepts: stored rules whose effect changes."""
    store, settings = context.fsm.store, context.acl.settings
    # Another datacenter may replicate a namespace before the intentions that were extended for it.
    is_alone = all(member.tags.get("dc") == context.datacenter for member in context.wan_members())
    extended = await list_narrow_policies(context) if settings.allows_connections and is_alone else set()

    def find() -> tuple[list[str], list[str], list[str]]:
        policies = store.acl.policies.rows() if settings.enabled else []
        names = [policy.name for policy in policies if has_namespace_rules(policy)]
        restrictions = _list_wildcard_restrictions(store, extended) if settings.allows_connections else []
        return names, restrictions, _list_ignored_references(store)

    policies, intentions, references = await run_or_offload(find)
    return [
        Obstacle(
            "Policies whose namespace blocks are ignored now, and would begin to apply",
            policies,
            f"Remove the blocks, or accept them with {_ACCEPT}.",
        ),
        Obstacle(
            'Intentions whose "*" would cover only "default", so that calls from or to other namespaces are allowed',
            intentions,
            f'Run {_ACCEPT}, and repeat them for "*/*" before you create a namespace.',
        ),
        Obstacle(
            "Routes, splits and upstreams whose namespace or partition is ignored now, and would begin to apply",
            references,
            f"Remove these fields, or accept them with {_ACCEPT}.",
        ),
        Obstacle(
            "Exported services whose Namespace is ignored now, and would begin to apply",
            _list_exports_with_namespaces(store),
            f"Remove it from the exported-services entry, or accept it with {_ACCEPT}.",
        ),
    ]


def _list_ignored_references(store: Store) -> list[str]:
    """Return the entries and the proxies' services that name another namespace or partition than `default`."""
    entries, _ = store.config_entries.list_kind()
    proxies = [row.service for row in store.catalog.instances_of_kind(ServiceKind.CONNECT_PROXY)[0]]
    charge(4 * (len(entries) + len(proxies)))
    services = {
        item.service
        for item in proxies
        if partition_problems(item) or any(upstream.namespace for upstream in upstreams_of(item))
    }
    return [*(str(entry_key(entry)) for entry in entries if find_ignored_references(entry)), *services]


def _list_exports_with_namespaces(store: Store) -> list[str]:
    entry, _ = store.config_entries.get(*EXPORTS)
    services = (entry.services if entry is not None else None) or ()
    return [f"{service.namespace}/{service.name}" for service in services if stored(service.namespace)]


def _list_wildcard_restrictions(store: Store, extended: Collection[str]) -> list[str]:
    """Return the intentions that restrict the calls of all services, or to all.

    The policies of the services in `extended` will cover the callers of all namespaces before there is one.
    """
    entries = store.config_entries.list_kind(EntryKind.SERVICE_INTENTIONS)[0]
    charge(sum(len(entry.sources or ()) for entry in entries))
    return [
        f"{source.name}{source.peer and f' of {source.peer}'} => {entry.name}"
        for entry in entries
        for source in entry.sources or ()
        if WILDCARD in (entry.name, source.name) and _restricts(entry, source)
        if entry.name == WILDCARD or entry.name not in extended or source.peer or source.sameness_group
    ]


def _restricts(entry: ServiceIntentionsConfigEntry, source: SourceIntention) -> bool:
    permissions = source.permissions or ()
    return source.action == "deny" or bool(entry.jwt) or any(item.action == "deny" or item.jwt for item in permissions)
