"""The exposition of traffic, as prometheus-client reads it."""

from prometheus_client.parser import text_string_to_metric_families

from mesh.traffic import counts
from mesh.traffic.latency import BOUNDS
from mesh.traffic.prometheus import Exposition
from mesh.traffic.reports import Detail, Party

ODD_NAME = 'a"} 1\n\\{b}'


def test_each_family_has_its_type_and_the_samples_of_all_series():
    exposition = Exposition("s1")
    for name in (ODD_NAME, "\udcff"):
        exposition.add((Party(name), Party("db", "shop")), Detail(True), [2] * (counts.LATENCIES + len(BOUNDS)))
    exposition.add_missing("db", "shop", 1)
    families = {item.name: item for item in text_string_to_metric_families(exposition.encode().decode())}
    requests, latency = families["lictor_traffic_requests"], families["lictor_traffic_latency_seconds"]
    assert (requests.type, latency.type, len(families)) == ("counter", "histogram", 9)
    common = {"server": "s1", "reporter": "destination", "source_namespace": "default"}
    common |= {"destination": "db", "destination_namespace": "shop"}
    assert [(item.labels, item.value) for item in requests.samples] == [
        ({**common, "source": name}, 2) for name in (ODD_NAME, "?")
    ]
    totals = [item.value for item in latency.samples if item.labels.get("le") == "+Inf" or item.name.endswith("_count")]
    assert totals == [2 * len(BOUNDS)] * 4
    assert [item.value for item in families["lictor_traffic_missing_proxies"].samples] == [1]
