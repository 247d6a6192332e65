"""Resolve one DNS question, from the bytes of its packet to those of the response."""

import asyncio
import ipaddress
import logging
import random
import time
from typing import Any

import msgspec
from dnslib import QTYPE, RCODE, RR

from agent.cluster.cache import Cache, CacheControl
from agent.cluster.wan_addresses import translated
from agent.config.settings import Config, DnsConfig
from agent.dns import names, records, recursors, sizes, wire
from agent.dns.wire import Labels, Question, Reply, labels_of, text_of
from model.durations import SECOND, DurationError, parse_duration
from model.errors import NO_PATH_TO_DATACENTER, PERMISSION_DENIED, QUERY_NOT_FOUND, RpcError
from model.ip import is_same_ip
from model.structs.base import Query
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import DCSpecificRequest, NodeSpecificRequest, QuerySource, ServiceSpecificRequest
from model.structs.queries import PreparedQueryExecuteRequest
from rpc.caller import Caller

log = logging.getLogger("lictor.agent.dns")

MAX_ALIASES = 3
"""How many names are followed from one to the next."""
MANY = 200
"""Records that are made or written at a time, in 10 ms or so: with EDNS and over TCP there may be thousands."""
_ANY_AGE = DnsConfig().max_stale
_ADDRESS_TYPES = (QTYPE.A, QTYPE.AAAA, QTYPE.CNAME)


class _CacheReadError(RpcError):
    """A failed read through the agent's cache. The response is then the same whatever the cause."""


class _Lookup:
    """A name to look up in a zone, and the options of the look-up."""

    __slots__ = ("aliases", "client", "kind", "name", "size", "udp", "zone")

    def __init__(self, name: Labels, kind: str, zone: Labels, udp: bool, size: int, client: str) -> None:
        self.name, self.kind, self.udp, self.size, self.client = name, kind, udp, size, client
        self.zone = zone
        """The zone in the letters of the question: targets under it are written so."""
        self.aliases = MAX_ALIASES
        """How many names may still be followed."""

    def of(self, name: Labels, zone: Labels) -> "_Lookup":
        """Return the look-up of a name that this one leads to, for records of any type."""
        lookup = _Lookup(name, "ANY", zone, self.udp, self.size, self.client)
        lookup.aliases = self.aliases - 1
        return lookup


