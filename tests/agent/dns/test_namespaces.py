"""Names with namespaces: how they are parsed, and what they find."""

from types import SimpleNamespace
from typing import Any

import pytest
from dnslib import RCODE, DNSRecord

from agent.config.settings import Config, DnsConfig
from agent.dns.grpc import _find_namespace
from agent.dns.names import ParsedName, parse, parse_with_namespaces, service_suffix
from agent.dns.packet_cache import PacketCache
from model.commands import CommandType, encode_command
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.queries import PreparedQuery, QueryTemplateOptions, ServiceQuery
from rpc.grpc.status import CallError
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import put
from tests.support.namespaces import create_command

WEB = ParsedName("service", "web", "", "dc1", namespace="shop")
MISSING = ParsedName("")


@pytest.mark.parametrize(
    ("name", "parsed"),
    [
        ("web.service.shop.ns", WEB),
        ("web.service.SHOP.Ns.default.ap", WEB),
        ("v1.web.service.shop.ns.default.ap.dc2.dc", WEB._replace(tag="v1", datacenter="dc2")),
        ("web.service.dc2.dc.shop.ns", WEB._replace(datacenter="dc2")),
        ("web.service.default.ap", WEB._replace(namespace="")),
        ("v1.web.service.shop.dc2", WEB._replace(tag="v1", datacenter="dc2")),
        ("_web._v1.service.shop.ns", WEB._replace(tag="v1")),
        ("_admin._tcp.web.service.shop.ns", WEB._replace(port="admin", fallback_tag="_admin._tcp")),
        ("web.service.shop.ns.east.peer", WEB._replace(peer="east")),
        ("web.service.ingress.ns", WEB._replace(namespace="ingress")),
        ("web.connect.shop.ns", WEB._replace(kind="connect")),
        ("web.ingress.shop.dc1", WEB._replace(kind="ingress")),
        ("web.api-gateway.shop.ns", WEB._replace(kind="api-gateway")),
        ("web.virtual.shop.ns", WEB._replace(kind="virtual")),
        ("web.virtual.shop.ns.dc2.dc", WEB._replace(kind="virtual", datacenter="dc2")),
        ("web.virtual.shop.east", WEB._replace(kind="virtual", peer="east")),
        ("web.virtual.shop.ns.default.ap.east.peer", WEB._replace(kind="virtual", peer="east")),
        ("a.node.default.ap.dc2.dc", ParsedName("node", "a", "", "dc2")),
        ("a.node.shop.ns", MISSING),
        ("a.query.shop.ns", MISSING),
        ("web.service.shop.ns.other.ap", MISSING),
        ("web.service.*.ns", MISSING),
        ("web.service.*.dc1", MISSING),
        ("web.service.a.ns.b.ns", MISSING),
        ("web.service.shop.ns.dc2.dc.east.peer", MISSING),
        ("service.shop.ns", MISSING),
    ],
)
def test_names_with_a_namespace_are_parsed(name: str, parsed: ParsedName) -> None:
    assert parse_with_namespaces(name.split("."), "dc1") == parsed


@pytest.mark.parametrize(
    "name",
    [
        *("web.service", "web.service.dc2", "web.service.ns", "web.service.dc2.dc", "web.service.east.peer"),
        *("v1.connect.service.dc", "web.virtual.east", "web.virtual.east.peer", "a.node.dc2", "_web._tcp.dc2"),
        *("a.b.query.dc2", "0a000001.addr.dc1", "shop.ns.web.service"),
    ],
)
def test_names_without_a_namespace_keep_their_meaning(name: str) -> None:
    assert parse_with_namespaces(name.split("."), "dc1") == parse(name.split("."), "dc1") != MISSING


@pytest.mark.parametrize("namespace", ["shop", "ns", "ingress", "virtual"])
@pytest.mark.parametrize("datacenter", ["dc2", "peer", "node"])
def test_the_target_of_a_ptr_record_names_its_service(namespace: str, datacenter: str) -> None:
    parsed = parse_with_namespaces(f"web.{service_suffix(namespace, datacenter)}".split("."), "dc1")
    assert parsed == WEB._replace(namespace=namespace, datacenter=datacenter)


class Dns:
    """The DNS of a server with a service `web` in `default`."""

    def __init__(self, **settings: Any) -> None:
        self.server = server = FakeServer()
        config = Config("node1", dns=DnsConfig(**settings))
        self.packets = PacketCache(server.reader, self, str, config, None, lambda: server.fsm.store.namespaces.enabled)

    async def call(self, method: str, args: Any) -> Any:
        return await dispatch(self.server, method, args)

    async def register(self, namespace: str, address: str) -> None:
        if namespace:
            await self.server.raft.propose(create_command(namespace))
        service = NodeService(id="web", service="web", address=address, port=80, namespace=namespace)
        await self.server.call("Catalog.Register", node="n", address="10.9.9.9", service=service)

    async def ask(self, name: str, kind: str = "A") -> list[str] | str:
        packet = bytes(DNSRecord.question(name, kind).pack())
        for _ in range(4):  # Until it is cached.
            response = DNSRecord.parse(self.packets.find(packet) or await self.packets.respond(packet, True, "::1"))
        return sorted(str(row.rdata) for row in response.rr) or str(RCODE[response.header.rcode])


