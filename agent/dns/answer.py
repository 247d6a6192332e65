"""Resolves one DNS query, from the bytes of its packet to the bytes of the response."""

import asyncio
import contextlib
import ipaddress
import logging
import random
import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from agent.cluster.cache import Cache, CacheControl, FollowedReply
from agent.config.settings import Config, DnsConfig
from agent.dns import names, reads, records, recursors, wire
from agent.dns.records import valid_ttl
from agent.dns.rotation import Endpoint, Rotation, find_rotation, in_datacenter, value_of
from agent.dns.wire import AAAA, ANY, CNAME, SRV, A, Labels, Question, Record, Reply, labels_of, text_of
from model.errors import (
    DatacenterUnreachable,
    InvalidNamespace,
    NoPathToDatacenter,
    Overloaded,
    PermissionDenied,
    QueryNotFound,
    RpcError,
    SamenessGroupNotFound,
)
from model.go.durations import SECOND, DurationError, parse_duration
from model.go.ip import is_same_ip
from model.names import VIRTUAL_IPV6_PREFIX
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, spelled
from model.structs.base import Query
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import (
    DEFAULT_GROUP,
    DatacentersRequest,
    DCSpecificRequest,
    QuerySource,
    ServiceSpecificRequest,
)
from model.structs.queries import PreparedQueryExecuteRequest
from rpc.caller import Caller
from rpc.replies import CachedReply, ReplyCache

log = logging.getLogger("lictor.agent.dns")

MAX_NAME_SERVERS = 3
MAX_ALIASES = 3
"""Maximum length of a chain of aliases."""
RECORD_BATCH_SIZE = 500
"""Records built or written per batch, which takes about 5 ms: with EDNS or TCP there may be thousands."""
_ANY_AGE = DnsConfig().max_stale
_UNWATCHED = FollowedReply(None)
"""Stands for a source that reports no changes, such as a recursor or a failed read; it is never valid."""


class NameRead(NamedTuple):
    """The read that a name of a service or node stands for, the cache that may have its reply, and the name's TTL."""

    source: ReplyCache
    method: str
    args: Query
    parsed: names.ParsedName
    zone: Labels
    ttl: int


class Cacheability(msgspec.Struct, frozen=True):
    """The conditions under which a response may be sent again, as long as the configuration is the same."""

    replies: frozenset[CachedReply]
    """The replies that it was built from, which must stay valid."""
    second: int
    """The time in its SOA record, in seconds since the epoch, which must not have passed; 0 if it has none."""
    turn: int
    turns: int
    """Its position in the rotation of instances, and the number of positions after which the responses repeat."""
    read: NameRead | None = None
    """The first read for the name in the question, if that is a service's or a node's."""


class Resolution(msgspec.Struct, frozen=True):
    """A response, or None to drop the query; and its cacheability, or None if it has to be built each time."""

    packet: bytes | None
    cacheability: Cacheability | None = None


class _Lookup(NamedTuple):
    """A name to look up in a zone, and the options of the lookup."""

    name: Labels
    kind: int
    zone: Labels
    """The zone, in the query's letter case; targets under it use the same case."""
    size: int
    """Maximum size of the response in bytes."""
    client: str
    aliases: int = MAX_ALIASES
    """How many more aliases may be followed."""