class Resolver:
    """Answers one question: itself for the agent's domain, through the recursors for others."""

    def __init__(self, caller: Caller, config: Config, cache: Cache | None = None) -> None:
        self._caller = caller
        self._cache = cache
        self.config = config
        self.lasts = True
        """Whether the response follows from the configuration and from what `caller` said, and from nothing else."""
        self.shuffled = False
        """Whether it shows instances in an order, or a choice, that chance has made."""
        self.second = 0
        """The time of day that it tells, in seconds since the epoch; 0 when it tells none."""

    async def respond(self, packet: bytes, udp: bool, client: str) -> bytes | None:
        """Return the response to a packet, or None to drop the packet."""
        if len(packet) < 12 or packet[2] & 0x80:
            return None
        opcode = packet[2] >> 3 & 15
        if opcode not in (0, 4):
            return wire.echo_error(packet, RCODE.NOTIMP)
        try:
            question = wire.parse(packet)
        except wire.Malformed:
            return wire.echo_error(packet, RCODE.FORMERR)
        reply = Reply()
        reply.recursion_available = bool(self.config.recursors)
        try:
            forwarded = await self._fill(reply, question, packet, udp, client)
        except RpcError as error:
            self.lasts = False
            log.warning("cannot answer a DNS query: name=%s error=%s", question.text, error.text)
            forwarded = None
            no_such_datacenter = error.contains(NO_PATH_TO_DATACENTER) and not isinstance(error, _CacheReadError)
            reply.answers, reply.additional, reply.authority = [], [], []
            reply.rcode = RCODE.NXDOMAIN if no_such_datacenter else RCODE.SERVFAIL
            if no_such_datacenter:
                reply.authority.append(self._soa_record(self._find_zone(question.name)))
        if forwarded is not None:
            return forwarded
        try:
            return await self._pack_or_offload(question, reply, udp)
        except Exception:
            log.exception("dropped invalid records from a DNS response: name=%s", question.text)
            for section in (reply.answers, reply.additional, reply.authority):
                section[:] = filter(wire.is_writable, section)
            return await self._pack_or_offload(question, reply, udp)

    async def _pack_or_offload(self, question: Question, reply: Reply, udp: bool) -> bytes:
        if len(reply.answers) + len(reply.additional) > MANY:
            return await asyncio.to_thread(self._pack, question, reply, udp)
        return self._pack(question, reply, udp)

    def _pack(self, question: Question, reply: Reply, udp: bool) -> bytes:
        dns = self.config.dns
        compress = not dns.disable_compression
        cut = sizes.cut_to_fit(question, reply, udp, dns.udp_answer_limit, compress)
        reply.truncated = cut and dns.enable_truncate
        return wire.pack(question, reply, compress)

    async def _fill(self, reply: Reply, question: Question, packet: bytes, udp: bool, client: str) -> bytes | None:
        """Fill in `reply`, or return the whole response when a recursor gave it."""
        name, kind = question.name, wire.kind_name(question.kind)
        lower = tuple(label.lower() for label in name)
        if lower[-2:] in ((b"in-addr", b"arpa"), (b"ip6", b"arpa")):
            if await self._resolve_reverse(reply, name):
                return None
            return await self._recurse(reply, packet, udp, RCODE.SERVFAIL)
        zone = self._find_zone(name)
        if not zone:
            return await self._recurse(reply, packet, udp, RCODE.REFUSED)
        if kind == "AXFR":
            reply.rcode = RCODE.NOTIMP
        elif kind == "SOA":
            reply.answers.append(self._soa_record(self._domain))
            await self._add_name_servers(reply, zone, reply.authority)
        elif kind == "NS":
            await self._add_name_servers(reply, zone, reply.answers)
        else:
            source = question.subnet.ip if question.subnet is not None else ""
            size = sizes.room(question, udp)
            await self._resolve_name(reply, _Lookup(name, kind, name[-len(zone) :], udp, size, source or client))
        return None

    # Zones

    @property
    def _domain(self) -> Labels:
        return labels_of(self.config.domain)

    def _find_zone(self, name: Labels) -> Labels:
        """Return the zone that a name is in, in lower case; empty when it is in none of the agent's."""
        zones = map(labels_of, (self.config.domain, self.config.alt_domain))
        for zone in sorted(zones, key=len, reverse=True):  # One may be in the other.
            if zone and tuple(label.lower() for label in name[-len(zone) :]) == zone:
                return zone
        return ()

    def _soa_record(self, zone: Labels) -> RR:
        soa = self.config.dns.soa
        self.second = self.second or int(time.time())
        return records.soa_record(zone or self._domain, self.second, soa.refresh, soa.retry, soa.expire, soa.min_ttl)

    def _add_negative_answer(self, reply: Reply, zone: Labels, exists: bool = False) -> None:
        if not exists:
            reply.rcode = RCODE.NXDOMAIN
        reply.authority.append(self._soa_record(tuple(label.lower() for label in zone)))

    async def _add_name_servers(self, reply: Reply, zone: Labels, section: list[RR]) -> None:
        ttl = int(self.config.dns.node_ttl)
        instances = await self._read_instances("consul", "", self.config.datacenter)
        for instance in instances[:3]:
            assert instance.node is not None
            target = records.node_name(instance.node, zone)
            if not target:
                continue
            section.append(records.ns_record(zone, target, ttl))
            address = records.address_record(target, instance.node.address, ttl)
            reply.additional.extend([address] if address is not None else [])

    # Names in a zone

    async def _resolve_name(self, reply: Reply, ask: _Lookup) -> None:
        labels = ask.name[: len(ask.name) - len(ask.zone)]
        asked = names.parse([label.decode("utf-8", "replace") for label in labels], self.config.datacenter)
        if asked.kind == "node":
            await self._resolve_node(reply, ask, asked)
        elif asked.kind in ("service", "connect", "ingress", "api-gateway"):
            if not asked.name:
                reply.rcode = RCODE.SERVFAIL
                return
            instances = await self._read_instances(asked.name, asked.tag, asked.datacenter, asked.kind, asked.peer)
            if asked.port:
                instances = records.at_port(instances, asked.port)
                if not instances and asked.instead:
                    instances = await self._read_instances(asked.name, asked.instead, asked.datacenter, peer=asked.peer)
            random.shuffle(instances)
            await self._add_instances(reply, ask, instances, self._service_ttl(asked.name))
        elif asked.kind == "query":
            await self._resolve_prepared_query(reply, ask, asked)
        elif asked.kind == "addr":
            self._resolve_hex_address(reply, ask, asked.name)
        elif asked.kind == "virtual":
            await self._resolve_virtual_ip(reply, ask, asked)
        elif asked.kind == "apex":
            self._add_negative_answer(reply, self._domain)
        elif asked.kind != "empty":
            self._add_negative_answer(reply, ask.zone)

    async def _follow(self, host: Labels, ask: _Lookup) -> list[RR]:
        """Return the records of a host name that is registered in place of an address."""
        if ask.aliases <= 0:
            return []
        zone = self._find_zone(host)
        if not zone:
            self.lasts = False
            return await recursors.addresses(host, ask.kind, self.config)
        reply = Reply()
        try:
            await self._resolve_name(reply, ask.of(host, host[-len(zone) :]))
        except RpcError as error:
            self.lasts = False
            log.warning("cannot follow %s: %s", text_of(host), error.text)
        return reply.answers

    async def _resolve_node(self, reply: Reply, ask: _Lookup, asked: names.Asked) -> None:
        dns, kind = self.config.dns, ask.kind
        args = NodeSpecificRequest(
            node=asked.name.lower(), datacenter=asked.datacenter, allow_stale=dns.allow_stale, peer_name=asked.peer
        )
        rpc_reply = await self._read("Catalog.NodeServices", args)
        if rpc_reply.node_services is None or rpc_reply.node_services.node is None:
            self._add_negative_answer(reply, ask.zone)
            return
        node = rpc_reply.node_services.node
        ttl = int(dns.node_ttl)
        record = records.address_record(ask.name, records.node_address(node, kind), ttl)
        if record is not None and kind in ("A", "AAAA", "ANY"):
            alias = record.rtype == QTYPE.CNAME
            if alias or kind in ("ANY", QTYPE.get(record.rtype)):
                reply.answers.append(record)
            if alias:
                reply.answers.extend(await self._follow(record.rdata.label.label, ask))
        meta = records.meta_records(ask.name, node, ttl)
        if kind in ("ANY", "TXT"):
            reply.answers.extend(meta)
        elif kind in ("A", "AAAA") and dns.enable_additional_node_meta_txt:
            reply.additional.extend(meta)

    def _resolve_hex_address(self, reply: Reply, ask: _Lookup, text: str) -> None:
        if len(text) // 2 not in (4, 16):
            return  # There is no such address, but Consul does not say so.
        try:
            address = ipaddress.ip_address(bytes.fromhex(text))
        except ValueError:
            self._add_negative_answer(reply, ask.zone)
            return
        record = records.ip_record(ask.name, address, int(self.config.dns.node_ttl))
        section = reply.answers if ask.kind in ("ANY", QTYPE.get(record.rtype)) else reply.additional
        section.append(record)

    async def _resolve_virtual_ip(self, reply: Reply, ask: _Lookup, asked: names.Asked) -> None:
        args = ServiceSpecificRequest(
            service_name=asked.name,
            datacenter=asked.datacenter,
            allow_stale=self.config.dns.allow_stale,
            peer_name=asked.peer,
        )
        address = await self._caller.call("Catalog.VirtualIPForService", args)
        record = records.address_record(ask.name, address, 0) if address else None
        if record is not None:
            reply.answers.append(record)

    # Services

    async def _read_instances(
        self, name: str, tag: str, datacenter: str, served_by: str = "service", peer: str = ""
    ) -> list[CheckServiceNode]:
        """Return the healthy instances of a service, or of its "connect" proxies, "ingress" or "api-gateway"s."""
        dns = self.config.dns
        args = ServiceSpecificRequest(
            # The catalog ignores case, so all spellings of a name are one read. ACL rules for mesh services do not.
            service_name=name.lower() if served_by == "service" else name,
            connect=served_by == "connect",
            # Servers of earlier releases ignore the kind, and know of no API gateways.
            ingress=served_by in ("ingress", "api-gateway"),
            service_kind=served_by if served_by == "api-gateway" else "",
            service_tags=[tag.lower()] if tag else None,
            tag_filter=bool(tag),
            datacenter=datacenter,
            allow_stale=dns.allow_stale,
            peer_name=peer,
        )
        if dns.use_cache and self._cache is not None:
            cached_reply = await self._read_cache("Health.ServiceNodes", args)
            return [row for row in cached_reply.nodes or () if self._is_healthy(row)]
        reply = await self._read("Health.ServiceNodes", args)
        if reply.refused:
            raise RpcError(PERMISSION_DENIED)
        return [row for row in reply.nodes or () if self._is_healthy(row)]

    async def _read(self, method: str, args: Query) -> Any:
        """Read from any server if that is allowed; from the leader if the reply may be older than `max_stale`."""
        max_stale = self.config.dns.max_stale
        try:
            reply = await self._caller.call(method, args)
            if not args.allow_stale or reply.last_contact <= max_stale * SECOND:
                return reply
        except RpcError as error:  # It does not tell its age.
            if not (args.allow_stale and error.contains(QUERY_NOT_FOUND) and max_stale < _ANY_AGE):
                raise
        return await self._caller.call(method, msgspec.structs.replace(args, allow_stale=False))

    def _is_healthy(self, instance: CheckServiceNode) -> bool:
        statuses = {check.status for check in instance.checks or ()}
        return "critical" not in statuses and not (self.config.dns.only_passing and statuses - {"passing"})

    async def _read_cache(self, method: str, args: ServiceSpecificRequest | PreparedQueryExecuteRequest) -> Any:
        """Read through the agent's cache. Raises _CacheReadError when that has no reply and cannot get one."""
        assert self._cache is not None
        self.lasts = False
        config = self.config
        try:
            if isinstance(args, ServiceSpecificRequest):
                result = await self._cache.fresh(method, args, config.default_query_time, config.max_query_time)
            else:
                result = await self._cache.plain(method, args, CacheControl(config.dns.cache_max_age or None))
        except RpcError as error:
            raise _CacheReadError(error.text) from None
        if config.translate_wan_addrs:
            return translated(result.reply, config.datacenter, for_dns=True)
        return result.reply

    def _service_ttl(self, name: str) -> int:
        ttls = {key.lower(): ttl for key, ttl in self.config.dns.service_ttl.items()}
        name = name.lower()
        if name in ttls:
            return int(ttls[name])
        wildcards = [key for key in ttls if key.endswith("*") and name.startswith(key[:-1])]
        return int(ttls[max(wildcards, key=len)]) if wildcards else 0

    async def _resolve_prepared_query(self, reply: Reply, ask: _Lookup, asked: names.Asked) -> None:
        config = self.config
        reply.subnet_scope = True
        args = PreparedQueryExecuteRequest(
            query_id_or_name=asked.name,
            datacenter=asked.datacenter,
            allow_stale=config.dns.allow_stale,
            agent=QuerySource(node=config.node_name, datacenter=config.datacenter),
            source=QuerySource(ip=ask.client),
        )
        try:
            if config.dns.use_cache and self._cache is not None:
                rpc_reply = await self._read_cache("PreparedQuery.Execute", args)
            else:
                rpc_reply = await self._read("PreparedQuery.Execute", args)
        except RpcError as error:
            if not error.contains(QUERY_NOT_FOUND):
                raise
            self._add_negative_answer(reply, ask.zone)
            return
        ttl = self._service_ttl(rpc_reply.service)
        if rpc_reply.dns.ttl:
            try:
                ttl = parse_duration(rpc_reply.dns.ttl) // SECOND
            except DurationError:
                log.warning("ignored the invalid TTL of a prepared query: query=%s", asked.name)
        await self._add_instances(reply, ask, list(rpc_reply.nodes or ()), ttl)

    async def _add_instances(self, reply: Reply, ask: _Lookup, found: list[CheckServiceNode], ttl: int) -> None:
        """Answer with instances, in the given order."""
        if not found:
            self._add_negative_answer(reply, ask.zone)
            return
        self.shuffled = len(found) > 1
        dns = self.config.dns
        limit = sizes.most_answers(ask.size, ask.udp, dns.udp_answer_limit) + 1  # One more shows that some were cut.
        if ask.kind == "SRV":
            for srv in records.srv_records(ask.name, found, ttl, ask.zone, limit):
                reply.answers.append(srv.record)
                if srv.address is not None:
                    reply.additional.append(srv.address)
                else:
                    reply.additional.extend(await self._host_records(srv.target, ask, ttl))
                if dns.enable_additional_node_meta_txt:
                    name = records.node_name(srv.node, ask.zone)
                    reply.additional.extend(records.meta_records(name, srv.node, ttl))
                await _yield_periodically(reply)
            return
        limit = min(limit, dns.a_record_limit or limit)
        for record in records.address_records(ask.name, found, ask.kind, ttl, limit):
            reply.answers.append(record)
            if record.rtype == QTYPE.CNAME:
                reply.answers.extend(await self._host_records(record.rdata.label.label, ask, ttl))
            await _yield_periodically(reply)
        if not reply.answers:
            self.shuffled = False
            self._add_negative_answer(reply, ask.zone, exists=True)

    async def _host_records(self, host: Labels, ask: _Lookup, ttl: int) -> list[RR]:
        """Return the address records of an instance's host name, with the TTL of the instance's own."""
        host_records = [record for record in await self._follow(host, ask) if record.rtype in _ADDRESS_TYPES]
        for record in host_records:
            record.ttl = ttl
        return host_records

    # Reverse look-ups and recursion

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
        for node in nodes_reply.nodes or ():
            if is_same_ip(node.address, address) and (target := records.node_name(node, zone)):
                reply.answers.append(records.ptr_record(name, target))
                return True
        args = ServiceSpecificRequest(service_address=address, datacenter=datacenter, allow_stale=allow_stale)
        try:
            services_reply = await self._read("Catalog.ServiceNodes", args)
        except RpcError:
            return False
        for row in services_reply.service_nodes or ():
            if is_same_ip(row.service_address, address):
                target = (*labels_of(row.service_name), b"service", *labels_of(datacenter), *zone)
                if wire.fits(target):
                    reply.answers.append(records.ptr_record(name, target))
        return bool(reply.answers)

    async def _recurse(self, reply: Reply, packet: bytes, udp: bool, otherwise: int) -> bytes | None:
        """Return the recursors' response; without recursors, set the status `otherwise`."""
        self.lasts = reply.authoritative = reply.edns = False
        if not self.config.recursors:
            reply.rcode = otherwise
            reply.recursion_available = otherwise == RCODE.SERVFAIL
            return None
        response = await recursors.pass_on(packet, self.config, udp)
        if response is None:
            reply.rcode = RCODE.SERVFAIL
        return response


def _reverse_address(labels: list[str]) -> str | None:
    try:
        if labels[-2] == "in-addr":
            return str(ipaddress.IPv4Address(".".join(reversed(labels[:-2]))))
        return str(ipaddress.IPv6Address(bytes.fromhex("".join(reversed(labels[:-2])))))
    except ValueError:
        return None


async def _yield_periodically(reply: Reply) -> None:
    """Yield to the event loop after every `MANY` answers."""
    if len(reply.answers) % MANY == 0:
        await asyncio.sleep(0)
