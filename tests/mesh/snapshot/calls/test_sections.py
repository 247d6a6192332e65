"""A transparent proxy is composed again only for the services that have changed."""

from tests.mesh.snapshot.world import TAIL, World, cluster


async def test_a_change_of_one_service_leaves_the_parts_of_the_others_untouched() -> None:
    world = World()
    for number, name in enumerate(("web", "db")):
        await world.sidecar(name, f"10.0.1.{number}")
    client = await world.sidecar("client", Mode="transparent")
    before = await world.compose(client)
    await world.write(Kind="service-resolver", Name="web", ConnectTimeout="9s")
    await world.sidecar("web", "10.0.1.9")
    after = await world.compose(client)
    assert cluster(after, f"db.{TAIL}") is cluster(before, f"db.{TAIL}")
    assert cluster(after, f"web.{TAIL}").connect_timeout == 9
    assert [endpoint.address for endpoint in after.endpoints[f"web.{TAIL}"]] == ["10.0.1.9"]
