"""Collects the facts for `agent.diagnostics.trust`, as far as the caller may read them."""

import asyncio
from collections.abc import Callable
from typing import Any

from agent.diagnostics.trust import TrustFacts
from agent.http.routing import ApiRequest
from model.errors import RpcError
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.peering import FAILING, IndexedPeerings, PeeringQuery
from model.structs.trust import IndexedExpiries, IndexedPeeringDeletions, RevocationStatus


async def collect_trust(request: ApiRequest, has_leader: bool, timeout: float) -> TrustFacts:
    """Return what is known within some seconds; without a leader, only what is on this agent."""
    agent = request.agent

    async def ask(method: str, default: Any, request_type: Callable[..., Any] = DCSpecificRequest) -> Any:
        try:
            async with asyncio.timeout(timeout):
                args = request_type(datacenter=agent.config.datacenter)
                return await request.call(method, args) if has_leader else default
        except (RpcError, TimeoutError):
            return default

    _, in_state, revocation, deletions, peerings = await asyncio.gather(
        agent.expiries.refresh(asks_servers=has_leader),
        ask("Internal.Expiries", IndexedExpiries()),
        ask("ConnectCA.RevocationStatus", RevocationStatus()),
        ask("Peering.ListDeletions", IndexedPeeringDeletions()),
        ask("Peering.List", IndexedPeerings(), PeeringQuery),
    )
    return TrustFacts(
        expiries=[*agent.expiries.list_all(), *(in_state.expiries or ())],
        revocation=revocation,
        deleted_peerings=deletions.names or (),
        failing_peerings=[row.name for row in peerings.peerings or () if row.state == FAILING],
    )
