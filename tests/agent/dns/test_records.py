"""Which records are returned, and their contents."""

from collections import Counter
from typing import Any

import pytest
from dnslib import QTYPE, DNSRecord

from agent.config.settings import Config, DnsConfig
from agent.dns.answer import Resolver
from agent.dns.records import meta_records, weight_of
from agent.dns.rotation import Endpoint, Rotation
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService, Weights
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer


class Here:
    """A single server with a node n1 that runs web."""

    def __init__(self) -> None:
        self.server = FakeServer()

    async def call(self, method: str, args: Any) -> Any:
        return await dispatch(self.server, method, args)


async def response(name: str, kind: str = "A", **config: Any) -> DNSRecord:
    here = Here()
    service = NodeService(service="web", id="web", port=80)
    await here.server.call("Catalog.Register", node="n1", address="10.0.0.1", service=service)
    packet = bytes(DNSRecord.question(name, kind).pack())
    answer = (await Resolver(here, Config("n1", **config)).resolve(packet, True, "127.0.0.1")).packet
    assert answer is not None
    return DNSRecord.parse(answer)


@pytest.mark.parametrize(
    "name", ["web.service.inner.dc1.test", "web.service.dc1.inner.dc1.test", "web.service.dc1.test"]
)
@pytest.mark.parametrize("domains", [("dc1.test", "inner.dc1.test"), ("inner.dc1.test", "dc1.test")])
async def test_one_domain_may_be_nested_in_the_other(name: str, domains: tuple[str, str]) -> None:
    found = await response(name, domain=domains[0], alt_domain=domains[1])
    assert [str(row.rdata) for row in found.rr] == ["10.0.0.1"]


@pytest.mark.parametrize("key", ["web", "WEB", "We*"])
async def test_ttls_are_looked_up_by_lowercase_name(key: str) -> None:
    found = await response("Web.service.consul", dns=DnsConfig(service_ttl={"*": 7, key: 11}))
    assert [row.ttl for row in found.rr] == [11]


def test_attribute_names_in_txt_records_are_escaped() -> None:
    meta = {"a=b": "c=d", "e`": "f", " g ": "h", "rfc1035-x": "i=j"}
    found = [row.data[1:] for row in meta_records((b"n1",), Node(meta=meta), 0)]
    assert found == [b"` g` =h", b"a`=b=c=d", b"e``=f", b"i=j"]


def test_oversized_meta_is_dropped_without_affecting_other_records() -> None:
    meta = {"a": "x" * 70_000, "b": "y" * 300, "rfc1035-c": ""}
    found = [row.data for row in meta_records((b"n1",), Node(meta=meta), 0)]
    assert found == [b"\xffb=" + b"y" * 253 + b"\x2f" + b"y" * 47, b"\0"]


@pytest.mark.parametrize("count", [2, 3, 10, 100])
def test_each_instance_is_at_each_position_equally_often(count: int) -> None:
    nodes = [Node(node=f"n{number}", address=f"10.0.0.{number}") for number in range(count)]
    nodes += [Node(node="twin", address="10.0.0.1"), Node(node="six", address="::1")]
    rotation = Rotation([Endpoint(CheckServiceNode(node=node, service=NodeService())) for node in nodes], QTYPE.A)
    orders = [[endpoint.identity[0] for endpoint in rotation.order(turn, count)] for turn in range(rotation.turns)]
    for position in zip(*orders, strict=True):
        assert Counter(position) == {f"n{number}": rotation.turns // count for number in range(count)}
    assert count < 10 or orders[0] != [f"n{number}" for number in range(count)]


@pytest.mark.parametrize(("statuses", "weight"), [((), 7), (("passing", "warning"), 3), (("warning", "critical"), 0)])
def test_the_worst_check_gives_the_weight(statuses: tuple[str, ...], weight: int) -> None:
    checks = [HealthCheck(status=status) for status in statuses]
    assert weight_of(CheckServiceNode(service=NodeService(weights=Weights(7, 3)), checks=checks)) == weight
