"""Prometheus and Traefik, which call pods at their addresses, work in the mesh as they do without it."""

import json

import pytest

from tests.support.kubernetes.control_plane import HOST
from tests.system.kubernetes.workloads.namespace import OUTSIDE

pytestmark = [
    pytest.mark.xdist_group("workloads"),
    pytest.mark.timeout(1800),
    pytest.mark.parametrize("mtls", ["PERMISSIVE", "STRICT"]),
    pytest.mark.parametrize("mode", ["plain", "sidecar", "node"]),
    pytest.mark.usefixtures("servers_image"),
]


def test_prometheus_scrapes_pods_at_their_addresses(namespace, mtls):
    def query(text):
        response = namespace.run("client", f"curl -sm 10 prometheus/api/v1/query --data-urlencode 'query={text}'")
        return {row["metric"]["job"]: row["value"][1] for row in json.loads(response)["data"]["result"]}

    namespace.apply("mtls", mode=mtls)
    namespace.apply("web")
    namespace.kubectl("scale", "deployment/web", "--replicas=2")
    namespace.apply("prometheus")
    namespace.add_client(image="servers:test")
    namespace.expect_ready(4)
    if mtls == "STRICT":
        namespace.expect_refusals(OUTSIDE, f"{namespace.find_address('web')}:9090/")
    scraped = "count by (job) (count_over_time(app_info[30s]) >= 5)"
    namespace.expect(lambda: query(scraped), {"annotations": "2", "ports": "2"})
    namespace.expect_counted("web", 10, source="prometheus", figures=["Requests"])


def test_traefik_routes_an_ingress_to_pods(namespace, mtls):
    namespace.apply("mtls", mode=mtls)
    namespace.apply("web")
    namespace.apply("traefik")
    namespace.expect_ready(2)
    if mtls == "STRICT":
        namespace.expect_refusals(OUTSIDE, f"{namespace.find_address('web')}:8080/")
    url = f"{HOST}:{namespace.get('service', 'traefik')['spec']['ports'][0]['nodePort']}/"
    namespace.expect_answers(OUTSIDE, url, "--header Host:shop.example")
    assert namespace.call(OUTSIDE, url) == {"404": 10}
    namespace.expect_counted("web", 10, source="traefik", figures=["Requests"])
