"""Parsing of names under the domain."""

import pytest

from agent.dns.names import ParsedName, parse


@pytest.mark.parametrize(
    ("name", "asked"),
    [
        ("", ParsedName("apex")),
        ("web", ParsedName("")),
        ("service", ParsedName("")),
        ("web.service", ParsedName("service", "web", "", "dc1")),
        ("v1.Web.service.DC2", ParsedName("service", "Web", "v1", "dc2")),
        ("a.b.web.service", ParsedName("service", "web", "a.b", "dc1")),
        (
            "Metrics.port.web.service",
            ParsedName("service", "web", "", "dc1", port="metrics", fallback_tag="Metrics.port"),
        ),
        (
            "v1.metrics.port.web.service.dc2",
            ParsedName("service", "web", "v1", "dc2", port="metrics", fallback_tag="v1.metrics.port"),
        ),
        (
            "_metrics._tcp.web.service",
            ParsedName("service", "web", "", "dc1", port="metrics", fallback_tag="_metrics._tcp"),
        ),
        ("port.web.service", ParsedName("service", "web", "port", "dc1")),
        ("web.service.a.b", ParsedName("")),
        ("web.service.DC2.dc", ParsedName("service", "web", "", "dc2")),
        ("v1.web.service.dc2.dc", ParsedName("service", "web", "v1", "dc2")),
        ("a.node.dc2.dc", ParsedName("node", "a", "", "dc2")),
        ("web.connect.dc2.dc", ParsedName("connect", "web", "", "dc2")),
        ("find.query.dc2.dc", ParsedName("")),
        ("web.service.East.peer", ParsedName("service", "web", "", "dc1", peer="east")),
        ("web.service.ns1.ns.dc1.dc", ParsedName("")),
        ("_web._tcp.service", ParsedName("service", "web", "", "dc1")),
        ("_web._udp.service", ParsedName("service", "web", "udp", "dc1")),
        ("_web._Amqp.dc2", ParsedName("service", "web", "Amqp", "dc2")),
        ("_web._tcp", ParsedName("service", "web", "", "dc1")),
        ("_find._tcp.query", ParsedName("query", "find", "", "dc1")),
        ("_a.b._any.query.dc2", ParsedName("query", "a.b", "", "dc2")),
        ("_find.tcp.query", ParsedName("query", "_find.tcp", "", "dc1")),
        ("_find.query", ParsedName("query", "_find", "", "dc1")),
        ("_web._tcp.connect", ParsedName("connect", "_tcp", "", "dc1")),
        ("_web._tcp.node", ParsedName("node", "_web._tcp", "", "dc1")),
        ("x.web.connect", ParsedName("connect", "web", "", "dc1")),
        ("web.api-gateway", ParsedName("api-gateway", "web", "", "dc1")),
        ("web.api-gateway.dc2", ParsedName("api-gateway", "web", "", "dc2")),
        ("dotted.name.query.dc1", ParsedName("query", "dotted.name", "", "dc1")),
        ("a.b.node", ParsedName("node", "a.b", "", "dc1")),
        ("C000020A.addr.dc2", ParsedName("addr", "c000020a", "", "dc2")),
        ("c000020a.addr.dc1.dc", ParsedName("addr", "c000020a", "", "dc1")),
        ("x.c000020a.addr", ParsedName("")),
        ("x.web.virtual", ParsedName("virtual", "web", "", "dc1")),
        ("web.virtual.Other", ParsedName("virtual", "web", "", "dc1", peer="other")),
        ("web.virtual.other.peer", ParsedName("virtual", "web", "", "dc1", peer="other")),
        ("virtual", ParsedName("")),
    ],
)
def test_names_are_parsed_into_lookups(name: str, asked: ParsedName) -> None:
    assert parse(name.split(".") if name else [], "dc1") == asked
