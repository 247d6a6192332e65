"""Collects the facts for `agent.diagnostics.trust`, as far as the caller may read them."""

import asyncio
from typing import Any

from agent.diagnostics.trust import TrustFacts
from agent.http.routing import ApiRequest
from model.errors import RpcError
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.trust import IndexedExpiries, IndexedPeeringDeletions, RevocationStatus


async def collect_trust(request: ApiRequest, has_leader: bool, timeout: float) -> TrustFacts:
    """Return what is known within some seconds; without a leader, only what is on this agent."""
    agent = request.agent

    async def ask(method: str, default: Any) -> Any:
        try:
            async with asyncio.timeout(timeout):
                args = DCSpecificRequest(datacenter=agent.config.datacenter)
                return await request.call(method, args) if has_leader else default
        except (RpcError, TimeoutError):
            return default

    _, in_state, revocation, deletions = await asyncio.gather(
        agent.expiries.refresh(asks_servers=has_leader),
        ask("Internal.Expiries", IndexedExpiries()),
        ask("ConnectCA.RevocationStatus", RevocationStatus()),
        ask("Peering.ListDeletions", IndexedPeeringDeletions()),
    )
    return TrustFacts([*agent.expiries.list_all(), *(in_state.expiries or ())], revocation, deletions.names or ())
