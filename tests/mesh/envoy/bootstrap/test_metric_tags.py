"""Tags of Envoy's metrics. Envoy finds them as `tags_of` does, which the recorded meshes (`metrics/`) check."""

import re

import pytest

from mesh.envoy.bootstrap.config import Address, Bootstrap, compose_bootstrap
from tests.mesh.snapshot.world import TRUST

END = f"{TRUST}.upstream_cx_total"


def tags_of(
    metric: str,
    whole_host: bool = False,
    old: bool = False,
    for_others: bool = False,
    hosts_namespaces: bool = False,
    **settings,
) -> tuple[str, dict[str, str]]:
    """What is left of a metric's name, and the tags found in it."""
    agent = Address("127.0.0.1", 1)
    wanted = Bootstrap("shop-sidecar-proxy", "shop", "dc1", agent, agent, whole_host=whole_host, old_tags=old)
    wanted = wanted._replace(for_others=for_others, hosts_namespaces=hosts_namespaces, settings=settings)
    found, taken = {}, set()
    for tag in compose_bootstrap(wanted)["stats_config"]["stats_tags"]:
        match = re.search(tag.get("regex", "$^"), metric)
        if match is not None:
            found[tag["tag_name"].removeprefix("consul.")] = match[min(2, match.re.groups)] or ""
            taken |= set(range(*match.span(1)))
    return "".join(letter for at, letter in enumerate(metric) if at not in taken), found


@pytest.mark.parametrize("whole_host", [False, True])
@pytest.mark.parametrize(
    ("name", "service", "subset", "variant"),
    [
        ("web.default.dc2.internal", "web", "", ""),
        ("v1.web.default.dc2.internal", "web", "v1", ""),
        ("default.default.dc2.internal", "default", "", ""),
        ("failover-target~web.default.dc2.internal", "web", "", "failover-target"),
        ("failover-target~9a~v1.web.default.dc2.internal", "web", "v1", "failover-target~9a"),
        ("passthrough~10-0-0-1.web.default.dc2.internal", "web", "10-0-0-1", ""),
    ],
)
def test_a_cluster_is_named_level_by_level(
    name: str, service: str, subset: str, variant: str, whole_host: bool
) -> None:
    left, found = tags_of(f"cluster.{'shop-sidecar-proxy~' * whole_host}{name}.{END}", whole_host)
    target = name.removeprefix("passthrough~").removesuffix(".internal")
    assert found == {
        "destination.custom_hash": variant,
        "destination.service_subset": subset,
        "destination.service": service,
        "destination.namespace": "default",
        "destination.partition": "",
        "destination.datacenter": "dc2",
        "destination.routing_type": "internal",
        "destination.trust_domain": TRUST.removesuffix(".consul"),
        "destination.target": target,
        "destination.full_target": f"{target}.internal.{TRUST.removesuffix('.consul')}",
        **({"source.service": "shop"} if whole_host else {}),
    }
    assert left == f"cluster.{'passthrough~' * name.startswith('pass')}upstream_cx_total"


def test_legacy_dashboard_tags_are_present_alongside_the_others() -> None:
    left, found = tags_of(f"cluster.passthrough~web.default.dc1.internal.{END}", old=True)
    old = {name: value for name, value in found.items() if "." not in name}
    assert left == "cluster.upstream_cx_total"
    assert old["custom_hash"] == "passthrough"
    assert (old["service"], old["target"]) == ("web", "passthrough~web.default.dc1")


def test_a_service_of_a_peer_has_its_name() -> None:
    left, found = tags_of(f"cluster.web.default.east.external.{END}")
    assert left == "cluster.upstream_cx_total"
    assert (found["destination.service"], found["destination.peer"]) == ("web", "east")
    assert "destination.datacenter" not in found


