"""Answers UDP queries for names that do not exist, as search domains produce them, without a task for each.

The queries that arrive together share one call, which asks a server which of their names are missing. The call begins
after they have arrived and nothing is cached, so a name is found as soon as that server has it. Whatever the call does
not deny is left to `answer.Resolver`, whose responses these equal byte for byte.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec

from agent.config.settings import Config
from agent.dns import names, reads, records, sections, wire
from eventloop.backoff import Backoff
from eventloop.tasks import Tasks
from model.errors import RpcError
from model.go.durations import SECOND
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.base import Query
from model.structs.catalog_rpc import (
    MAX_CATALOG_NAMES,
    CatalogName,
    DatacentersRequest,
    IndexedCheckServiceNodes,
    IndexedNodeServices,
    MissingNamesRequest,
    MissingNamesResponse,
)

log = logging.getLogger("lictor.agent.dns")

PATIENCE = 0.5
"""Seconds after which the queries of a call go to the resolver, which tries other servers and the last replies."""
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds for which all queries go to the resolver, after a call that has failed or was declined."""
MAX_PRESENT = 16384
"""Maximum number of names that are remembered to exist; then all are forgotten."""
_INVALID_NAME = CatalogName()
"""Stands for a name that no catalog can have."""

OnResponse = Callable[[bytes | None, float], None]
"""Takes a response, or None if the resolver has to make it, and the seconds that were spent on the query alone."""


class NameSource(NamedTuple):
    """How an agent calls `Internal.MissingNames`."""

    find: Callable[[MissingNamesRequest], Awaitable[MissingNamesResponse]]
    """Raises RpcError, ConnectionError."""
    find_now: Callable[[MissingNamesRequest], MissingNamesResponse | None] | None = None
    """On a server: returns the reply if that needs no waiting."""
    record_reply: Callable[[str, Query, Any], None] | None = None
    """On a client agent: keeps the reply to a method and its arguments for the time when no server can be reached."""


class _WaitingQuery(msgspec.Struct):
    """A query whose name may not exist; `name`, `zone` and the response's `opt` record are in wire form."""

    packet: bytes
    name: bytes
    zone: bytes
    opt: bytes
    parsed: names.ParsedName
    on_response: OnResponse
    catalog_name: CatalogName
    """What must be missing to deny it."""
    seconds: float = 0.0


