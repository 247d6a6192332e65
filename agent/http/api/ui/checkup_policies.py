"""Fetches the servers' warnings about policies, as far as the caller may read them."""

import asyncio

from agent.diagnostics.findings import Finding, Result
from agent.http.routing import ApiRequest
from model.errors import RpcError, UnknownMethod
from model.structs.catalog_rpc import DCSpecificRequest


async def diagnose_policies(request: ApiRequest, timeout: float) -> list[Finding]:
    """Return only problems; `timeout` is in seconds."""
    args = DCSpecificRequest(datacenter=request.agent.config.datacenter)
    try:
        async with asyncio.timeout(timeout):
            reply = await request.call("ConfigEntry.PolicyWarnings", args)
    except UnknownMethod:  # Another finding names older servers.
        return []
    except (RpcError, TimeoutError) as error:
        reason = error.text if isinstance(error, RpcError) else "no server responded in time"
        return [Finding(Result.WARNING, "policies", f"not checked: {reason}")]
    return [Finding(Result.WARNING, "policies", item.text, item.advice) for item in reply.warnings or ()]
