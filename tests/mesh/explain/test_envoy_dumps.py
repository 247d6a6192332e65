"""What `troubleshoot` extracts from the output of an Envoy's admin interface."""

from datetime import UTC, datetime
from typing import Any

import pytest

from mesh.explain.envoy_dumps import Dump, Upstream, check_certificates, check_stats
from mesh.explain.facts import ProxyState

KIND = "type.googleapis.com/envoy.admin.v3."
NOW = datetime(2026, 1, 2, tzinfo=UTC)


def tcp(cluster: str, service: str = "db") -> dict[str, Any]:
    return {"filters": [{"typed_config": {"cluster": cluster, "stat_prefix": f"upstream.{service}.default.dc1"}}]}


def http(routes: str) -> dict[str, Any]:
    settings = {"rds": {"route_config_name": routes}, "stat_prefix": f"upstream.{routes}.default.dc1"}
    return {"filters": [{"typed_config": settings}]}


def at(address: str, chain: dict[str, Any]) -> dict[str, Any]:
    return {"filter_chain_match": {"prefix_ranges": [{"address_prefix": address, "prefix_len": 32}]}, **chain}


def listener(name: str, *chains: dict[str, Any], direction: str = "OUTBOUND") -> dict[str, Any]:
    return {"active_state": {"listener": {"name": name, "traffic_direction": direction, "filter_chains": [*chains]}}}


def dump(**healthy: bool) -> Dump:
    redirected = at("240.0.0.1", http("api")), at("10.0.0.7", tcp("direct", "old"))
    splits = {"weighted_clusters": {"clusters": [{"name": "api1", "weight": 1}, {"name": "api2", "weight": 9}]}}
    aggregate = {"name": "both", "cluster_type": {"typed_config": {"clusters": ["first", "second"]}}}
    config = [
        {"@type": f"{KIND}BootstrapConfigDump", "bootstrap": {"node": {"id": "web-sidecar-proxy"}}},
        {"@type": f"{KIND}ClustersConfigDump", "dynamic_active_clusters": [{"cluster": aggregate}]},
        {
            "@type": f"{KIND}ListenersConfigDump",
            "dynamic_listeners": [
                listener("outbound_listener:127.0.0.1:15001", *redirected),
                listener("outbound_listener:[::1]:15001", *redirected),
                listener("db?dc=dc2:127.0.0.1:5432", tcp("both")),
                listener("public_listener:0.0.0.0:21000", tcp("local_app"), direction="INBOUND"),
            ],
        },
        {
            "@type": f"{KIND}RoutesConfigDump",
            "dynamic_route_configs": [
                {"route_config": {"name": "api", "virtual_hosts": [{"routes": [{"route": splits}]}]}}
            ],
        },
    ]
    statuses = [
        {"name": name, "host_statuses": [{"health_status": {"eds_health_status": "HEALTHY" if well else "UNHEALTHY"}}]}
        for name, well in healthy.items()
    ]
    return Dump({"configs": config}, {"cluster_statuses": [*statuses, {"name": "both"}]})


def test_upstreams_are_listed_once_and_those_with_a_port_first() -> None:
    found = dump()
    assert found.proxy_id == "web-sidecar-proxy"
    assert list(found.upstreams()) == [
        Upstream("db?dc=dc2", (), ("both",)),
        Upstream("api", ("240.0.0.1",), ("api1", "api2"), "api"),
        Upstream("old", ("10.0.0.7",), ("direct",)),
    ]
    assert [one.is_virtual for one in found.upstreams()] == [False, True, False]


def test_each_step_of_the_path_to_an_upstream_is_checked() -> None:
    found = dump(api1=True, api2=False, first=False, second=True)
    explicit, api, old = found.upstreams()
    assert all(line.well for line in found.check_upstream(explicit)), "one of those to fail over to is well"
    lines = list(found.check_upstream(api))
    assert [line.text for line in lines if not line.well] == [
        'No healthy endpoints for cluster "api2" for upstream "api"'
    ]
    assert lines[1].text == 'Route for upstream "api" found'
    assert [line.text for line in found.check_upstream(old) if not line.well] == [
        'No cluster "direct" for upstream "old"'
    ]


@pytest.mark.parametrize(
    ("begins", "ends", "text"),
    [
        ("2026-01-01T00:00:00Z", "2026-01-03T00:00:00Z", "Certificates are valid"),
        ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z", "Certificate has expired at 2026-01-02T00:00:00Z"),
        ("2026-01-03T00:00:00Z", "2026-01-04T00:00:00Z", "Certificate is not valid before 2026-01-03T00:00:00Z"),
    ],
)
def test_certificate_validity_is_checked(begins: str, ends: str, text: str) -> None:
    pair = {"cert_chain": [{"valid_from": begins, "expiration_time": ends}]}
    assert check_certificates({"certificates": [pair]}, NOW).text == text


def test_error_counters_are_reported_with_reasons() -> None:
    stats = [
        {"name": "cluster_manager.cds.update_rejected", "value": 2},
        {"name": "cluster.db.upstream_cx_connect_fail", "value": 3},
        {"name": "cluster.local_agent.upstream_cx_connect_fail", "value": 9},
    ]
    refused, failed = check_stats({"stats": stats}, ProxyState(refused={"Cluster": "no such field"}))
    assert (refused.well, refused.text) == (False, "Envoy has 2 rejected configurations")
    assert "no such field" in refused.advice
    assert failed.text == "Envoy has detected 3 connection failure(s)"
    assert all(line.well for line in check_stats({}, None))


@pytest.mark.parametrize("nonsense", [None, [], {"configs": 1}, {"configs": [None, {"@type": 5}]}])
def test_malformed_admin_output_never_raises(nonsense: Any) -> None:
    assert list(Dump(nonsense, nonsense).upstreams()) == []
    assert check_certificates(nonsense, NOW).text in ("No certificates found", "Certificates are valid")


def test_an_envoy_without_certificates_is_reported() -> None:
    assert not check_certificates({"certificates": []}, NOW).well


@pytest.mark.parametrize("name", ["db", "prepared_query:db"])
@pytest.mark.parametrize("address", ["::1:80", "/example/socket"])
def test_a_listener_may_have_any_address_and_its_own_routes(name: str, address: str) -> None:
    routes = {"route_config": {"virtual_hosts": [{"routes": [{"route": {"cluster": "own"}}]}]}}
    listeners = [listener(f"{name}:{address}", {"filters": [{"typed_config": routes}]})]
    found = Dump({"configs": [{"@type": f"{KIND}ListenersConfigDump", "dynamic_listeners": listeners}]}, {})
    assert list(found.upstreams()) == [Upstream(name, (), ("own",))]


def test_an_upstream_without_clusters_is_not_valid() -> None:
    assert not all(line.well for line in dump().check_upstream(Upstream("db", (), ())))