class Resolver:
    """Resolves one query: locally for the agent's domain, through the recursors for other names.

    Reads use `token`, and go to `replies` if it has the data, otherwise to `caller`. `cache` is for
    `dns_config.use_cache`. `turn` is the position in the rotation of instances; without it, their order is random.
    `namespace` is the spelled namespace of names that have none; it is empty unless namespaces are enabled.
    """

    def __init__(
        self,
        caller: Caller,
        config: Config,
        cache: Cache | None = None,
        replies: ReplyCache | None = None,
        token: str = "",
        turn: int | None = None,
        namespace: str = "",
    ) -> None:
        self._caller = caller
        self._cache = cache if config.dns.use_cache else None
        self._replies = replies
        self._token = token
        self._namespace = namespace
        self.config = config
        self._turn = random.getrandbits(30) if turn is None else turn
        self._turns = 1
        self._sources: set[CachedReply] = set()
        self._name_read: NameRead | None = None

    async def resolve(self, packet: bytes, udp: bool, client: str) -> Resolution:
        """Resolve the query in a packet."""
        if len(packet) < 12 or packet[2] & 0x80:
            return Resolution(None)
        opcode = packet[2] >> 3 & 15
        if opcode not in (0, 4):
            return Resolution(wire.echo_error(packet, wire.NOTIMP))
        try:
            question = wire.parse(packet)
        except wire.Malformed:
            return Resolution(wire.echo_error(packet, wire.FORMERR))
        reply = Reply()
        reply.recursion_available = bool(self.config.recursors)
        try:
            forwarded = await self._fill(reply, question, packet, udp, client)
        except RpcError as error:
            self._sources.add(_UNWATCHED)
            if not isinstance(error, Overloaded):  # That is logged once.
                log.warning("cannot answer a DNS query: name=%s error=%s", question.text, error.text)
            forwarded = None
            is_outage = isinstance(error, DatacenterUnreachable)  # Resolvers would cache NXDOMAIN.
            is_unknown = isinstance(error, NoPathToDatacenter | SamenessGroupNotFound) and not is_outage
            reply.answers, reply.additional, reply.authority = [], [], []
            reply.rcode = wire.NXDOMAIN if is_unknown else wire.SERVFAIL
            if is_unknown:
                reply.authority.append(self._soa_record(reads.find_zone(question.name, self.config)))
        if forwarded is not None:
            return Resolution(forwarded)
        dns = self.config.dns
        options = wire.room(question, udp), dns.udp_answer_limit, not dns.disable_compression, dns.enable_truncate
        if len(reply.answers) + len(reply.additional) > RECORD_BATCH_SIZE:
            response = await asyncio.to_thread(wire.pack, question, reply, *options)
        else:
            response = wire.pack(question, reply, *options)
        return Resolution(response, self._find_cacheability(reply))

    def _find_cacheability(self, reply: Reply) -> Cacheability | None:
        for source in self._sources:
            if not source.is_valid:
                return None
        second = records.find_soa_serial(reply.answers[:1] + reply.authority)
        sources = frozenset(self._sources)
        return Cacheability(sources, second, self._turn, self._turns, self._name_read) if sources else None

    async def _fill(self, reply: Reply, question: Question, packet: bytes, udp: bool, client: str) -> bytes | None:
        """Fill in `reply`, or return the whole response if it came from a recursor."""
        name, kind = question.name, question.kind
        if reads.is_reverse(name):
            with self._optional("the name of an address"):
                if await self._resolve_reverse(reply, name):
                    return None
            return await self._recurse(reply, packet, udp, wire.SERVFAIL)
        zone = reads.find_zone(name, self.config)
        if not zone:
            is_arpa = bool(name) and name[-1].lower() == b"arpa"
            return await self._recurse(reply, packet, udp, wire.SERVFAIL if is_arpa else wire.REFUSED)
        if kind == wire.AXFR:
            reply.rcode = wire.NOTIMP
        elif kind == wire.SOA:
            reply.answers.append(self._soa_record(zone if len(name) > len(zone) else self._domain))
            with self._optional("the name servers"):
                await self._add_name_servers(reply, zone, reply.authority)
        elif kind == wire.NS:
            await self._add_name_servers(reply, zone, reply.answers)
        else:
            source = question.subnet.ip if question.subnet is not None else ""
            size = wire.room(question, udp)
            await self._resolve_name(reply, _Lookup(name, kind, name[-len(zone) :], size, source or client))
        return None

    @contextlib.contextmanager
    def _optional(self, what: str) -> Iterator[None]:
        """Go on without the records of a block whose read fails."""
        try:
            yield
        except RpcError as error:
            self._sources.add(_UNWATCHED)
            log.warning("cannot look up %s: %s", what, error.text)

    # Zones

    @property
    def _domain(self) -> Labels:
        return labels_of(self.config.domain)

    def _soa_record(self, zone: Labels) -> Record:
        return records.soa_record(zone or self._domain, int(time.time()), self.config.dns.soa)

    def _add_negative_answer(self, reply: Reply, zone: Labels, exists: bool = False) -> None:
        if not exists:
            reply.rcode = wire.NXDOMAIN
        reply.authority.append(self._soa_record(tuple(map(bytes.lower, zone))))

    async def _add_name_servers(self, reply: Reply, zone: Labels, section: list[Record]) -> None:
        ttl = valid_ttl(self.config.dns.node_ttl)
        namespace = DEFAULT_NAMESPACE if self._namespace else ""
        parsed = names.ParsedName("service", "consul", "", self.config.datacenter, namespace=namespace)
        servers = await self._read_service(parsed)
        rotation = find_rotation(servers, parsed.datacenter, self.config, SRV)
        self._turns = max(self._turns, rotation.turns)
        for instance in (endpoint.instance for endpoint in rotation.order(self._turn, MAX_NAME_SERVERS)):
            assert instance.node is not None
            target = records.node_name(instance.node, zone)
            if not target:
                continue
            section.append(Record(zone, wire.NS, ttl, targets=(target,)))
            address = records.address_record(target, instance.node.address, ttl)
            reply.additional.extend([address] if address is not None else [])

    # Names in a zone

    def _parse(self, labels: list[str]) -> names.ParsedName:
        return reads.parse_labels(labels, self.config, self._namespace)

    async def _resolve_name(self, reply: Reply, ask: _Lookup) -> None:
        labels = reads.labels_below(ask.name, ask.zone)
        parsed = self._parse(labels)
        if not parsed.kind:
            self._add_negative_answer(reply, ask.zone, await self._has_descendants(labels))
            return
        try:
            await self._resolve_parsed(reply, ask, parsed)
        except PermissionDenied:
            if parsed.name == parsed.name.lower():
                raise
            # Resolvers may vary the case, but the rules for a service in the mesh apply only to its exact name.
            await self._resolve_parsed(reply, ask, parsed._replace(name=parsed.name.lower()))

    async def _has_descendants(self, labels: list[str]) -> bool:
        """Return whether there may be names below one that has no records. NXDOMAIN would deny them (RFC 8020)."""
        descendant = self._parse(names.make_descendant(labels, self.config.datacenter))
        if not descendant.kind:
            return False
        if descendant.datacenter == self.config.datacenter:
            return True
        with self._optional("the datacenters"):
            datacenters = await self._call("Catalog.ListDatacenters", DatacentersRequest(allow_stale=True))
            return descendant.datacenter in datacenters.value
        return False

    async def _resolve_parsed(self, reply: Reply, ask: _Lookup, parsed: names.ParsedName) -> None:
        if parsed.kind == "node":
            await self._resolve_node(reply, ask, parsed)
        elif parsed.kind in ("service", "connect", "ingress", "api-gateway"):
            if not parsed.name:
                reply.rcode = wire.SERVFAIL
                return
            ttl = self._service_ttl(parsed.name)
            args = reads.service_args(parsed, self.config, self._token)
            self._note_read(ask, parsed, "Health.ServiceNodes", args, ttl, self._cache)
            rotation = (await self._find_instances(parsed, ask.kind)).for_name(wire.pack_name(ask.name))
            if rotation.exists:
                self._turns = max(self._turns, rotation.turns)
                await self._add_instances(reply, ask, rotation.order(self._turn, ask.size), ttl)
            else:
                self._add_negative_answer(reply, ask.zone, parsed.is_parent)
        elif parsed.kind == "query":
            await self._resolve_prepared_query(reply, ask, parsed)
        elif parsed.kind == "addr":
            self._resolve_hex_address(reply, ask, parsed.name)
        elif parsed.kind == "virtual":
            await self._resolve_virtual_ip(reply, ask, parsed)
        elif parsed.kind == "apex":
            self._add_negative_answer(reply, ask.zone, exists=True)

    def _note_read(
        self, ask: _Lookup, parsed: names.ParsedName, method: str, args: Query, ttl: int, cache: Cache | None
    ) -> None:
        source = self._replies if cache is None else cache
        if source is not None and ask.aliases == MAX_ALIASES:
            self._name_read = NameRead(source, method, args, parsed, tuple(map(bytes.lower, ask.zone)), ttl)

    async def _follow(self, host: Labels, ask: _Lookup) -> list[Record]:
        """Return the records of a host name that is registered in place of an address."""
        zone = reads.find_zone(host, self.config)
        if not zone or len(host) == len(zone):  # A container may be named `consul`, which only a recursor knows.
            self._sources.add(_UNWATCHED)
            return await recursors.addresses(host, ask.kind, self.config)
        if ask.aliases <= 0:
            return []
        reply, alias = Reply(), _Lookup(host, ANY, host[-len(zone) :], ask.size, ask.client, ask.aliases - 1)
        with self._optional(text_of(host)):
            await self._resolve_name(reply, alias)
        return reply.answers

    async def _resolve_node(self, reply: Reply, ask: _Lookup, parsed: names.ParsedName) -> None:
        if ask.kind not in records.NODE_TYPES:
            return
        dns = self.config.dns
        args = reads.node_args(parsed, self.config, self._token)
        self._note_read(ask, parsed, "Catalog.NodeServices", args, valid_ttl(dns.node_ttl), self._cache)
        read = self._read if self._cache is None else self._read_cache
        rpc_reply = value_of(await read("Catalog.NodeServices", args), self.config)
        if rpc_reply.node_services is None or rpc_reply.node_services.node is None:
            self._add_negative_answer(reply, ask.zone)
            return
        if alias := records.add_node_records(reply, ask.name, ask.kind, rpc_reply.node_services.node, dns):
            reply.answers[1:1] = await self._follow(alias, ask)

    def _resolve_hex_address(self, reply: Reply, ask: _Lookup, text: str) -> None:
        if len(text) // 2 not in (4, 16):
            return  # Not a valid address, but Consul reports no error.
        try:
            address = ipaddress.ip_address(bytes.fromhex(text)).packed
        except ValueError:
            self._add_negative_answer(reply, ask.zone)
            return
        record = records.ip_record(ask.name, address, valid_ttl(self.config.dns.node_ttl))
        section = reply.answers if ask.kind in (ANY, record.kind) else reply.additional
        section.append(record)

    async def _resolve_virtual_ip(self, reply: Reply, ask: _Lookup, parsed: names.ParsedName) -> None:
        args = ServiceSpecificRequest(
            service_name=parsed.name,
            datacenter=parsed.datacenter,
            allow_stale=self.config.dns.allow_stale,
            peer_name=parsed.peer,
            namespace=parsed.namespace,
        )
        address = (await self._call("Catalog.VirtualIPForService", args)).value
        if address and ask.kind == AAAA and parsed.tag == names.IPV6_TAG:
            address = str(ipaddress.IPv6Address(VIRTUAL_IPV6_PREFIX + ipaddress.IPv4Address(address).packed))
        record = records.address_record(ask.name, address, valid_ttl(self.config.dns.node_ttl)) if address else None
        if record is not None:
            reply.answers.append(record)

    # Reading

    async def _call(self, method: str, args: Query) -> CachedReply:
        """Read from the cache of replies, or make the call. Raises RpcError."""
        if self._token:
            args = msgspec.structs.replace(args, token=self._token)
        reply = await self._replies.read(method, args) if self._replies is not None else None
        if reply is None:
            self._sources.add(_UNWATCHED)
            return FollowedReply(await self._caller.call(method, args))
        self._sources.add(reply)
        return reply

    async def _read(self, method: str, args: Query) -> CachedReply:
        """Read from any server if that is allowed; from the leader if the reply may be older than `max_stale`."""
        max_stale = self.config.dns.max_stale
        try:
            reply = await self._call(method, args)
            if not args.allow_stale or reply.value.last_contact <= max_stale * SECOND:
                return reply
        except RpcError as error:  # An error does not report its age.
            if not (args.allow_stale and isinstance(error, QueryNotFound) and max_stale < _ANY_AGE):
                raise
        return await self._call(method, msgspec.structs.replace(args, allow_stale=False))

    async def _read_cache(self, method: str, args: Query) -> CachedReply:
        """Read through the agent's cache. Raises RpcError if it has no reply and cannot fetch one."""
        assert self._cache is not None
        config, args = self.config, msgspec.structs.replace(args, token=self._token)
        try:
            if not isinstance(args, PreparedQueryExecuteRequest):
                result = await self._cache.fresh(method, args, config.default_query_time, config.max_query_time)
            else:
                result = await self._cache.plain(method, args, CacheControl(config.dns.cache_max_age or None))
        except NoPathToDatacenter as error:
            if isinstance(args, ServiceSpecificRequest) and not args.ingress:
                raise RpcError(error.text) from None  # SERVFAIL, as from Consul's streams.
            raise
        reply = result.followed or FollowedReply(result.reply)
        self._sources.add(reply)
        return reply

    # Services

    async def _find_instances(self, parsed: names.ParsedName, kind: int) -> Rotation:
        """Return the healthy instances that a name stands for, for a query type."""
        service = await self._read_service(parsed)
        rotation = find_rotation(service, parsed.datacenter, self.config, kind, parsed.port)
        has_default_group = service.value.has_default_group
        if not rotation.exists and parsed.fallback_tag:
            service = await self._read_service(parsed._replace(tag=parsed.fallback_tag))
            rotation = find_rotation(service, parsed.datacenter, self.config, kind)
        if not rotation.exists and has_default_group and not parsed.sameness_group:
            return await self._find_instances(parsed._replace(sameness_group=DEFAULT_GROUP), kind)
        return rotation

    async def _read_service(self, parsed: names.ParsedName) -> CachedReply:
        """Read the instances of a service, or of its proxies or gateways. Raises RpcError."""
        read = self._read if self._cache is None else self._read_cache
        args = reads.service_args(parsed, self.config, self._token)
        service = await read("Health.ServiceNodes", args)
        if service.value.refused and (self._cache is None or args.ingress):  # Consul's streams only leave rows out.
            raise PermissionDenied()
        return service

    def _service_ttl(self, name: str) -> int:
        ttls = {key.lower(): ttl for key, ttl in self.config.dns.service_ttl.items()}
        name = name.lower()
        if name in ttls:
            return valid_ttl(ttls[name])
        wildcards = [key for key in ttls if key.endswith("*") and name.startswith(key[:-1])]
        return valid_ttl(ttls[max(wildcards, key=len)]) if wildcards else 0

    async def _resolve_prepared_query(self, reply: Reply, ask: _Lookup, parsed: names.ParsedName) -> None:
        config = self.config
        reply.subnet_scope = True
        args = PreparedQueryExecuteRequest(
            query_id_or_name=parsed.name.lower(),
            datacenter=parsed.datacenter,
            allow_stale=config.dns.allow_stale,
            agent=QuerySource(node=config.node_name, datacenter=config.datacenter, segment=config.gossip.segment),
            source=QuerySource(ip=ask.client),
        )
        try:
            read = self._read if self._cache is None else self._read_cache
            rpc_reply = value_of(await read("PreparedQuery.Execute", args), config)
        except (QueryNotFound, InvalidNamespace):  # A template may take the namespace from the name.
            self._add_negative_answer(reply, ask.zone, parsed.is_parent)
            return
        ttl = self._service_ttl(rpc_reply.service)
        if rpc_reply.dns.ttl:
            try:
                ttl = valid_ttl(parse_duration(rpc_reply.dns.ttl) // SECOND)
            except DurationError:
                log.warning("ignored the invalid TTL of a prepared query: query=%s", parsed.name)
        if rpc_reply.nodes:
            datacenter = rpc_reply.datacenter or parsed.datacenter
            endpoints = [Endpoint(in_datacenter(row, datacenter)) for row in rpc_reply.nodes]
            rotation = Rotation(endpoints, ask.kind).for_name(wire.pack_name(ask.name))
            await self._add_instances(reply, ask, rotation.endpoints, ttl)
        else:
            self._add_negative_answer(reply, ask.zone)

    async def _add_instances(self, reply: Reply, ask: _Lookup, endpoints: Iterable[Endpoint], ttl: int) -> None:
        """Add instances in the given order, up to one more than fits, so that truncation can be detected."""
        dns, answers = self.config.dns, reply.answers
        limit = wire.max_answers(ask.size, dns.udp_answer_limit) + 1
        if ask.kind != SRV:
            limit = min(limit, dns.a_record_limit or limit)
        room = ask.size
        for endpoint in endpoints:
            instance = endpoint.instance
            if ask.kind == SRV:
                room -= await self._add_srv(reply, ask, instance, ttl)
            elif record := records.address_record(ask.name, records.instance_address(instance, ask.kind), ttl):
                answers.append(record)
                if record.kind == CNAME:  # A name can have only one CNAME.
                    answers.extend(await self._host_records(record.targets[0], ask, ttl))
                    break
            if len(answers) >= limit or room < 0:
                break
            if len(answers) % RECORD_BATCH_SIZE == RECORD_BATCH_SIZE - 1:
                await asyncio.sleep(0)
        if not answers and ask.kind != SRV:
            self._add_negative_answer(reply, ask.zone, exists=True)

    async def _add_srv(self, reply: Reply, ask: _Lookup, instance: CheckServiceNode, ttl: int) -> int:
        """Add an instance's SRV record and its related records; return their minimum size in bytes."""
        srv = records.srv_record(ask.name, instance, ttl, ask.zone)
        if srv is None:
            return 0
        assert instance.node is not None
        (target,) = srv.record.targets
        reply.answers.append(srv.record)
        reply.additional.extend([srv.address] if srv.address else await self._host_records(target, ask, ttl))
        if instance.node.meta and self.config.dns.enable_additional_node_meta_txt:
            reply.additional.extend(
                records.meta_records(records.node_name(instance.node, ask.zone), instance.node, ttl)
            )
        return 18 + wire.name_size(target) + (16 if srv.address else 0)

    async def _host_records(self, host: Labels, ask: _Lookup, ttl: int) -> list[Record]:
        """Return the address records of an instance's host name, with the instance's TTL."""
        return [record._replace(ttl=ttl) for record in await self._follow(host, ask) if record.kind in (A, AAAA, CNAME)]

    # Reverse lookups and recursion

    async def _resolve_reverse(self, reply: Reply, name: Labels) -> bool:
        """Answer with the names of an address; False when no node or service of this datacenter has it."""
        address = _reverse_address([label.decode("ascii", "replace").lower() for label in name])
        if address is None:
            return False
        allow_stale, datacenter = self.config.dns.allow_stale, self.config.datacenter
        nodes_reply = await self._read(
            "Catalog.ListNodes", DCSpecificRequest(datacenter=datacenter, allow_stale=allow_stale)
        )
        zone = self._domain
        for node in nodes_reply.value.nodes or ():
            if is_same_ip(node.address, address) and (target := records.node_name(node, zone)):
                reply.answers.append(Record(name, wire.PTR, 0, targets=(target,)))
                return True
        args = ServiceSpecificRequest(
            service_address=address,
            datacenter=datacenter,
            allow_stale=allow_stale,
            namespace=ANY_NAMESPACE if self._namespace else "",
        )
        try:
            services_reply = await self._read("Catalog.ServiceNodes", args)
        except RpcError:
            return False
        targets: dict[Labels, None] = {}
        for row in services_reply.value.service_nodes or ():
            if is_same_ip(row.service_address, address):
                suffix = names.service_suffix(spelled(row.namespace) if self._namespace else "", datacenter)
                target = (*labels_of(row.service_name), *labels_of(suffix), *zone)
                if wire.fits(target):
                    targets[target] = None
        reply.answers += [Record(name, wire.PTR, 0, targets=(target,)) for target in targets]
        return bool(reply.answers)

    async def _recurse(self, reply: Reply, packet: bytes, udp: bool, otherwise: int) -> bytes | None:
        """Return the recursors' response; without recursors, set the status `otherwise`."""
        self._sources.add(_UNWATCHED)
        reply.authoritative = reply.edns = False
        if not self.config.recursors:
            reply.rcode = otherwise
            reply.recursion_available = reply.edns = otherwise == wire.SERVFAIL
            return None
        response = await recursors.forward_query(packet, self.config, udp)
        if response is None:
            reply.rcode, reply.edns = wire.SERVFAIL, True
        return response


def _reverse_address(labels: list[str]) -> str | None:
    try:
        if labels[-2] == "in-addr":
            return str(ipaddress.IPv4Address(".".join(reversed(labels[:-2]))))
        return str(ipaddress.IPv6Address(bytes.fromhex("".join(reversed(labels[:-2])))))
    except ValueError:
        return None
