"""Report this agent's network coordinate to the cluster."""

import asyncio
import logging
import random
from collections.abc import Callable, Mapping

from gossip.coordinates import to_vector
from gossip.driver import Gossip
from model.errors import RpcError
from model.structs.coordinate import CoordinateUpdateRequest, CoordinateVector
from rpc.caller import Caller

log = logging.getLogger("lictor.agent")

LEAST_INTERVAL = 15.0
UPDATES_PER_SECOND = 64.0
"""Maximum total rate of updates from all agents of a cluster."""


def read_coordinates(pools: Mapping[str, Gossip]) -> dict[str, CoordinateVector]:
    """Return this agent's coordinate in each segment; none while coordinates are disabled."""
    return {segment: to_vector(own) for segment, pool in pools.items() if (own := pool.core.coordinate()) is not None}


async def report_coordinates(
    caller: Caller,
    datacenter: str,
    node: str,
    coordinates: Callable[[], Mapping[str, CoordinateVector]],
    members: Callable[[], int],
) -> None:
    """Report this agent's coordinate forever, less often in a large cluster."""
    while True:
        interval = max(LEAST_INTERVAL, members() / UPDATES_PER_SECOND)
        await asyncio.sleep(interval * (1 + random.random()))
        try:
            for segment, vector in coordinates().items():
                args = CoordinateUpdateRequest(datacenter=datacenter, node=node, coord=vector, segment=segment)
                await caller.call("Coordinate.Update", args)
        except RpcError as error:
            log.warning("Coordinate update error: error=%s", error)
