"""An agent's services and checks in namespaces, against the real endpoints of a server."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agent.cluster.namespaced_caller import NamespacedCaller
from agent.config.definitions.services import expand
from agent.config.settings import Config, ConfigError
from agent.config.validation import check_config
from agent.services import sync_attempt
from agent.services.local_state import LocalState
from agent.services.registrations import Registrations
from model.commands import CommandType, encode_command
from model.go.json import from_json
from model.namespaces import NAMESPACES_IN_JSON
from model.scoped_ids import ScopedID
from model.structs.catalog import HealthCheck, Node, NodeService, ServiceDefinition
from model.structs.namespace import Namespace, NamespaceQuotas, NamespaceRequest
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command, mark_command, purge_command
from tests.support.waiting import until_async

WEB, SHOP_WEB = ScopedID("web"), ScopedID("web", "shop")
CHECK, SHOP_CHECK = ScopedID("service:web"), ScopedID("service:web", "shop")
TTL = {"TTL": "1h"}


class Host:
    """A client's registrations; it learns that namespaces are enabled from its first reply."""

    def __init__(self, server: FakeServer, folder: Path | None = None, **settings: Any) -> None:
        self.server = server
        self.calls: list[Any] = []
        self.local = LocalState(self, Node(node="n", address="10.0.0.1"), False, has_namespaces=self.has_namespaces)
        caller = NamespacedCaller(self, self.has_namespaces)
        self.registrations = Registrations(Config(node_name="n", **settings), self.local, folder, "an-id", caller)
        self.registrations.load()

    def has_namespaces(self) -> bool:
        return bool(self.calls) and self.server.fsm.store.namespaces.enabled

    async def call(self, method: str, args: Any) -> Any:
        self.calls.append(args)
        return await dispatch(self.server, method, args)

    async def register(self, **fields: Any) -> None:
        definition, registrations = from_json(ServiceDefinition, fields, style="agent"), self.registrations
        parts = expand(definition, "n", False, registrations.allocate_sidecar_port)
        await registrations.commit(lambda: registrations.plan_registration(parts, False))

    def catalog(self, namespace: str) -> dict[str, list[str]]:
        """Return the statuses of each service's checks."""
        store = self.server.fsm.store.catalog.within(namespace)
        rows = store.with_checks(store.service_instances("web")[0])
        return {row.service.id: [check.status for check in row.checks or ()] for row in rows if row.service}

    async def close(self) -> None:
        await self.local.stop()
        await self.registrations.close()


@pytest.fixture
async def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    monkeypatch.setattr(sync_attempt, "MIN_POSTPONEMENT", 0.01)
    monkeypatch.setattr(sync_attempt, "MAX_POSTPONEMENT", 0.01)
    made = Host(FakeServer(), tmp_path)
    for namespace in ("", "shop"):
        await made.register(Name="web", Namespace=namespace, Check=TTL)
    yield made
    await made.close()


async def test_equal_ids_are_synced_and_removed_separately(host: Host) -> None:
    await host.server.raft.propose(create_command("shop"))
    stranger = NodeService(id="old", service="web", namespace="shop")
    await host.server.call("Catalog.Register", node="n", address="10.0.0.1", service=stranger)
    host.registrations.update_ttl_check(SHOP_CHECK, "passing", "")
    await host.local.sync()
    assert (host.catalog(""), host.catalog("shop")) == ({"web": ["critical"]}, {"web": ["passing"]})
    host.calls[1:] = []
    await host.local.sync()
    assert [args.namespace for args in host.calls[1:]] == ["*", "*"], "two reads, and no difference"
    await host.registrations.commit(lambda: host.registrations.plan_maintenance(SHOP_WEB, True, ""))
    await host.registrations.commit(lambda: host.registrations.plan_deregistration(WEB))
    await host.local.sync_changes()
    assert (host.catalog(""), host.catalog("shop")) == ({}, {"web": ["critical", "passing"]})
    assert {args.namespace for args in host.calls[3:]} == {"default", "shop"}


