"""Keeps an agent in its pools: it joins them at its start, and again whenever it has lost the servers."""

from agent.agent import Agent
from agent.cluster.join import create_join_plans, has_servers, join_pool, stay_joined
from gossip.addresses import split_target
from model.go.errors import format_address


async def keep_in_lan_pool(agent: Agent) -> None:
    """Join the datacenter, and stay in it. Stops the agent if the first attempts are exhausted."""
    plan, delegate = create_join_plans(agent.config)[0], agent.delegate

    def list_addresses() -> list[str]:
        known = list(dict.fromkeys((*agent.known_servers.lan, *plan.addresses)))
        if agent.server is None:
            return [] if has_servers(delegate.gossip.servers()) else known
        # A server with a leader asks only the members of its Raft: any other address may be another cluster's by now.
        missing = _list_forgotten_members(agent)
        is_lost = agent.server.raft.leader is None and (missing or delegate.gossip.size < 2)
        return list(dict.fromkeys((*missing, *known))) if is_lost else missing

    if not await join_pool(plan, delegate.join, agent.note_join_failure):
        agent.shutdown_signal.request(exit_code=1)
        return
    agent.note_join()
    agent.remember_servers()
    await stay_joined(plan, delegate.join, list_addresses, agent.note_join_failure)


def _list_forgotten_members(agent: Agent) -> list[str]:
    """Return where Raft's members should gossip, if the pool lacks them. The pool retries failed ones by itself."""
    server = agent.server
    assert server is not None
    in_pool = {member.id for member in server.server_members()}
    hosts = (split_target(member.address, 0)[0] for member in server.raft.servers if member.id not in in_pool)
    return [format_address(host, server.gossip.local.port) for host in hosts]


async def keep_in_wan_pool(agent: Agent) -> None:
    """On a server, join the other datacenters, and stay joined to them."""
    plan, delegate = create_join_plans(agent.config)[1], agent.delegate
    wan = agent.server.wan if agent.server is not None else None

    def list_addresses() -> list[str]:
        if has_servers(delegate.wan_members(), {agent.config.datacenter}):
            return []
        return list(dict.fromkeys((*agent.known_servers.wan, *plan.addresses)))

    def note_failure(reason: str) -> None:
        agent.wan_join_failure = reason

    if not await join_pool(plan, delegate.join_wan, note_failure):
        agent.shutdown_signal.request(exit_code=1)
    elif wan is not None:
        plan = plan._replace(is_wanted=lambda: not wan.is_separated)
        await stay_joined(plan, delegate.join_wan, list_addresses, note_failure)
