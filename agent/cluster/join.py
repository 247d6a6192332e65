"""Discover and join the gossip pools at the agent's start."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from agent.clouds import auto_join
from agent.clouds.auto_join import is_provider_query
from agent.config.gossip_settings import GossipConfig
from agent.config.settings import Config
from eventloop.threads import run_detached
from gossip.addresses import split_target
from gossip.consul import parse_server
from gossip.core import Member, Status
from gossip.driver import JoinError
from http_client.clouds.errors import CloudError
from model.go.errors import format_address
from rpc.gateways import ANY_SERVER

GATEWAY_PORT = 8443
"""The default port of a mesh gateway."""
MIN_INTERVAL = 0.01
"""Seconds between attempts at least, so that `retry_interval = "0s"` causes no busy loop."""
log = logging.getLogger("lictor.agent")

Join = Callable[[list[str]], Awaitable[int]]


class Plan(NamedTuple):
    """How to join a pool. Joining stops after `attempts` times `interval` seconds (0: never); `pool` is for logs."""

    pool: str
    addresses: list[str]
    interval: float
    attempts: int
    is_wanted: Callable[[], bool] = lambda: True
    """Asked before each attempt."""


def create_join_plans(config: Config) -> tuple[Plan, Plan]:
    """Return the plans for joining the datacenter's pool and, on a server, the WAN pool."""
    gossip = config.gossip
    lan = Plan("LAN", config.retry_join, config.retry_interval, config.retry_max)
    primary = config.primary_datacenter or config.datacenter
    if gossip.by_gateways:
        # Gateways route by name. The address only has to be unused.
        wan_addresses = [f"{ANY_SERVER}.{primary}/192.0.2.2"] if primary != config.datacenter else []
        return lan, Plan("WAN", wan_addresses, gossip.primary_gateways_interval, 0)
    return lan, Plan("WAN", gossip.retry_join_wan, gossip.retry_interval_wan, gossip.retry_max_wan)


async def find_primary_gateways(gossip: GossipConfig, found: Callable[[list[str]], None]) -> None:
    """Report the addresses of the primary datacenter's mesh gateways, and again whenever discovery changes them."""
    last_addresses: list[str] = []
    while True:
        targets = await discover_addresses("primary gateways", gossip.primary_gateways)
        addresses = [format_address(*split_target(target, GATEWAY_PORT)) for target in targets]
        if addresses and addresses != last_addresses:
            last_addresses = addresses
            log.info("discovering primary mesh gateways: addresses=%s", " ".join(addresses))
            found(addresses)
        if not any(map(is_provider_query, gossip.primary_gateways)):
            return
        await asyncio.sleep(gossip.primary_gateways_interval)


def _ignore(reason: str) -> None:
    pass


async def join_pool(
    plan: Plan,
    join: Join,
    on_failure: Callable[[str], None] = _ignore,
    list_addresses: Callable[[], list[str]] | None = None,
) -> bool:
    """Join a pool according to a plan; returns False on permanent failure, as the agent must not run without its pool.

    `on_failure` is called with the reason for each failure, and finally with "". `list_addresses` replaces the plan's
    addresses before each attempt; none ends the attempts.
    """
    intervals, pauses = 0, retry_delays(max(plan.interval, MIN_INTERVAL))
    while plan.is_wanted() and (addresses := list_addresses() if list_addresses else plan.addresses):
        try:
            joined = await join(await _resolve_addresses(plan.pool, addresses))
            on_failure("")
            log.info("Join cluster completed. Synced with initial agents: cluster=%s num_agents=%d", plan.pool, joined)
            return True
        except JoinError as error:
            if 0 < plan.attempts <= intervals:
                log.error("max join retry exhausted, exiting: cluster=%s", plan.pool)
                return False
            pause, is_over = next(pauses)
            reason = "; ".join(error.reasons)
            on_failure(reason)
            log.warning("Join cluster failed, will retry: cluster=%s retry_in=%.0fs error=%s", plan.pool, pause, reason)
            intervals += is_over
            await asyncio.sleep(pause)
    return True


def has_servers(members: Iterable[Member], besides: Container[str] = ()) -> bool:
    """Return whether a server is alive, not counting the datacenters in `besides`."""
    servers = (parse_server(member) for member in members if member.status is Status.ALIVE)
    return any(server is not None and server.datacenter not in besides for server in servers)


async def stay_joined(
    plan: Plan, join: Join, list_addresses: Callable[[], list[str]], on_failure: Callable[[str], None] = _ignore
) -> None:
    """Join again whenever `list_addresses` returns some.

    All servers may have been replaced by new ones that know no agents, and after days of partition both sides have
    forgotten each other.
    """
    while True:
        await asyncio.sleep(max(plan.interval, MIN_INTERVAL))
        if plan.is_wanted() and list_addresses():
            log.info("servers are not responding, joining again: cluster=%s", plan.pool)
            await join_pool(plan._replace(attempts=0), join, on_failure, list_addresses)
            on_failure("")


def retry_delays(interval: float) -> Iterator[tuple[float, bool]]:
    """Yield the delay before each retry in seconds, and whether it completes an interval.

    The first interval has several quick retries, because agents that start together are often not all up yet. They are
    jittered, because a cloud may throttle simultaneous queries.
    """
    elapsed, step = 0.0, 1
    while elapsed + (pause := step * random.uniform(0.5, 1.5)) < interval:
        yield pause, False
        elapsed, step = elapsed + pause, step + 1
    yield interval - elapsed, True
    while True:
        yield interval, True


async def _resolve_addresses(pool: str, places: list[str]) -> list[str]:
    """Return the addresses to join now. Raises JoinError when there are none."""
    addresses = await discover_addresses(pool, places)
    if not addresses:
        raise JoinError("No servers to join")
    return addresses


async def discover_addresses(pool: str, places: list[str]) -> list[str]:
    """Replace the cloud queries among addresses with their results. Nothing is cached."""
    resolved: list[str] = []
    for address in places:
        if not is_provider_query(address):
            resolved.append(address)
            continue
        try:
            addresses = await run_detached(partial(auto_join.find_addresses, address))
        except (CloudError, OSError) as error:
            log.error("Cannot discover address: cluster=%s error=%s", pool, error)
            continue
        log.info("Discovered servers: cluster=%s servers=%s", pool, " ".join(addresses) or "none")
        resolved += addresses
    return resolved
