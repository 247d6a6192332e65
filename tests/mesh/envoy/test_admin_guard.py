"""An Envoy with the keys of others gets no endpoint that may be its own admin interface."""

from typing import Any

import msgspec
import pytest

from agent.proxies.translator import Translation, Translator
from mesh.envoy.admin_guard import MAY_BE_ADMIN, guard_cluster
from mesh.envoy.bootstrap.config import ADMIN_ADDRESS, Address, Bootstrap, compose_bootstrap, parse_admin_address
from mesh.envoy.resource import CLUSTER, ENDPOINTS, LISTENER
from mesh.snapshot.parts import Cluster, Endpoint
from tests.mesh.snapshot.world import World

pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")

ADMIN = Address("127.0.0.1", 19001)
ENCODED_PORT = b"\x18\xb9\x94\x01"
"""The field `port_value` with the admin port."""
EXPOSE = {"Expose": {"Paths": [{"Path": "/ready", "LocalPathPort": ADMIN.port, "ListenerPort": 21500}]}}
TRACING = {"Name": "lictor/tracing", "Arguments": {"Zipkin": "localhost:19001"}}


def reaches_admin(translation: Translation | None) -> bool:
    assert translation is not None and translation.resources[LISTENER]
    resources = [item for kind in (CLUSTER, ENDPOINTS) for item in translation.resources[kind].values()]
    is_reached = any(ENCODED_PORT in item.encoded for item in resources)
    assert not (is_reached and translation.problems)
    return is_reached


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize(
    ("proxy", "defaults"),
    [
        (EXPOSE, {}),
        ({}, EXPOSE),
        ({"LocalServicePort": ADMIN.port}, {}),
        ({"LocalServicePorts": [{"Name": "a", "Port": 1, "Default": True}, {"Name": "b", "Port": ADMIN.port}]}, {}),
        ({"Config": {"local_service_address": "0.0.0.0:19001"}}, {}),
        ({}, {"EnvoyExtensions": [TRACING]}),
    ],
)
async def test_only_a_dedicated_sidecar_reaches_its_admin_interface(
    proxy: dict[str, Any], defaults: dict[str, Any], is_shared: bool
) -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http", **defaults)
    fields = {"Service": "web-proxy", "Kind": "connect-proxy", "Port": 21000}
    service = await world.register("n", "10.0.0.1", **fields, Proxy={"DestinationServiceName": "web", **proxy})
    translator = Translator(lambda: None, is_shared=is_shared, admin=ADMIN)
    assert reaches_admin(translator.translate(service.id, await world.compose(service), ())) is not is_shared
    assert any(MAY_BE_ADMIN in problem for problem in translator.problems_of(service.id)) is is_shared


async def test_a_terminating_gateway_omits_an_instance_while_at_its_admin_port() -> None:
    world = World()
    await world.write(Kind="terminating-gateway", Name="out", Services=[{"Name": "ext"}])
    await world.register("x", "127.0.0.1", Service="ext", Port=80)
    gateway = await world.register("n", "10.0.0.1", Service="out", Kind="terminating-gateway", Port=1)
    snapshot, translator = await world.compose(gateway), Translator(lambda: None, admin=ADMIN)
    assert snapshot is not None
    for port in (80, ADMIN.port, 80):
        endpoints = dict.fromkeys(snapshot.endpoints, (Endpoint("127.0.0.1", port),))
        assert not reaches_admin(
            translator.translate("out", msgspec.structs.replace(snapshot, endpoints=endpoints), ())
        )
        assert bool(translator.problems_of("out")) is (port == ADMIN.port)


@pytest.mark.parametrize(
    ("own", "target", "is_kept"),
    [
        *(("127.0.0.1", host, False) for host in ("127.1", "::ffff:7f00:1", "0.0.0.0", "::", "any.example")),
        ("::1", "0::1%1", False),
        ("0.0.0.0", "10.0.0.2", False),
        ("127.0.0.1", "10.0.0.2", True),
    ],
)
def test_an_endpoint_at_the_admin_port_is_kept_only_on_another_host(own: str, target: str, is_kept: bool) -> None:
    cluster = Cluster("c", discovery="logical-dns", endpoints=(Endpoint(target, 1),))
    guarded = guard_cluster(cluster, Address(own, 1), lambda problem: None)
    assert guarded == (cluster if is_kept else Cluster("c", discovery="static"))


@pytest.mark.parametrize("admin", [ADMIN, Address("::1", 19000), Address("127.0.0.1", 19000)])
@pytest.mark.parametrize("is_host", [False, True])
def test_the_bootstrap_tells_the_agent_the_admin_address(admin: Address, is_host: bool) -> None:
    options = Bootstrap("p", "web", "dc1", Address("127.0.0.1", 1), admin, whole_host=is_host, holds_keys=not is_host)
    assert parse_admin_address(compose_bootstrap(options)["node"]["metadata"].get(ADMIN_ADDRESS, "")) == admin
