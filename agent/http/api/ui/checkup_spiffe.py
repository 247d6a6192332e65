"""Collects the facts for `agent.diagnostics.spiffe`, as far as the caller may read them."""

import asyncio
import contextlib
import pwd

from agent.diagnostics.spiffe import SpiffeFacts
from agent.http.routing import ApiRequest
from model.errors import RpcError
from model.operating_system import can_open_peer_process
from model.structs.catalog import IdentitySelector
from model.structs.catalog_rpc import DCSpecificRequest


async def collect_spiffe(request: ApiRequest, timeout: float) -> SpiffeFacts:
    """Return what is known within some seconds."""
    agent, authz = request.agent, await request.authorizer()
    selectors = {
        str(key): selector
        for key, selector in agent.registrations.identities.items()
        if authz.within(key.namespace).service_read(agent.local.services[key].service)
    }
    units = [name for name, selector in selectors.items() if selector.unit]
    unverifiable = units if units and not can_open_peer_process() else ()
    facts = SpiffeFacts(bool(agent.config.workload_socket), list(selectors), with_unverifiable_unit=unverifiable)
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(timeout):
            unknown = (name for name, selector in selectors.items() if _has_unknown_user(selector))
            facts = facts._replace(with_unknown_user=await asyncio.to_thread(list, unknown))
            reply = await request.call("ConnectCA.TrustDomains", DCSpecificRequest(datacenter=agent.config.datacenter))
            facts = facts._replace(failing_domains=[row.name for row in reply.trust_domains or () if row.error])
    return facts


def _has_unknown_user(selector: IdentitySelector) -> bool:
    # A unit's dynamic user exists only while that runs.
    if selector.unit or not selector.user or selector.user.isdigit():
        return False
    try:
        return not pwd.getpwnam(selector.user)
    except KeyError:
        return True
