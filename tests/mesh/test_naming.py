"""The mesh's names are spelled as Consul spells them, and in one module."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh import naming
from model.structs.catalog import ServiceRef
from tests.support.sampling import sample_files
from tests.support.sources import list_sources

ROOT = Path(__file__).parents[2]
DOMAIN = "1234.consul"


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (naming.service_uri(ServiceRef("a/b"), "dc1", DOMAIN), "spiffe://1234.consul/ns/default/dc/dc1/svc/a%2Fb"),
        (naming.service_sni(ServiceRef("web"), "dc1", DOMAIN, subset="v2"), "v2.web.default.dc1.internal.1234.consul"),
        (
            naming.destination_sni(ServiceRef("db"), "10.0.0.1", "dc1", DOMAIN),
            "10-0-0-1.db.default.dc1.internal.1234.consul",
        ),
        (naming.peered_sni(ServiceRef("web"), "west", DOMAIN), "web.default.default.west.external.1234.consul"),
        (naming.peer_cluster(ServiceRef("web"), "west", DOMAIN), "web.default.west.external.1234.consul"),
        (naming.peering_server_name("dc1", DOMAIN), "server.dc1.peering.1234.consul"),
        (naming.server_node_name("s1", "dc1", "consul"), "s1.server.dc1.consul"),
        (
            naming.virtual_dns_name(ServiceRef("web"), "dc1", "consul"),
            "web.virtual.default.ns.default.ap.dc1.dc.consul",
        ),
        (naming.chain_node_name(ServiceRef("web"), ""), "web.default.default:"),
        (naming.target_id(ServiceRef("web"), "v2", "dc1", "", None), "v2.web.default.default.dc1"),
        (naming.target_id(ServiceRef("web"), "", "dc1", "west", "admin"), "web.default.default.external.west:admin"),
        (naming.cluster_variant("web", "", "admin"), "admin~web"),
        (naming.cluster_variant("web", "f8", "admin"), "f8-admin~web"),
        (naming.cluster_variant("web", "", ""), "web"),
        (naming.direct_cluster("web", "admin"), "passthrough~admin.web"),
        (naming.upstream_label("web", True, "Admin", "", "dc2"), "prepared_query:web?port=admin&dc=dc2"),
        (naming.plain_routes(naming.public_routes("admin")), "public_listener.plain~public_listener.admin"),
        (naming.exposed_listener("/a/b/", "10.0.0.1", 80), "exposed_path_a_b:10.0.0.1:80"),
        (naming.exposed_routes("/a/b/", 80), "exposed_path_filter_a_b_80"),
        (naming.upstream_stats(ServiceRef("web"), "dc1"), "upstream.web.default.default.dc1"),
        (naming.peered_upstream_stats(ServiceRef("web"), "west"), "upstream_peered.web.default.west"),
    ],
)
def test_names_keep_their_spelling(name, expected):
    assert name == expected


def test_the_namespace_takes_its_own_place_in_each_name():
    assert naming.service_uri(ServiceRef("web", "prod"), "dc1", DOMAIN) == "spiffe://1234.consul/ns/prod/dc/dc1/svc/web"
    assert naming.service_sni(ServiceRef("web", "prod"), "dc1", DOMAIN) == "web.prod.dc1.internal.1234.consul"
    assert naming.peered_sni(ServiceRef("web", "prod"), "west", DOMAIN) == "web.prod.default.west.external.1234.consul"
    assert naming.upstream_stats(ServiceRef("web", "prod"), "dc1") == "upstream.web.prod.default.dc1"


def test_labels_differ_between_all_namespaces_and_names():
    services = [("db", ""), ("db", "prod"), ("prod/db", ""), ("default/prod/db", ""), ("default/default/prod/db", "")]
    labels = [naming.service_label(*service) for service in services]
    assert labels[:3] == ["db", "default/prod/db", "prod/db"]
    assert len(set(labels)) == len(services)
    assert naming.service_in_stats(naming.upstream_stats(ServiceRef("db", "prod"), "dc1")) == labels[1]
    assert naming.service_in_stats(naming.peered_upstream_stats(ServiceRef("db", "prod"), "west")) == labels[1]


def test_a_service_pattern_matches_only_that_service_in_its_namespace_and_trust_domain():
    pattern = re.compile(naming.service_pattern(DOMAIN, naming.name_pattern("a.b")))
    assert pattern.fullmatch(naming.service_uri(ServiceRef("a.b"), "dc2", DOMAIN))
    assert not pattern.fullmatch(naming.service_uri(ServiceRef("axb"), "dc2", DOMAIN))
    assert not pattern.fullmatch(naming.service_uri(ServiceRef("a.b", "prod"), "dc2", DOMAIN))
    assert not pattern.fullmatch(naming.service_uri(ServiceRef("a.b"), "dc2", "1234xconsul"))


def test_parts_are_found_in_the_names_that_were_made_from_them():
    assert naming.peer_in_sni(naming.peered_sni(ServiceRef("web"), "west", DOMAIN)) == "west"
    assert naming.peer_in_sni("web.example.com") is None
    assert naming.service_in_stats(naming.upstream_stats(ServiceRef("web"), "dc1")) == "web"
    assert naming.listener_label(naming.listener_name("prepared_query:web", "127.0.0.1", 80)) == "prepared_query:web"
    assert naming.upstream_in_label(naming.upstream_label("web", False, "", "west", "")) == "web"
    assert naming.owner_of(naming.owned_name(naming.owner_name("a~b.c"), "udp~web")) == "a_b_c"
    assert [naming.local_cluster_port(naming.local_cluster_name(port)) for port in ("", "admin")] == ["", "admin"]
    assert naming.local_cluster_port("local_apples") is None


_PART_OF_A_NAME = re.compile(
    r"(\.|\\\.|/ns/)default\b|^default[./_]\{|^default\.default|spiffe://.|\}\.(in|ex)ternal\.|\}~\{|^\w+~\{"
    r"|^(upstream|upstream_peered|server)\.\{|^(public_listener|outbound_listener|local_app|exposed_path|ingress_upstream)"
)


def list_texts(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the strings of a module other than docstrings, with `{}` for the fields of format strings."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            yield node.lineno, node.value


def test_no_other_module_formats_a_name():
    folders = "mesh connect_proxy server agent/proxies agent/security agent/http agent/cli kubernetes_controller/nodes"
    found = {
        f"{path.relative_to(ROOT)}:{line}"
        for path in (ROOT / "mesh/naming.py", *sample_files(list_sources(*folders.split())))
        for line, text in list_texts(path)
        if " " not in text and _PART_OF_A_NAME.search(text)
    }
    own = {place for place in found if place.startswith("mesh/naming.py:")}
    assert len(own) > 10
    assert found - own == set()


@pytest.mark.parametrize("spelling", ["a:b%20c", "a%3Ab%20c"], ids=["consul", "lictor"])
def test_rules_match_a_name_whichever_program_has_escaped_it(spelling):
    uri = f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/{spelling}"
    assert re.fullmatch(naming.service_pattern(DOMAIN, naming.name_pattern("a:b c")), uri)
    assert uri.endswith(tuple(naming.service_suffixes("a:b c")))
