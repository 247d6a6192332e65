"""Rules for TLS and plugins that an earlier release has stored keep their calls until they are changed."""

import pytest

from model.go.json import to_json
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

ENTRY = "{hosts: [api.example], ports: [{number: 80, protocol: HTTP, targetPort: 443}]}"
RULE = "{host: api.example, trafficPolicy: {tls: {mode: SIMPLE%s}}}"
PLUGIN = "{targetRefs: [{kind: Service, name: web}], url: 'file:///%s.wasm'}"


@pytest.fixture
def cluster():
    cluster = SimulatedCluster(is_mirrored=True)
    for path in ("shop/web", "team/cart"):
        cluster.add_service(path)
        cluster.add_pod(path)
    return cluster


def list_entries(cluster, kind):
    return [to_json(entry) for key, entry in cluster.servers.entries.items() if key[0] == kind]


def tls_by_owner(cluster):
    hosts = (link["External"] for entry in list_entries(cluster, "terminating-gateway") for link in entry["Services"])
    return {host["Owner"]: host.get("TLS") for host in hosts}


@pytest.mark.parametrize(("replaced", "lent_to"), [([], "dependents"), (["istio"], "all")])
async def test_a_stored_rule_lends_its_tls_only_once_it_is_changed(cluster, replaced, lent_to):
    cluster.replaced += replaced
    cluster.apply("networking.istio.io/ServiceEntry", "shop/api", ENTRY)
    cluster.apply("networking.istio.io/DestinationRule", "shop/tls", RULE % "")
    cluster.apply("networking.istio.io/DestinationRule", "team/own", "{host: api.example}")
    await cluster.sync()
    await cluster.return_to_earlier_release()
    assert tls_by_owner(cluster) == {"shop": [{"Mode": "simple"}], "team": None}
    assert "in plain text until you change the document" in cluster.events["shop/tls"]
    cluster.apply("networking.istio.io/DestinationRule", "shop/tls", RULE % ", sni: api.example")
    await cluster.sync()
    (lent,), (borrowed,) = (tls_by_owner(cluster)[owner] for owner in ("shop", "team"))
    assert (lent["LentTo"], lent["SparesServices"], borrowed["Mode"]) == (lent_to, True, "simple")


async def test_a_stored_plugin_keeps_its_ports_until_it_is_changed(cluster):
    def describe():
        (policy,) = (entry for entry in list_entries(cluster, "workload-policy") if "wasmplugin" in entry["Name"])
        protocols = [entry["Protocol"] for entry in list_entries(cluster, "service-defaults") if entry.get("Protocol")]
        return policy["EnvoyExtensions"][0]["Arguments"].get("ServicePorts"), protocols

    cluster.apply("extensions.istio.io/WasmPlugin", "shop/a", PLUGIN % "one")
    await cluster.sync()
    await cluster.return_to_earlier_release()
    assert describe() == (None, [])
    cluster.apply("extensions.istio.io/WasmPlugin", "shop/a", PLUGIN % "two")
    await cluster.sync()
    assert describe() == (["*"], ["http"])
