"""Parsing of names under the domain."""

import pytest

from agent.dns.names import Asked, parse


@pytest.mark.parametrize(
    ("name", "asked"),
    [
        ("", Asked("apex")),
        ("web", Asked("")),
        ("service", Asked("")),
        ("web.service", Asked("service", "web", "", "dc1")),
        ("v1.Web.service.DC2", Asked("service", "Web", "v1", "dc2")),
        ("a.b.web.service", Asked("service", "web", "a.b", "dc1")),
        ("Metrics.port.web.service", Asked("service", "web", "", "dc1", port="metrics", instead="Metrics.port")),
        (
            "v1.metrics.port.web.service.dc2",
            Asked("service", "web", "v1", "dc2", port="metrics", instead="v1.metrics.port"),
        ),
        ("_metrics._tcp.web.service", Asked("service", "web", "", "dc1", port="metrics")),
        ("port.web.service", Asked("service", "web", "port", "dc1")),
        ("web.service.a.b", Asked("")),
        ("web.service.DC2.dc", Asked("service", "web", "", "dc2")),
        ("v1.web.service.dc2.dc", Asked("service", "web", "v1", "dc2")),
        ("a.node.dc2.dc", Asked("node", "a", "", "dc2")),
        ("web.connect.dc2.dc", Asked("connect", "web", "", "dc2")),
        ("find.query.dc2.dc", Asked("")),
        ("web.service.East.peer", Asked("service", "web", "", "dc1", peer="east")),
        ("web.service.ns1.ns.dc1.dc", Asked("")),
        ("_web._tcp.service", Asked("service", "web", "", "dc1")),
        ("_web._udp.service", Asked("service", "web", "udp", "dc1")),
        ("_web._Amqp.dc2", Asked("service", "web", "Amqp", "dc2")),
        ("_web._tcp", Asked("service", "web", "", "dc1")),
        ("_find._tcp.query", Asked("query", "find", "", "dc1")),
        ("_a.b._any.query.dc2", Asked("query", "a.b", "", "dc2")),
        ("_find.tcp.query", Asked("query", "_find.tcp", "", "dc1")),
        ("_find.query", Asked("query", "_find", "", "dc1")),
        ("_web._tcp.connect", Asked("")),
        ("_web._tcp.node", Asked("empty")),
        ("x.web.connect", Asked("connect", "web", "", "dc1")),
        ("web.api-gateway", Asked("api-gateway", "web", "", "dc1")),
        ("web.api-gateway.dc2", Asked("api-gateway", "web", "", "dc2")),
        ("dotted.name.query.dc1", Asked("query", "dotted.name", "", "dc1")),
        ("a.b.node", Asked("node", "a.b", "", "dc1")),
        ("C000020A.addr.dc2", Asked("addr", "c000020a", "", "dc2")),
        ("c000020a.addr.dc1.dc", Asked("addr", "c000020a", "", "dc1")),
        ("x.c000020a.addr", Asked("")),
        ("x.web.virtual", Asked("virtual", "web", "", "dc1")),
        ("web.virtual.Other", Asked("virtual", "web", "", "dc1", peer="other")),
        ("web.virtual.other.peer", Asked("virtual", "web", "", "dc1", peer="other")),
        ("virtual", Asked("")),
    ],
)
def test_names_are_parsed_into_lookups(name: str, asked: Asked) -> None:
    assert parse(name.split(".") if name else [], "dc1") == asked
