"""A Pod's redirected calls go to the instances that kube-proxy would have chosen."""

import pytest

from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.services.service_steering import STEERING
from tests.mesh.snapshot.world import World

OWN_NODE = "10.0.0.9"
"""That of every caller in a `World`."""


async def compose(instances, is_pod=True):
    """Return the caller's cluster for `web`, and the numbers of the instances that it calls."""
    world = World()
    await world.sidecar("web", status="critical")
    for number, steering in enumerate(instances):
        proxy = {"DestinationServiceName": "web", "Config": {STEERING: steering}}
        fields = {"Kind": "connect-proxy", "Address": f"10.1.0.{number}", "Port": 20000, "Proxy": proxy}
        await world.register(f"n{number}", f"10.0.1.{number}", Service="web-sidecar-proxy", **fields)
    caller = await world.register(
        "own",
        OWN_NODE,
        Service="caller-sidecar-proxy",
        Kind="connect-proxy",
        Port=20000,
        Proxy={"DestinationServiceName": "caller", "Mode": "transparent"},
        Meta={KUBERNETES_NAMESPACE: "shop"} if is_pod else {},
        Locality={"Zone": "a"},
    )
    snapshot = await world.compose(caller)
    (cluster,) = (item for item in snapshot.clusters if item.service == "web")
    return cluster, [int(item.address.rpartition(".")[2]) for item in snapshot.endpoints[cluster.name]]


@pytest.mark.parametrize(
    ("common", "own", "called"),
    [
        ({"is_local": True}, [{}, {"node_address": OWN_NODE}], [1]),
        ({"is_local": True}, [{}, {}], []),
        ({"prefers_node": True}, [{"zones": ["a"]}, {"zones": ["a"], "node_address": OWN_NODE}], [1]),
        ({"prefers_node": True}, [{"zones": ["a"]}, {"zones": ["b"]}], [0]),
        ({}, [{"zones": ["b"]}, {"zones": ["a", "c"]}], [1]),
        ({}, [{"zones": ["b"]}, {"zones": ["c"]}], [0, 1]),
        ({}, [{"zones": ["a"]}, {}], [0, 1]),  # Kubernetes is still adding the hints.
        ({"is_local": "junk"}, [{}, {}], [0, 1]),
    ],
)
async def test_the_instances_are_chosen_by_node_and_zone(common, own, called):
    assert (await compose([common | item for item in own]))[1] == called


async def test_affinity_hashes_the_callers_address():
    cluster, called = await compose([{"by_client": True}] * 2)
    assert [policy.field for policy in cluster.balancing.hash_on] == ["source_ip"] and called == [0, 1]


async def test_a_caller_outside_kubernetes_is_not_steered():
    assert (await compose([{"is_local": True}] * 2, is_pod=False))[1] == [0, 1]