async def test_nothing_with_a_namespace_is_sent_to_servers_without_namespaces(host: Host) -> None:
    await host.local.sync()
    await host.registrations.commit(lambda: host.registrations.plan_deregistration(SHOP_WEB))
    await host.local.sync_changes()
    assert host.catalog("") == {"web": ["critical"]}
    assert len(host.calls) == 3 and not any(args.namespace for args in host.calls)


async def test_a_service_waits_for_its_namespace(host: Host, caplog: pytest.LogCaptureFixture) -> None:
    propose = host.server.raft.propose
    await propose(create_command("other"))
    host.local.start()
    await until_async(lambda: sum(args.namespace == "shop" for args in host.calls) > 2)
    assert host.local.synced.is_set() and host.catalog("") == {"web": ["critical"]}
    assert caplog.text.count('namespace "shop" does not exist') == 1
    await propose(create_command("shop"))
    await until_async(lambda: host.catalog("shop") == {"web": ["critical"]})

    await propose(mark_command("shop"))
    host.registrations.update_ttl_check(SHOP_CHECK, "passing", "")
    await until_async(lambda: "is being deleted" in caplog.text)
    while await propose(purge_command("shop")) is not None:
        await asyncio.sleep(0)
    await propose(create_command("shop"))
    await until_async(lambda: host.catalog("shop") == {"web": ["passing"]})
    assert "Syncing with the catalog failed" not in caplog.text


async def test_a_service_over_the_quota_waits_for_room(host: Host, caplog: pytest.LogCaptureFixture) -> None:
    row = Namespace(name="shop", quotas=NamespaceQuotas(instances=1))
    await host.server.raft.propose(encode_command(CommandType.NAMESPACE, NamespaceRequest(op="upsert", row=row)))
    await host.local.sync()
    await host.register(Name="web", ID="second", Namespace="shop", Check=TTL)
    await host.local.sync_changes()
    host.registrations.update_ttl_check(ScopedID("service:second", "shop"), "passing", "")
    await host.local.sync()
    assert caplog.text.count("Quota exceeded") == 1
    await host.registrations.commit(lambda: host.registrations.plan_deregistration(SHOP_WEB))
    await host.local.sync()
    assert host.catalog("shop") == {"second": ["passing"]}


async def test_a_deregistration_from_a_deleted_namespace_is_done(host: Host) -> None:
    await host.server.raft.propose(create_command("shop"))
    await host.local.sync()
    await host.server.raft.propose(mark_command("shop"))
    await host.registrations.commit(lambda: host.registrations.plan_deregistration(SHOP_WEB))
    await host.local.sync_changes()
    assert host.calls[-1].service_id == "web"


async def test_a_restart_keeps_the_namespaces_apart(host: Host, tmp_path: Path) -> None:
    NAMESPACES_IN_JSON.set(True)  # As in a request.
    await host.register(Name="web", Port=1, Check=TTL)
    NAMESPACES_IN_JSON.set(None)
    host.registrations.update_ttl_check(SHOP_CHECK, "passing", "")
    again = Host(host.server, tmp_path)
    assert {key: row.port for key, row in again.local.services.items()} == {WEB: 1, SHOP_WEB: 0}
    assert {key: row.status for key, row in again.local.checks.items()} == {CHECK: "critical", SHOP_CHECK: "passing"}
    seen_by_older = [path for name in ("services", "checks") for path in (tmp_path / name).rglob("*")]
    assert len(seen_by_older) == 2 and not any(b"Namespace" in path.read_bytes() for path in seen_by_older)
    await again.close()


