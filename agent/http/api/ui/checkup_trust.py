"""Collects the facts for `agent.diagnostics.trust`, as far as the caller may read them."""

import asyncio
from collections.abc import Callable
from typing import Any

from agent.diagnostics.trust import TrustFacts
from agent.http.routing import ApiRequest
from model.errors import ClusterUnavailable, RpcError, UnknownMethod
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.peering import FAILING, IndexedPeerings, PeeringQuery
from model.structs.trust import IndexedExpiries, IndexedPeeringDeletions, RevocationStatus


async def collect_trust(request: ApiRequest, has_leader: bool, timeout: float) -> TrustFacts:
    """Return what is known within some seconds; without a leader, only what is on this agent."""
    agent, unanswered = request.agent, dict[str, str]()

    async def ask(method: str, subject: str, default: Any, request_type: Callable[..., Any] = DCSpecificRequest) -> Any:
        try:
            async with asyncio.timeout(timeout):
                args = request_type(datacenter=agent.config.datacenter)
                return await request.call(method, args) if has_leader else default
        except TimeoutError:
            unanswered[subject] = "no server responded in time"
        except RpcError as error:
            # The others may be off, need permissions, or be unknown to older servers, which then have none.
            if isinstance(error, ClusterUnavailable) or method == "Internal.Expiries":
                unanswered[subject] = "this needs newer servers" if isinstance(error, UnknownMethod) else error.text
        return default

    _, in_state, revocation, deletions, peerings = await asyncio.gather(
        agent.expiries.refresh(asks_servers=has_leader),
        ask("Internal.Expiries", "what expires in the cluster", IndexedExpiries()),
        ask("ConnectCA.RevocationStatus", "revocations of roots", RevocationStatus()),
        ask("Peering.ListDeletions", "deletions of peerings", IndexedPeeringDeletions()),
        ask("Peering.List", "peerings", IndexedPeerings(), PeeringQuery),
    )
    return TrustFacts(
        expiries=[*agent.expiries.list_all(), *(in_state.expiries or ())],
        revocation=revocation,
        deleted_peerings=deletions.names or (),
        failing_peerings=[row.name for row in peerings.peerings or () if row.state == FAILING],
        unanswered=unanswered,
    )