@pytest.mark.parametrize(
    ("owner", "source"),
    [
        ("default/prod/shop-sidecar-proxy", {"source.service": "shop", "source.namespace": "prod"}),
        ("shop-sidecar-proxy", {"source.service": "shop"}),
    ],
)
def test_an_envoy_for_a_host_tags_the_namespaces_of_both_sides(owner: str, source: dict[str, str]) -> None:
    left, found = tags_of(f"cluster.{owner}~v1.web.staging.dc1.internal.{END}", True, hosts_namespaces=True)
    assert left == "cluster.upstream_cx_total"
    assert {name: value for name, value in found.items() if name.startswith("source.")} == source
    assert [found[f"destination.{name}"] for name in ("service_subset", "service", "namespace")] == [
        "v1",
        "web",
        "staging",
    ]


def test_listeners_of_upstreams_are_named_too() -> None:
    left, found = tags_of("tcp.upstream.web.default.default.dc1.downstream_cx_total")
    assert left == "tcp.upstream.downstream_cx_total"
    assert found == {
        "upstream.service": "web",
        "upstream.datacenter": "dc1",
        "upstream.namespace": "default",
        "upstream.partition": "default",
    }
    left, found = tags_of("http.shop~upstream_peered.web.default.east.downstream_cx_total", whole_host=True)
    assert found["upstream.peer"] == "east"
    assert found["source.service"] == "shop"


@pytest.mark.parametrize(
    "name", ["local_app.circuit_breakers.default.rq_open", f"server.dc1.peering.{END}", f"dc2.internal.{END}"]
)
def test_other_clusters_have_no_tags(name: str) -> None:
    assert tags_of(f"cluster.{name}", old=True) == (f"cluster.{name}", {})


@pytest.mark.parametrize("old", [False, True])
@pytest.mark.parametrize(
    "name",
    [
        f"cluster.web.default.dc2.internal.{END}",
        f"cluster.failover-target~v1.web.default.dc2.internal.{END}",
        f"cluster.passthrough~web.default.dc1.internal.{END}",
        f"cluster.web.default.east.external.{END}",
        f"cluster.web.prod.dc2.internal.{END}",
        f"cluster.v1.web.default-2.dc2.internal.{END}",
        f"cluster.web.prod.east.external.{END}",
        "tcp.upstream.web.default.default.dc1.downstream_cx_total",
        f"cluster.dc2.internal.{END}",
    ],
)
def test_the_printed_expressions_extract_the_same_tags(name: str, old: bool) -> None:
    assert tags_of(name, old=old, for_others=True) == tags_of(name, old=old)


@pytest.mark.parametrize("whole_host", [False, True])
def test_envoy_can_sort_every_expression_of_the_short_set_by_its_first_word(whole_host) -> None:
    agent = Address("127.0.0.1", 1)
    wanted = Bootstrap("p", "shop", "dc1", agent, agent, whole_host=whole_host)
    tags = compose_bootstrap(wanted._replace(settings={"envoy_short_stats_tags": True}))["stats_config"]
    assert all(re.match(r"\^\w+\\\.", tag["regex"]) for tag in tags["stats_tags"] if "regex" in tag)


@pytest.mark.parametrize(
    "name",
    [
        f"cluster.failover-target~v1.web.default.dc2.internal.{END}",
        f"cluster.passthrough~web.default.dc1.internal.{END}",
        f"cluster.web.prod.east.external.{END}",
        "tcp.upstream.web.default.default.dc1.downstream_cx_total",
        "http.upstream_peered.web.default.east.downstream_cx_total",
    ],
)
def test_the_short_set_leaves_the_same_names_and_some_of_the_same_tags(name: str) -> None:
    (left, tags), (all_left, all_tags) = tags_of(name, old=True, envoy_short_stats_tags="true"), tags_of(name, old=True)
    assert left == all_left and tags.items() <= all_tags.items()
    assert len(tags) == (3 if name.startswith("cluster") else 1)


def test_a_flag_that_is_no_boolean_keeps_no_proxy_from_starting() -> None:
    name = "http.upstream.web.default.default.dc1.downstream_rq_total"
    assert tags_of(name, envoy_short_stats_tags="short") == tags_of(name)