async def test_a_restarted_client_adopts_the_results_of_all_namespaces() -> None:
    server = FakeServer()
    await server.raft.propose(create_command("shop"))
    service = NodeService(id="web", service="web", namespace="shop")
    check = HealthCheck(node="n", check_id="service:web", service_id="web", status="passing", namespace="shop")
    await server.call("Catalog.Register", node="n", address="10.0.0.1", service=service, check=check)
    in_file = {"name": "web", "namespace": "shop", "check": {"tcp": "127.0.0.1:1", "interval": "1h"}}
    host = Host(server, services=[in_file])
    host.registrations.checks.remove(SHOP_CHECK)  # It has not run yet.
    await host.local.sync()
    assert host.local.checks[SHOP_CHECK].status == "passing" and host.catalog("shop") == {"web": ["passing"]}
    await host.close()


@pytest.mark.parametrize("node", ["", "far"])
async def test_an_alias_mirrors_the_service_of_its_own_namespace(host: Host, node: str) -> None:
    await host.server.raft.propose(create_command("shop"))
    await host.local.sync()
    for namespace, status in (("", "critical"), ("shop", "warning")):
        host.registrations.update_ttl_check(ScopedID(CHECK.id, namespace), status, "")
        check = HealthCheck(node="far", check_id="c", service_id="web", status=status, namespace=namespace)
        service = NodeService(id="web", service="web", namespace=namespace)
        await host.server.call("Catalog.Register", node="far", address="10.0.0.2", service=service, check=check)
    await host.register(Name="a", Namespace="shop", Check={"AliasNode": node, "AliasService": "web"})
    await until_async(lambda: host.local.checks[ScopedID("service:a", "shop")].status == "warning")


async def test_a_proxy_exposes_only_the_checks_of_its_own_namespace(host: Host) -> None:
    sidecar = {"SidecarService": {"Proxy": {"Expose": {"Checks": True}}, "Check": TTL}}
    for namespace, connect in (("", None), ("shop", sidecar)):
        check = {"HTTP": f"http://127.0.0.1:1/{namespace}", "Interval": "1h"}
        await host.register(Name="web", Port=1, Namespace=namespace, Check=check, Connect=connect)
    assert [item.path for item in host.registrations.exposed.paths(SHOP_WEB.sibling("web-sidecar-proxy"))] == ["/shop"]
    assert host.local.checks[SHOP_CHECK].exposed_port and not host.local.checks[CHECK].exposed_port


async def test_a_reload_moves_a_service_with_its_sidecar_and_checks() -> None:
    def settings(namespace: str) -> dict[str, Any]:
        tenant = {"namespace": namespace, "partition": "default"}
        service = {"name": "web", "check": {"ttl": "1h", **tenant}, "connect": {"sidecar_service": {}}, **tenant}
        return {"services": [service], "checks": [{"id": "c", "service_id": "web", "ttl": "1h", **tenant}]}

    host = Host(FakeServer(), **settings("default"))
    assert {key.namespace for key in (*host.local.services, *host.local.checks)} == {""}
    NAMESPACES_IN_JSON.set(False)  # As in a request.
    await host.registrations.reload(Config(node_name="n", **settings("shop")))
    assert [key.namespace for key in (*host.local.services, *host.local.checks)] == ["shop"] * 6
    await host.close()


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"services": [{"name": "a", "namespace": "../x"}]}, "Invalid namespace"),
        ({"services": [{"name": "a", "namespace": "*"}]}, "name one namespace"),
        ({"services": [{"name": "a", "partition": "east"}]}, "admin partitions are not supported"),
        ({"services": [{"name": "a", "check": {"ttl": "1h", "namespace": "shop"}}]}, "namespace of its service"),
        ({"services": [{"name": "a", "connect": {"sidecar_service": {"namespace": "b"}}}]}, "namespace of its service"),
        ({"checks": [{"id": "c", "ttl": "1h", "namespace": "shop"}]}, "belongs to the node"),
        ({"checks": [{"id": "c", "service_id": "a", "ttl": "1h", "namespace": "A"}]}, "Invalid namespace"),
    ],
)
def test_invalid_namespaces_in_files_are_rejected(settings: dict[str, Any], problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        check_config(Config(node_name="n", **settings))
