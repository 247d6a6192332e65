"""`check` says so when it could not find out what expires."""

import asyncio
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.diagnostics.findings import Result
from agent.diagnostics.trust import diagnose_trust
from agent.http.api.ui.checkup_trust import collect_trust
from model.errors import RpcError, classify
from model.structs.trust import Expiry


@pytest.mark.parametrize(
    ("error", "reason"),
    [(None, "no server responded in time"), (classify("rpc: can't find method X"), "this needs newer servers")],
)
async def test_missing_expiries_are_a_warning_and_missing_permissions_are_not(error, reason):
    async def call(method, args):
        if method != "Internal.Expiries":
            raise RpcError("Permission denied")
        if error is None:
            await asyncio.Event().wait()
        raise error

    own = SimpleNamespace(refresh=AsyncMock(), list_all=lambda: [Expiry(not_after=1e12)])
    request = SimpleNamespace(agent=SimpleNamespace(config=SimpleNamespace(datacenter="dc1"), expiries=own), call=call)
    (finding,) = diagnose_trust(await collect_trust(request, True, 0.01), time.time())
    assert (finding.result, finding.text) == (Result.WARNING, f"not checked, what expires in the cluster: {reason}")
