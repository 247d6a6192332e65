"""Report this agent's network coordinate to the cluster."""

import asyncio
import logging
import random
from collections.abc import Callable

from model.errors import RpcError
from model.structs.coordinate import CoordinateUpdateRequest, CoordinateVector
from rpc.caller import Caller

log = logging.getLogger("lictor.agent")

LEAST_INTERVAL = 15.0
UPDATES_PER_SECOND = 64.0
"""Maximum total rate of updates from all agents of a cluster."""


async def report_coordinates(
    caller: Caller,
    datacenter: str,
    node: str,
    coordinate: Callable[[], CoordinateVector | None],
    members: Callable[[], int],
) -> None:
    """Report this agent's coordinate forever, less often in a large cluster."""
    while True:
        interval = max(LEAST_INTERVAL, members() / UPDATES_PER_SECOND)
        await asyncio.sleep(interval * (1 + random.random()))
        vector = coordinate()
        if vector is None:
            continue
        try:
            await caller.call(
                "Coordinate.Update", CoordinateUpdateRequest(datacenter=datacenter, node=node, coord=vector)
            )
        except RpcError as error:
            log.warning("Coordinate update error: error=%s", error)
