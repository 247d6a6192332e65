"""Finds whether Consul configures the proxies of some nodes, while its agents are being replaced."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from gossip.consul import SERVER_ROLE, is_consul
from gossip.core import Member, Status
from mesh.snapshot.egress.gateway_names import ConsulReply
from model.codec.wire import Wire

ListMembers = Callable[[], Awaitable[list[Member]]]


class ConsulNodes:
    """Answers a `ConfiguredByConsul`, in place of the servers that answer the other queries of proxies."""

    def __init__(self, nodes: Iterable[str], list_members: ListMembers) -> None:
        self._nodes = frozenset(nodes)
        self._list_members = list_members

    async def call(self, method: str, args: Wire) -> Any:
        """Return the reply. Servers configure the proxies of a node without an agent. Raises RpcError."""
        members = [member for member in await self._list_members() if member.status is not Status.LEFT]
        agents = [member for member in members if member.name in self._nodes]
        if len(agents) < len(self._nodes):
            agents += (item for item in members if item.status is Status.ALIVE and item.tags.get("role") == SERVER_ROLE)
        return ConsulReply(index=1, is_consul=any(map(is_consul, agents)))
