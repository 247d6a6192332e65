"""Finds which programs configure the proxies of some nodes."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from gossip.consul import SERVER_ROLE, is_consul, is_older_lictor
from gossip.core import Member, Status
from mesh.snapshot.proxy_agents import Agents
from model.codec.wire import Wire

ListMembers = Callable[[], Awaitable[list[Member]]]


class NodeAgents:
    """Answers an `AgentsOfNodes`, in place of the servers that answer the other queries of proxies."""

    def __init__(self, nodes: Iterable[str], list_members: ListMembers) -> None:
        self._nodes = frozenset(nodes)
        self._list_members = list_members

    async def call(self, method: str, args: Wire) -> Any:
        """Return the reply. Servers configure the proxies of a node without an agent. Raises RpcError."""
        members = [member for member in await self._list_members() if member.status is not Status.LEFT]
        agents = [member for member in members if member.name in self._nodes]
        if len(agents) < len(self._nodes):
            agents += (item for item in members if item.status is Status.ALIVE and item.tags.get("role") == SERVER_ROLE)
        has_older = any(is_older_lictor(agent, (0, 9)) for agent in agents)
        return Agents(index=1, has_consul=any(map(is_consul, agents)), has_older=has_older)
