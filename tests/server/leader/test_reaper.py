"""Which nodes and services the leader removes, and when."""

from typing import Any

from model.structs.catalog import ConnectProxyConfig, HealthCheck, HealthCheckDefinition, NodeService
from model.structs.operator import Retention
from server.leader.reaper import Reaper
from tests.server.endpoints.fake import FakeServer

MINUTE = 60 * 10**9


async def register(server: FakeServer, node: str, service: str = "", **statuses: str) -> None:
    checks = [
        HealthCheck(check_id=name, name=name, status=status, service_id=service) for name, status in statuses.items()
    ]
    instance = NodeService(id=service, service=service) if service else None
    await server.call("Catalog.Register", node=node, address="127.0.0.1", service=instance, checks=checks)


def catalog(server: FakeServer) -> set[str]:
    tables = server.store.catalog
    return {node.node for node in tables.nodes} | {f"{row.node}/{row.service.id}" for row in tables.instances}


async def test_only_what_stays_dead_is_removed() -> None:
    server = FakeServer()
    await register(server, "failed", serfHealth="critical")
    await register(server, "flapping", serfHealth="critical")
    await register(server, "serviced", serfHealth="critical", _node_maintenance="critical")
    await register(server, "server", serfHealth="critical")
    await register(server, "server", "consul")
    await register(server, "agent", serfHealth="passing", disk="critical")
    await register(server, "agent", "web", http="critical")  # The agent removes it.
    await register(server, "external", ping="critical")
    await register(server, "partly", ping="critical", ssh="passing")
    await register(server, "partly", "db", tcp="critical", sql="passing")
    await register(server, "partly", "cache", memory="warning")
    everything, reaper = catalog(server), Reaper(server)
    for now in (0, 10_000):
        await reaper.sweep(now)
    assert catalog(server) == everything

    retention = Retention(dead_node_timeout=10 * MINUTE, dead_service_timeout=MINUTE)
    await server.call("Operator.RetentionSet", retention=retention)
    await reaper.sweep(20_000)
    await register(server, "flapping", serfHealth="passing")
    await reaper.sweep(20_059)
    assert catalog(server) == everything
    await register(server, "flapping", serfHealth="critical")
    await reaper.sweep(20_060)
    assert everything - catalog(server) == {"partly/db"}
    await reaper.sweep(20_600)
    assert everything - catalog(server) == {"partly/db", "failed", "external"}
    assert server.left == ["failed"]


async def register_critical(server: FakeServer, service: NodeService, **definition: Any) -> None:
    check = HealthCheck(
        check_id=service.id,
        name="a",
        status="critical",
        service_id=service.id,
        definition=HealthCheckDefinition(**definition),
    )
    await server.call("Catalog.Register", node="n", address="127.0.0.1", service=service, checks=[check])


async def test_the_timeout_of_a_check_overrides_the_default() -> None:
    server = FakeServer()
    await server.call("Operator.RetentionSet", retention=Retention(dead_service_timeout=10 * MINUTE))
    for name, timeout in (("soon", 1), ("default", 0), ("late", 60 * MINUTE)):
        await register_critical(server, NodeService(id=name, service=name), deregister_critical_service_after=timeout)
    reaper = Reaper(server)
    for now, left in ((0, 3), (59, 3), (60, 2), (600, 1), (3599, 1), (3600, 0)):
        await reaper.sweep(now)
        assert catalog(server) == {"n", *["n/late", "n/default", "n/soon"][:left]}


async def test_nothing_in_maintenance_is_removed_until_maintenance_ends() -> None:
    server = FakeServer()
    await server.call("Operator.RetentionSet", retention=Retention(dead_service_timeout=MINUTE))
    await register(server, "n", "web", **{"_service_maintenance:web": "critical"})
    proxy = ConnectProxyConfig(destination_service_name="web", destination_service_id="web")
    await register_critical(server, NodeService(id="proxy", service="proxy", kind="connect-proxy", port=1, proxy=proxy))
    await register_critical(server, NodeService(id="alias", service="alias"), alias_service="web")
    await register_critical(server, NodeService(id="remote", service="remote"), alias_node="other")
    everything, reaper = catalog(server), Reaper(server)
    await reaper.sweep(0)
    await reaper.sweep(1000)
    await server.call("Catalog.Deregister", node="n", check_id="_service_maintenance:web")
    await reaper.sweep(1001)
    assert catalog(server) == everything
    await reaper.sweep(1061)
    assert everything - catalog(server) == {"n/proxy", "n/alias"}
