import pytest

from tests.mesh.snapshot.world import TAIL, World, cluster


@pytest.mark.parametrize(("consul_nodes", "prefix"), [((), ""), (("other",), ""), (("second",), "destination.")])
async def test_a_destination_has_consuls_server_name_only_if_consul_configures_a_gateway(consul_nodes, prefix):
    world = World()
    world.consul_nodes.update(consul_nodes)
    await world.write(Kind="service-defaults", Name="api", Destination={"Addresses": ["a.example"], "Port": 443})
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "api"}])
    for node, address in (("first", "10.0.0.7"), ("second", "10.0.0.8")):
        await world.register(node, address, Service="exit", Kind="terminating-gateway", Port=8443)
    snapshot = await world.compose(await world.sidecar("client", Mode="transparent"))
    name = f"a-example.api.{TAIL}"
    assert cluster(snapshot, f"destination.{name}").tls.server_name == prefix + name
