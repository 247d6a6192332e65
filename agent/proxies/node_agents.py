"""Finds which programs configure the proxies of some nodes."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from gossip.attached_members import from_row
from gossip.consul import SERVER_ROLE, is_consul, is_older_lictor
from gossip.core import Member, Status
from mesh.snapshot.proxy_agents import Agents
from model.codec.wire import Wire
from model.errors import UnknownMethod
from model.membership import ALL_SEGMENTS, MemberList, MembersRequest
from model.structs.base import Query
from rpc.caller import Caller

ListMembers = Callable[[], Awaitable[list[Member]]]


class NodeAgents:
    """Answers an `AgentsOfNodes` from this agent's members, and asks the servers about the nodes that those lack."""

    def __init__(self, nodes: Iterable[str], list_members: ListMembers, servers: Caller) -> None:
        self._nodes = frozenset(nodes)
        self._list_members = list_members
        self._servers = servers

    async def call(self, method: str, args: Wire) -> Any:
        """Return the reply. Servers configure the proxies of a node without an agent. Raises RpcError."""
        assert isinstance(args, Query)
        members = await self._list_members()
        agents = _select(members, self._nodes)
        if unknown := self._nodes - {agent.name for agent in agents}:
            agents += _select(await self._ask_servers(unknown, args.token), unknown)
        if self._nodes - {agent.name for agent in agents}:
            agents += (item for item in members if item.status is Status.ALIVE and item.tags.get("role") == SERVER_ROLE)
        has_older = any(is_older_lictor(agent, (0, 9)) for agent in agents)
        return Agents(index=1, has_consul=any(map(is_consul, agents)), has_older=has_older)

    async def _ask_servers(self, nodes: frozenset[str], token: str) -> list[Member]:
        """Only servers know the agents of all segments, and those without gossip."""
        request = MembersRequest(ALL_SEGMENTS, token, sorted(nodes))
        try:
            reply: MemberList = await self._servers.call("Membership.List", request)
        except UnknownMethod:  # Such servers have neither.
            return []
        return [from_row(row) for row in reply.members or ()]


def _select(members: Iterable[Member], nodes: frozenset[str]) -> list[Member]:
    return [member for member in members if member.name in nodes and member.status is not Status.LEFT]
