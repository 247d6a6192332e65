"""One read of several datacenters: `?dc=dc1,dc2` or `?dc=*`.

Its index is the sum of theirs, which rises whenever one of them does. So a client can wait for a change in any of them,
at any agent, with the usual single index.
"""

import asyncio
import contextlib
import re
from collections.abc import Callable
from typing import Any

import msgspec

from agent.http.descriptions import Param
from agent.http.routing import ApiRequest, ApiResponse, HttpError
from eventloop.offload import run_or_offload
from eventloop.tasks import race
from model.budget import charge
from model.errors import AccessDenied, RpcError
from model.go.durations import SECOND
from model.structs.base import Query
from model.structs.catalog_rpc import DatacentersRequest

PARTIAL = Param("partial", "With several datacenters in `dc`: leave out those that do not respond.", "flag")
UNREACHABLE_HEADER = "X-Consul-Unreachable-Datacenters"
MAX_DATACENTERS = 100
TIMEOUT = 10.0
"""Seconds after which a datacenter counts as unreachable."""
RETRY = 10 * SECOND
"""Maximum wait while a datacenter is unreachable, since its recovery does not wake the query."""
_ROWS = {
    "Catalog.ListNodes": "nodes",
    "Catalog.ListServices": "services",
    "Catalog.ServiceNodes": "service_nodes",
    "Health.ServiceNodes": "nodes",
}
"""The reads whose rows name their datacenter or do not need to, and the field that holds the rows."""


def spans_datacenters(request: ApiRequest) -> bool:
    """Return whether a request is for several datacenters."""
    datacenter = request.datacenter
    return datacenter == "*" or "," in datacenter


async def answer_merged(
    request: ApiRequest, method: str, args: Query, answer: Callable[[Any], ApiResponse]
) -> ApiResponse:
    """Make a call in each datacenter, and respond as if one had all the rows. Raises HttpError, RpcError."""
    if method not in _ROWS or request.wants_cached:
        raise HttpError(400, f"{'?cached' if method in _ROWS else 'This endpoint'} is for a single datacenter")
    datacenters = await _list_datacenters(request)
    replies = await _read_all(request, method, args, datacenters)
    if args.min_query_index == sum(max(reply.index, 1) for reply in replies.values()):
        if len(replies) < len(datacenters):
            args = msgspec.structs.replace(args, max_query_time=min(args.max_query_time or RETRY, RETRY))
        await _wait_for_any(request, method, args, replies)
        replies = await _read_all(request, method, args, datacenters)
    response = await run_or_offload(lambda: answer(_merge(list(replies.values()), _ROWS[method])))
    if unreachable := [name for name in datacenters if name not in replies]:
        response.headers[UNREACHABLE_HEADER] = ",".join(unreachable)
    return response


async def _list_datacenters(request: ApiRequest) -> list[str]:
    if request.datacenter == "*":
        names: list[str] = await request.call("Catalog.ListDatacenters", DatacentersRequest())
        return names
    names = list(dict.fromkeys(request.datacenter.lower().split(",")))
    if len(names) > MAX_DATACENTERS or not all(re.fullmatch(r"[a-z0-9_-]+", name) for name in names):
        raise HttpError(400, f"Invalid ?dc: it must be * or at most {MAX_DATACENTERS} names, separated by commas")
    return names


async def _read_all(request: ApiRequest, method: str, args: Query, datacenters: list[str]) -> dict[str, Any]:
    """Return the current replies by datacenter. Raises RpcError if one is missing; with `?partial`, if all are."""

    async def read(datacenter: str) -> Any:
        present = msgspec.structs.replace(args, datacenter=datacenter, min_query_index=0)
        try:
            async with asyncio.timeout(TIMEOUT):
                return await request.call(method, present)
        except TimeoutError:
            return RpcError(f"datacenter {datacenter}: no response within {TIMEOUT:g}s")
        except RpcError as error:
            return error.prefixed(f"datacenter {datacenter}: ")

    results = dict(zip(datacenters, await asyncio.gather(*map(read, datacenters)), strict=True))
    errors = [result for result in results.values() if isinstance(result, RpcError)]
    for error in errors:
        if isinstance(error, AccessDenied) or not request.has("partial") or len(errors) == len(results):
            raise error
    return {name: result for name, result in results.items() if not isinstance(result, RpcError)}


async def _wait_for_any(request: ApiRequest, method: str, args: Query, replies: dict[str, Any]) -> None:
    """Wait until one datacenter has a newer reply, fails, or times out."""

    async def wait(datacenter: str, index: int) -> None:
        with contextlib.suppress(RpcError):  # The next read reports it.
            await request.call(method, msgspec.structs.replace(args, datacenter=datacenter, min_query_index=index))

    await race(*(wait(name, max(reply.index, 1)) for name, reply in replies.items()))


def _merge(replies: list[Any], field: str) -> Any:
    rows: Any
    if field == "services":
        tags: dict[str, dict[str, None]] = {}
        for reply in replies:
            charge(len(reply.services or ()))
            for name, service_tags in (reply.services or {}).items():
                tags.setdefault(name, {}).update(dict.fromkeys(service_tags or ()))
        rows = {name: list(tags[name]) for name in sorted(tags)}
    else:
        rows = [row for reply in replies for row in getattr(reply, field) or ()]
    return msgspec.structs.replace(
        replies[0],
        **{field: rows},
        index=0 if any(reply.refused for reply in replies) else sum(reply.index for reply in replies),
        known_leader=all(reply.known_leader for reply in replies),
        last_contact=max(reply.last_contact for reply in replies),
        results_filtered_by_acls=any(reply.results_filtered_by_acls for reply in replies),
    )