async def test_equal_names_are_answered_by_namespace() -> None:
    dns = Dns()
    await dns.register("", "10.0.0.1")
    assert await dns.ask("web.service.default.ns.consul") == "NXDOMAIN"
    assert await dns.ask("1.0.0.10.in-addr.arpa", "PTR") == ["web.service.dc1.consul."]
    await dns.register("shop", "10.0.0.2")
    assert await dns.ask("web.service.consul") == await dns.ask("web.service.default.ns.consul") == ["10.0.0.1"]
    assert await dns.ask("web.service.shop.ns.consul") == ["10.0.0.2"]
    assert await dns.ask("web.service.shop.dc1.consul", "SRV") == ["1 1 80 0a000002.addr.dc1.consul."]
    assert await dns.ask("web.service.other.ns.consul") == "NXDOMAIN"
    assert await dns.ask("1.0.0.10.in-addr.arpa", "PTR") == ["web.service.default.dc1.consul."]
    assert await dns.ask("2.0.0.10.in-addr.arpa", "PTR") == ["web.service.shop.dc1.consul."]
    await dns.register("shop", "10.0.0.3")
    assert await dns.ask("web.service.shop.ns.consul") == ["10.0.0.3"]


async def test_prefer_namespace_applies_once_namespaces_are_enabled() -> None:
    dns = Dns(prefer_namespace=True)
    await dns.register("", "10.0.0.1")
    assert await dns.ask("web.service.dc1.consul") == ["10.0.0.1"]
    await dns.register("shop", "10.0.0.2")
    assert await dns.ask("web.service.shop.consul") == ["10.0.0.2"]
    assert await dns.ask("web.service.dc1.consul") == "NXDOMAIN"
    assert await dns.ask("n.node.dc1.consul") == ["10.9.9.9"]


async def test_a_template_takes_the_namespace_from_the_name() -> None:
    dns = Dns()
    await dns.register("shop", "10.0.0.2")
    service = ServiceQuery(service="web", namespace="${name.suffix}")
    query = PreparedQuery(name="in-", service=service, template=QueryTemplateOptions(type="name_prefix_match"))
    await dns.server.call("PreparedQuery.Apply", op="create", query=query)
    assert await dns.ask("in-sHop.query.consul") == ["10.0.0.2"]
    assert await dns.ask("in-a_b.query.consul") == "NXDOMAIN"


def test_a_grpc_caller_chooses_its_namespace_by_metadata() -> None:
    def find(**metadata: str) -> str:
        call: Any = SimpleNamespace(metadata={f"x-consul-{key}": value for key, value in metadata.items()})
        return _find_namespace(call)

    assert (find(), find(namespace="shop", partition="default")) == ("default", "shop")
    for metadata in ({"namespace": "*"}, {"partition": "other"}):
        with pytest.raises(CallError):
            find(**metadata)


async def test_a_sameness_group_answers_by_its_name_or_as_the_default() -> None:
    dns = Dns()
    for namespace, address in (("", "10.0.1.1"), ("shop", "10.0.1.2")):
        service = NodeService(id="web", service="web", address=address, namespace=namespace)
        request = RegisterRequest(node="n", address="10.9.9.8", service=service, peer_name="east")
        await dns.server.raft.propose(encode_command(CommandType.REGISTER, request))
    assert await dns.ask("web.service.all.sg.consul") == "NXDOMAIN"
    group = {"Kind": "sameness-group", "Name": "all", "IncludeLocal": True, "Members": [{"Peer": "east"}]}
    await put(dns.server, **group)
    assert (await dns.ask("web.service.All.SG.consul"), await dns.ask("web.service.consul")) == (
        ["10.0.1.1"],
        "NXDOMAIN",
    )
    await put(dns.server, **group, DefaultForFailover=True)
    assert await dns.ask("web.service.consul") == ["10.0.1.1"]
    await dns.register("", "10.0.0.1")
    assert await dns.ask("web.service.consul") == await dns.ask("web.service.all.sg.consul") == ["10.0.0.1"]
    await dns.server.raft.propose(create_command("shop"))
    for name in ("shop.ns", "shop.ns.all.sg", "all.sg.shop.ns.default.ap"):
        assert await dns.ask(f"web.service.{name}.consul") == ["10.0.1.2"]