class MissingNames:
    """Collects queries, and makes one call at a time for them.

    `token` returns the DNS token; `reload` must be called when it changes.
    """

    def __init__(
        self,
        source: NameSource,
        token: Callable[[], str],
        config: Config,
        has_namespaces: Callable[[], bool] = bool,
    ) -> None:
        self._source = source
        self._get_token = token
        self._has_namespaces = has_namespaces
        self._waiting: list[_WaitingQuery] = []
        """The server's limit on pending queries bounds it."""
        self._is_calling = False
        self._tasks = Tasks(log)
        self._backoff = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
        self._present: set[int] = set()
        """The hashes of names that were not missing. Asking again would only delay the resolver."""
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Apply these settings."""
        self._config = config
        self._token = self._get_token()
        self._paused_until = 0.0
        self.expire()

    def expire(self) -> None:
        """Forget which names exist."""
        self._present.clear()

    async def close(self) -> None:
        """Drop the waiting queries."""
        await self._tasks.close()

    def submit(self, packet: bytes, on_response: OnResponse) -> None:
        """Call `on_response` once: now, or after `flush` when a server has replied."""
        started, config = time.perf_counter(), self._config
        is_enabled = not (config.dns.use_cache or config.dns.disable_compression)
        query = self._parse(packet, on_response) if is_enabled and time.monotonic() >= self._paused_until else None
        if query is None:
            on_response(None, 0.0)
        elif query.catalog_name is _INVALID_NAME:
            on_response(self._deny(query), time.perf_counter() - started)
        else:
            query.seconds = time.perf_counter() - started
            self._waiting.append(query)

    def flush(self) -> None:
        """Ask about the names that were submitted, unless a call is in progress: then the next one does."""
        if self._is_calling or not self._waiting:
            return
        if self._source.find_now is not None:
            args = self._compose_args(self._waiting)
            if (reply := self._source.find_now(args)) is not None:
                batch, self._waiting = self._waiting, []
                self._respond(batch, args, reply)
                return
        self._is_calling = True
        self._tasks.run("looking for missing names", self._answer_waiting())

    def _parse(self, packet: bytes, on_response: OnResponse) -> _WaitingQuery | None:
        """Return a query; None if only the resolver can answer it."""
        try:
            labels, end = wire.parse_name(packet, 12)
        except (wire.Malformed, IndexError):
            return None
        config, name = self._config, packet[12:end]
        if hash(name.lower()) in self._present or len(name) != wire.name_size(labels):  # The latter has a pointer.
            return None
        usual, zone = wire.parse_usual(packet, len(name)), reads.find_zone(labels, config)
        if usual is None or not zone or reads.is_reverse(labels):
            return None
        kind, _, opt = usual
        namespace = DEFAULT_NAMESPACE if self._has_namespaces() else ""
        below = reads.labels_below(labels, zone)
        parsed = reads.parse_labels(below, config, namespace)
        if parsed.kind:
            catalog_name = _to_catalog_name(parsed, kind, config.datacenter)
        else:
            descendant = reads.parse_labels(names.make_descendant(below, config.datacenter), config, namespace)
            catalog_name = _to_datacenter_name(descendant, config.datacenter)
        if catalog_name is None:
            return None
        return _WaitingQuery(packet, name, wire.pack_labels(zone), opt, parsed, on_response, catalog_name)

    def _compose_args(self, batch: list[_WaitingQuery]) -> MissingNamesRequest:
        catalog_names = [query.catalog_name for query in batch]
        return MissingNamesRequest(names=catalog_names, token=self._token, allow_stale=self._config.dns.allow_stale)

    async def _answer_waiting(self) -> None:
        try:
            while self._waiting:
                batch, self._waiting = self._waiting[:MAX_CATALOG_NAMES], self._waiting[MAX_CATALOG_NAMES:]
                args = self._compose_args(batch)
                self._respond(batch, args, await self._call(args))
                if self._waiting:
                    await asyncio.sleep(0)  # The call may not have waited.
        finally:
            self._is_calling = False

    async def _call(self, args: MissingNamesRequest) -> MissingNamesResponse:
        """Return a server's reply, or one that declines."""
        try:
            if time.monotonic() >= self._paused_until:
                async with asyncio.timeout(PATIENCE):
                    return await self._source.find(args)
        except (RpcError, ConnectionError, TimeoutError) as error:
            log.debug("cannot look for missing names: error=%s", error)
        except Exception:
            log.exception("looking for missing names failed")
        return MissingNamesResponse()

    def _respond(self, batch: list[_WaitingQuery], args: MissingNamesRequest, reply: MissingNamesResponse) -> None:
        missing = reply.missing or []
        is_too_old = args.allow_stale and reply.last_contact > self._config.dns.max_stale * SECOND
        if len(missing) != len(batch) or is_too_old or args.token != self._token:
            if (now := time.monotonic()) >= self._paused_until:
                self._paused_until = now + self._backoff.next_delay()
            for query in batch:
                query.on_response(None, 0.0)
            return
        self._backoff.reset()
        for query, is_missing in zip(batch, missing, strict=True):
            if is_missing:
                started = time.perf_counter()
                self._record_absence(query.parsed, reply)
                query.on_response(self._deny(query), query.seconds + time.perf_counter() - started)
            else:
                if len(self._present) >= MAX_PRESENT:
                    self._present.clear()
                self._present.add(hash(query.name.lower()))
                query.on_response(None, 0.0)

    def _record_absence(self, parsed: names.ParsedName, reply: MissingNamesResponse) -> None:
        """Keep the reply that the resolver would have got, so that it denies the name at once during an outage."""
        record_reply = self._source.record_reply
        if record_reply is None:
            return
        config, token, age = self._config, self._token, reply.last_contact
        if parsed.kind == "service":
            no_instances = IndexedCheckServiceNodes(index=1, last_contact=age)
            record_reply("Health.ServiceNodes", reads.service_args(parsed, config, token), no_instances)
        elif parsed.kind == "node":
            no_node = IndexedNodeServices(index=1, last_contact=age)
            record_reply("Catalog.NodeServices", reads.node_args(parsed, config, token), no_node)
        else:
            record_reply("Catalog.ListDatacenters", DatacentersRequest(token=token), reply.datacenters or [])

    def _deny(self, query: _WaitingQuery) -> bytes:
        config = self._config
        flags = wire.NXDOMAIN | (wire.RECURSION_AVAILABLE if config.recursors else 0)
        soa = sections.join_soa(query.zone, query.name, int(time.time()), config.dns.soa)
        return wire.pack_negative(query.packet, len(query.name), flags, soa, query.opt)


def _to_catalog_name(parsed: names.ParsedName, kind: int, datacenter: str) -> CatalogName | None:
    """Return the node or service without which a query of a type gets NXDOMAIN; None if more decides that."""
    if not parsed.name or parsed.datacenter != datacenter:
        return None
    if parsed.kind == "node" and kind in records.NODE_TYPES:
        return CatalogName(node=parsed.name.lower(), peer_name=parsed.peer)
    if parsed.kind == "service" and not (parsed.fallback_tag or parsed.sameness_group or parsed.is_parent):
        service, tag = parsed.name.lower(), parsed.tag.lower()
        return CatalogName(service=service, tag=tag, namespace=parsed.namespace, peer_name=parsed.peer)
    return None


def _to_datacenter_name(descendant: names.ParsedName, datacenter: str) -> CatalogName | None:
    """Return the same for a name without records, which exists if a name below it is of a known datacenter."""
    if not descendant.kind:
        return _INVALID_NAME
    return None if descendant.datacenter in ("", datacenter) else CatalogName(datacenter=descendant.datacenter)
