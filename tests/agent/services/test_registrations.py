"""Registrations across restarts and reloads, when services are reaped, and when check output is synced."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from agent.checks import runner
from agent.config.definitions.services import DefinitionError, expand
from agent.config.settings import Config, Ports
from agent.services import local_state as local_module
from agent.services.changes import Change
from agent.services.file_updates import apply_updates
from agent.services.local_state import LocalState
from agent.services.registration_store import RegistrationStore
from agent.services.registrations import Registrations
from model.codec.wire import Wire
from model.durable_files import StorageError
from model.errors import NoLeader
from model.go.json import JsonError, from_json
from model.scoped_ids import ScopedID, check_key
from model.structs.catalog import CheckType, HealthCheck, Node, NodeService, ServiceDefinition
from model.structs.catalog_rpc import IndexedHealthChecks, IndexedNodeServiceList
from model.structs.operator import IndexedRetention, Retention
from rpc.caller import Caller


class Nobody(Caller):
    """A cluster that is never called."""

    async def call(self, method: str, args: Wire) -> Any:
        raise AssertionError(method)


def an_agent(folder: Path | None, cluster: Caller | None = None, **settings: Any) -> Registrations:
    """The registrations of an agent whose data are in a folder, as after a start."""
    config = msgspec.structs.replace(Config(node_name="node1"), **settings)
    local = LocalState(Nobody(), Node(node="node1"), False, config.check_update_interval)
    made = Registrations(config, local, folder, "an-id", cluster or Nobody())
    made.load()
    return made


async def register(agent: Registrations, **fields: Any) -> None:
    """Register a service as the API would."""
    definition = from_json(ServiceDefinition, fields, style="agent")
    await agent.commit(
        lambda: agent.plan_registration(expand(definition, "node1", False, agent.allocate_sidecar_port), False)
    )


async def deregister(agent: Registrations, service_id: str) -> None:
    await agent.commit(lambda: agent.plan_deregistration(ScopedID(service_id)))


async def add_ttl_check(agent: Registrations, row: HealthCheck) -> None:
    await agent.commit(lambda: Change(checks={check_key(row): (row, from_json(CheckType, TTL), "")}))


async def set_maintenance(agent: Registrations, service_id: str, enable: bool, reason: str = "") -> None:
    await agent.commit(lambda: agent.plan_maintenance(ScopedID(service_id), enable, reason))


def ids(*identifiers: str) -> set[ScopedID]:
    return set(map(ScopedID, identifiers))


def contents(folder: Path) -> list[bytes]:
    """The contents of all files under a folder."""
    return [path.read_bytes() for path in folder.rglob("*") if path.is_file()]


TTL = {"TTL": "1h"}


async def test_a_ttl_status_survives_a_restart_until_it_expires(tmp_path: Path) -> None:
    first = an_agent(tmp_path)
    await register(
        first, Name="web", Port=80, Checks=[{**TTL, "CheckID": "a"}, {**TTL, "CheckID": "b"}, {**TTL, "CheckID": "c"}]
    )
    first.update_ttl_check(ScopedID("a"), "passing", "fine")
    first.update_ttl_check(ScopedID("b"), "warning", "so so")
    second = an_agent(tmp_path)
    assert {key.id: (one.status, one.output) for key, one in second.local.checks.items()} == {
        "a": ("passing", "fine"),
        "b": ("warning", "so so"),
        "c": ("critical", ""),
    }
    for path in (tmp_path / "checks" / "state").iterdir():
        body = json.loads(path.read_bytes())
        path.write_text(json.dumps({**body, "Expires": time.time() - 1}))
    third = an_agent(tmp_path)
    assert {one.status for one in third.local.checks.values()} == {"critical"}
    assert not list((tmp_path / "checks" / "state").iterdir())
    for agent in (first, second, third):
        await agent.checks.close()


async def test_a_removed_check_leaves_no_state_behind(tmp_path: Path) -> None:
    agent = an_agent(tmp_path)
    await register(agent, Name="web", Check={**TTL, "CheckID": "a"})
    agent.update_ttl_check(ScopedID("a"), "passing", "")
    await deregister(agent, "web")
    assert not contents(tmp_path)
    await agent.checks.close()


async def test_discarded_outputs_do_not_reach_the_disk(tmp_path: Path) -> None:
    agent = an_agent(tmp_path, discard_check_output=True)
    await register(agent, Name="web", Check={**TTL, "CheckID": "a"})
    agent.update_ttl_check(ScopedID("a"), "passing", "a secret")
    assert agent.local.checks[ScopedID("a")].output == ""
    assert contents(tmp_path)
    assert not any(b"a secret" in one for one in contents(tmp_path))
    await agent.checks.close()


async def test_only_inline_sidecars_are_removed_with_their_service_after_a_restart(tmp_path: Path) -> None:
    first = an_agent(tmp_path)
    await register(first, Name="web", Port=80, Connect={"SidecarService": {}})
    proxy = {"DestinationServiceName": "db", "DestinationServiceID": "db"}
    await register(first, Name="db", Port=81)
    await register(first, Name="db-sidecar-proxy", ID="db-sidecar-proxy", Kind="connect-proxy", Port=82, Proxy=proxy)
    second = an_agent(tmp_path)
    assert set(second.local.services) == ids("web", "web-sidecar-proxy", "db", "db-sidecar-proxy")
    await deregister(second, "web")
    await deregister(second, "db")
    assert set(second.local.services) == ids("db-sidecar-proxy")
    for agent in (first, second):
        await agent.checks.close()


async def test_ports_of_sidecars_come_from_the_range() -> None:
    agent = an_agent(None, ports=Ports(sidecar_min_port=21100, sidecar_max_port=21101))
    for name in ("a", "b", "a"):
        await register(agent, Name=name, Port=80, Connect={"SidecarService": {}})
    assert {one.port for one in agent.local.services.values() if one.kind} == {21100, 21101}
    lacking = "no port provided for sidecar_service and"
    with pytest.raises(DefinitionError) as caught:
        await register(agent, Name="c", Port=80, Connect={"SidecarService": {}})
    assert str(caught.value) == f"{lacking} none left in the configured range [21100, 21101]"
    assert caught.value.status == 500
    without = an_agent(None, ports=Ports(sidecar_min_port=0, sidecar_max_port=0))
    with pytest.raises(DefinitionError) as caught:
        await register(without, Name="c", Port=80, Connect={"SidecarService": {}})
    assert str(caught.value) == f"{lacking} auto-assignment disabled in config"
    await agent.checks.close()


async def test_a_file_replaces_a_registration_with_the_same_id(tmp_path: Path) -> None:
    first = an_agent(tmp_path)
    await register(first, Name="web", Port=80, Check={**TTL, "CheckID": "own"})
    row = HealthCheck(node="node1", check_id="extra", name="extra", service_id="web", status="critical")
    await add_ttl_check(first, row)
    await set_maintenance(first, "web", True, "tired")
    in_file = [{"name": "web", "port": 90, "check": {"id": "own", "ttl": "5m"}}]
    second = an_agent(tmp_path, services=in_file)
    assert second.local.services[ScopedID("web")].port == 90
    assert second.local.definitions[ScopedID("own")].ttl == 300 * 10**9
    assert set(second.local.checks) == ids("own", "extra", "_service_maintenance:web")
    third = an_agent(tmp_path)  # The file is gone, and with it the service.
    assert not third.local.services
    assert not third.local.checks
    for agent in (first, second, third):
        await agent.checks.close()


async def test_a_reload_keeps_api_registrations(tmp_path: Path) -> None:
    in_file = [{"name": "web", "port": 90, "checks": [{"id": "own", "ttl": "5m"}, {"id": "gone", "ttl": "5m"}]}]
    agent = an_agent(tmp_path, services=in_file)
    await register(agent, Name="api", Port=80)
    row = HealthCheck(node="node1", check_id="extra", name="extra", service_id="web", status="critical")
    await add_ttl_check(agent, row)
    agent.update_ttl_check(ScopedID("own"), "passing", "fine")
    changed = [{"name": "web", "port": 91, "checks": [{"id": "own", "ttl": "6m"}]}]
    await agent.reload(Config(node_name="node1", services=changed, check_output_max_size=3))
    assert agent.local.services[ScopedID("web")].port == 91
    assert set(agent.local.services) == ids("web", "api")
    assert set(agent.local.checks) == ids("own", "extra")
    assert (agent.local.checks[ScopedID("own")].status, agent.local.checks[ScopedID("own")].output) == (
        "passing",
        "fine",
    )
    agent.update_ttl_check(ScopedID("own"), "passing", "long output")
    assert agent.local.checks[ScopedID("own")].output == "lon ... (captured 3 of 11 bytes)"
    await agent.reload(Config(node_name="node1"))
    assert set(agent.local.services) == ids("api")
    assert not agent.local.checks
    await agent.checks.close()


@pytest.mark.parametrize(
    "broken",
    [
        {"services": [{"name": "new", "port": 1}, {"name": "bad", "check": {"http": "http://x"}}]},
        {"services": [{"name": "new", "port": 1}, {"name": "bad", "port": "x"}]},
        {"services": [{"name": "new", "port": 1}], "checks": [{"name": "c", "ttl": "5m", "service_id": "nobody"}]},
        {"services": [{"name": "new", "port": 1}], "checks": [{"name": "c", "ttl": "5m", "service_id": "web"}]},
        {"services": [{"name": "new", "port": 1}], "checks": [{"ttl": "5m"}]},
    ],
)
async def test_a_reload_that_fails_changes_nothing(tmp_path: Path, broken: dict[str, Any]) -> None:
    in_file = [{"name": "web", "port": 90, "check": {"id": "own", "ttl": "5m"}}]
    agent = an_agent(tmp_path, services=in_file)
    with pytest.raises((DefinitionError, JsonError)):
        await agent.reload(Config(node_name="node1", check_output_max_size=3, **broken))
    assert {one.id: one.port for one in agent.local.services.values()} == {"web": 90}
    assert set(agent.local.checks) == ids("own")
    agent.update_ttl_check(ScopedID("own"), "passing", "long output")
    assert agent.local.checks[ScopedID("own")].output == "long output"
    await agent.reload(Config(node_name="node1"))
    assert not agent.local.services and not agent.local.checks
    await agent.checks.close()


async def test_a_reload_without_ports_for_sidecars_changes_nothing(tmp_path: Path) -> None:
    ports = Ports(sidecar_min_port=21100, sidecar_max_port=21100)
    agent = an_agent(tmp_path, services=[{"name": "web", "port": 90}], ports=ports)
    many = [{"name": name, "port": 1, "connect": {"sidecar_service": {}}} for name in ("a", "b")]
    with pytest.raises(DefinitionError, match="none left"):
        await agent.reload(Config(node_name="node1", services=many, ports=ports))
    assert set(agent.local.services) == ids("web")
    await agent.reload(Config(node_name="node1", ports=ports))
    assert not agent.local.services
    await agent.checks.close()


async def test_critical_services_are_reaped_after_at_least_a_minute() -> None:
    agent = an_agent(None)
    after = "DeregisterCriticalServiceAfter"
    await register(agent, Name="soon", Check={**TTL, "CheckID": "soon", after: "1s"})
    await register(agent, Name="late", Check={**TTL, "CheckID": "late", after: "2m"})
    await register(agent, Name="never", Check={**TTL, "CheckID": "never"})
    await register(agent, Name="well", Check={**TTL, "CheckID": "well", after: "1s"})
    await register(agent, Name="new", Check={**TTL, "CheckID": "new", after: "1s"})
    for check_id in ("soon", "late", "never", "well"):
        agent.update_ttl_check(ScopedID(check_id), "critical", "")
    agent.update_ttl_check(ScopedID("well"), "warning", "")
    now = time.monotonic()
    assert agent.find_reapable(now + 50) == set()
    assert agent.find_reapable(now + 61) == ids("soon")
    assert agent.find_reapable(now + 121) == ids("soon", "late")
    agent.update_ttl_check(ScopedID("soon"), "critical", "again")  # Still critical: the timer keeps running.
    assert agent.find_reapable(now + 61) == ids("soon")
    await deregister(agent, "soon")
    assert agent.find_reapable(now + 61) == set()
    await agent.checks.close()


def test_damaged_files_are_skipped(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    kept = RegistrationStore(tmp_path)
    apply_updates([kept.encode_service(NodeService(id="web", service="web"))])
    apply_updates([kept.encode_check(HealthCheck(check_id="c"), CheckType(ttl=1))])
    kept.write_state(ScopedID("c"), "passing", "", 60)
    (tmp_path / "services" / "garbage").write_bytes(b"\xff{")
    (tmp_path / "services" / "empty").write_bytes(b"")
    (tmp_path / "services" / "half.tmp").write_bytes(b"{")
    (tmp_path / "checks" / "list").write_bytes(b"[1]")
    (tmp_path / "checks" / "wrong").write_bytes(b'{"Check": {"CheckID": 7}}')
    assert [one.id for one, *_ in kept.load_services()] == ["web"]
    assert [one.check_id for one, _, _ in kept.load_checks()] == ["c"]
    state = kept.load_state(ScopedID("c"))
    assert state is not None
    assert state.status == "passing"
    for path in (tmp_path / "checks" / "state").iterdir():
        path.write_bytes(b"{}")
    assert kept.load_state(ScopedID("c")) is None
    assert RegistrationStore(None).load_services() == []


async def test_an_output_only_change_is_deferred(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_module.random, "random", lambda: 0.5)
    for interval, sooner in ((0.0, True), (0.2, False)):
        local = LocalState(Nobody(), Node(node="n"), False, interval)
        local.put_check(HealthCheck(check_id="c", status="passing"), None)
        local._dirty.clear()
        local.update_check(ScopedID("c"), "passing", "one")
        assert local._dirty.is_set() == sooner
        local.update_check(ScopedID("c"), "passing", "two")
        remote = [HealthCheck(check_id="c", status="passing", output="")]
        waiting = local._output_timers.keys()
        found = local_module.compute_catalog_diff(local.node, {}, local.checks, local.node, [], remote, False, waiting)
        assert found.register_checks == ([ScopedID("c")] if sooner else [])
        async with asyncio.timeout(60):
            await local._dirty.wait()
        assert not local._output_timers
        local._dirty.clear()
        local.update_check(ScopedID("c"), "passing", "three")
        local.update_check(ScopedID("c"), "critical", "three")  # A new status is synced at once, with the output.
        assert local._dirty.is_set()
        assert not local._output_timers


async def test_a_sidecar_whose_checks_consul_did_not_keep_gets_its_default_ones(tmp_path: Path) -> None:
    first = an_agent(tmp_path)
    await register(first, Name="web", Port=80, Connect={"SidecarService": {}})
    checks = {check_key(check): check for check in first.local.checks.values()}
    assert set(checks) == ids("service:web-sidecar-proxy:1", "service:web-sidecar-proxy:2")
    for file in (tmp_path / "checks").iterdir():
        file.unlink()
    again = an_agent(tmp_path)
    assert again.local.checks == checks


async def test_the_datacenter_timeout_reaps_only_unprotected_services() -> None:
    class Servers(Caller):
        timeout: int | None = None

        async def call(self, method: str, args: Wire) -> Any:
            if self.timeout is None:
                raise NoLeader()
            return IndexedRetention(retention=Retention(dead_service_timeout=self.timeout * 10**9))

    servers = Servers()
    agent = an_agent(None, servers, services=[{"name": "filed", "check": {"id": "filed", "ttl": "1h"}}])
    await register(agent, Name="own", Check={**TTL, "CheckID": "own", "DeregisterCriticalServiceAfter": "1h"})
    for name in ("dead", "serviced"):
        await register(agent, Name=name, Check={**TTL, "CheckID": name})
    await set_maintenance(agent, "serviced", True, "")
    for check_id in ("filed", "own", "dead", "serviced"):
        agent.update_ttl_check(ScopedID(check_id), "critical", "")
    now = time.monotonic()
    for servers.timeout in (None, 0, 600):
        await agent.reap(now + 500)
        assert ScopedID("dead") in agent.local.services
    await agent.reap(now + 601)
    assert set(agent.local.services) == ids("filed", "own", "serviced")
    await agent.checks.close()


async def test_maintenance_suspends_reaping_and_restarts_the_timer() -> None:
    agent, minute = an_agent(None), 60 * 10**9
    await register(agent, Name="web")
    await set_maintenance(agent, "web", True, "")
    proxy = {"DestinationServiceName": "web", "DestinationServiceID": "web"}
    await register(agent, Name="proxy", Kind="connect-proxy", Port=1, Proxy=proxy, Check={**TTL, "CheckID": "proxy"})
    await register(agent, Name="alias", Check={"AliasService": "web", "CheckID": "alias"})
    for check_id in ("proxy", "alias"):
        agent._on_check_result(ScopedID(check_id), "critical", "")
    now = time.monotonic()
    assert agent.find_reapable(now + 1000, minute) == set()
    await set_maintenance(agent, "web", False, "")
    agent._on_check_result(ScopedID("alias"), "critical", "")
    assert agent.find_reapable(now + 1001, minute) == set()
    assert agent.find_reapable(now + 1061, minute) >= ids("proxy", "alias")
    await agent.checks.close()


class FaultyDisk:
    """Fails the nth system call that changes files, counting from 0."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls: list[str] = []
        self.failing_call = -1
        for name in ("write", "fsync", "replace", "unlink"):
            monkeypatch.setattr(os, name, self._wrap(name, getattr(os, name)))

    def _wrap(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **options: Any) -> Any:
            self.calls.append(name)
            if len(self.calls) - 1 == self.failing_call:
                raise OSError(errno.ENOSPC, "full")
            return function(*args, **options)

        return call

    def fail(self, number: int) -> None:
        self.calls, self.failing_call = [], number


def state_of(agent: Registrations, folder: Path) -> tuple[object, ...]:
    files = {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    return dict(agent.local.services), dict(agent.local.checks), dict(agent.local.definitions), files


SIDECAR: dict[str, Any] = {"SidecarService": {}}
CHANGES: dict[str, Callable[[Registrations], Awaitable[None]]] = {
    "register": lambda agent: register(agent, Name="new", Port=1, Checks=[TTL, TTL], Connect=SIDECAR),
    "replace": lambda agent: register(agent, Name="web", Port=2, Check={"TTL": "2h"}, Connect=SIDECAR),
    "deregister": lambda agent: deregister(agent, "web"),
    "add check": lambda agent: add_ttl_check(agent, HealthCheck(check_id="extra", service_id="web")),
    "remove check": lambda agent: agent.commit(lambda: Change(removed_checks=[ScopedID("service:web")])),
    "start maintenance": lambda agent: set_maintenance(agent, "", True),
    "end maintenance": lambda agent: set_maintenance(agent, "web", False),
    "reload": lambda agent: agent.reload(Config(node_name="node1", services=[{"name": "a"}, {"name": "web"}])),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_a_disk_error_at_any_step_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    agent = an_agent(tmp_path)
    await register(agent, Name="web", Port=80, Check=TTL, Connect=SIDECAR)
    await set_maintenance(agent, "web", True)
    agent.checks.remove(ScopedID("service:web-sidecar-proxy:1"))  # Their results would change the rows.
    agent.checks.remove(ScopedID("service:web-sidecar-proxy:2"))
    before, disk = state_of(agent, tmp_path), FaultyDisk(monkeypatch)
    for number in range(100):
        disk.fail(number)
        try:
            await CHANGES[change](agent)
        except StorageError as error:
            problem = str(error)
        else:
            break
        assert "no space left on device" in problem
        assert state_of(agent, tmp_path) == before, disk.calls
    assert number >= 2
    assert state_of(agent, tmp_path) != before
    await agent.close()


async def test_a_crash_during_a_change_leaves_no_service_without_its_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, stages = RegistrationStore(tmp_path), []

    def observe(function: Callable[..., None]) -> Callable[..., None]:
        def call(*args: Any, **options: Any) -> None:
            function(*args, **options)
            stages.append((len(store.load_services()), len(store.load_checks())))

        return call

    for name in ("replace", "unlink"):
        monkeypatch.setattr(os, name, observe(getattr(os, name)))
    agent = an_agent(tmp_path)
    await register(agent, Name="web", Checks=[TTL, TTL])
    await deregister(agent, "web")
    assert stages == [(0, 1), (0, 2), (1, 2), (0, 2), (0, 1), (0, 0)]


async def test_concurrent_registrations_share_a_flush_and_get_different_ports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent, disk = an_agent(tmp_path), FaultyDisk(monkeypatch)
    await asyncio.gather(*(register(agent, Name=f"s{number}", Port=80, Connect=SIDECAR) for number in range(5)))
    assert len({service.port for service in agent.local.services.values() if service.kind}) == 5
    assert disk.calls.count("fsync") == 5 * 4 + 2, "each file, and the two directories once"
    disk.calls.clear()
    await register(agent, Name="s0", Port=80, Connect=SIDECAR)
    assert not disk.calls, "the same registration again writes nothing"
    await agent.close()


async def test_concurrent_changes_of_one_service_are_made_in_order(tmp_path: Path) -> None:
    agent = an_agent(tmp_path)
    await register(agent, Name="web", Port=1)
    await asyncio.gather(
        add_ttl_check(agent, HealthCheck(check_id="extra", service_id="web")),
        deregister(agent, "web"),
        register(agent, Name="web", Port=2),
        register(agent, Name="web", Port=3),
    )
    for state in (agent.local, an_agent(tmp_path).local):
        assert (state.services[ScopedID("web")].port, state.checks) == (3, {})


async def test_a_cancelled_registration_is_completed(tmp_path: Path) -> None:
    agent = an_agent(tmp_path)
    request = asyncio.create_task(register(agent, Name="web"))
    await asyncio.sleep(0)
    request.cancel()
    await agent.close()
    assert set(agent.local.services) == set(an_agent(tmp_path).local.services) == ids("web")


@pytest.mark.parametrize("failing_call", [0, 1], ids=["write", "rename"])
async def test_a_heartbeat_on_a_full_disk_takes_effect_and_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, failing_call: int
) -> None:
    agent = an_agent(tmp_path)
    await register(agent, Name="web", Check=TTL)
    agent.update_ttl_check(ScopedID("service:web"), "passing", "")
    disk = FaultyDisk(monkeypatch)
    for _ in range(3):
        disk.fail(failing_call)
        agent.update_ttl_check(ScopedID("service:web"), "critical", "")
    assert agent.local.checks[ScopedID("service:web")].status == "critical"
    assert not list((tmp_path / "checks" / "state").iterdir()), "nor the outdated status"
    assert caplog.text.count("will not survive a restart") == 1
    await agent.close()


async def test_a_start_removes_temporary_files(tmp_path: Path) -> None:
    for kind in ("services", "checks", "checks/state"):
        (tmp_path / kind).mkdir()
        (tmp_path / kind / "abc.1.tmp").write_bytes(b"{")
    an_agent(tmp_path)
    assert not contents(tmp_path)


async def test_a_failed_check_stays_critical_after_a_reload_or_reregistration() -> None:
    in_file = [{"name": "file", "check": {"id": "file", "ttl": "1h", "status": "passing"}}]
    agent = an_agent(None, services=in_file)
    await register(agent, Name="api", Check={**TTL, "CheckID": "api", "Status": "passing"})
    assert {check.status for check in agent.local.checks.values()} == {"passing"}
    for check_id in ("file", "api"):
        agent.update_ttl_check(ScopedID(check_id), "critical", "down")
    await agent.reload(Config(node_name="node1", services=in_file))
    await register(agent, Name="api", Check={**TTL, "CheckID": "api", "Status": "passing"})
    assert {(check.status, check.output) for check in agent.local.checks.values()} == {("critical", "down")}
    await agent.close()


async def test_repeated_registrations_do_not_postpone_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object) -> tuple[str, str]:
        return "critical", "down"

    monkeypatch.setitem(runner.PROBES, "tcp", fail)
    monkeypatch.setattr(runner, "MIN_INTERVAL", 0)
    agent = an_agent(None)
    check = {"TCP": "127.0.0.1:1", "Interval": "50ms", "Status": "passing", "FailuresBeforeCritical": 3}
    async with asyncio.timeout(60):
        await register(agent, Name="web", Check=check)
        while agent.local.checks[ScopedID("service:web")].status != "critical":
            await register(agent, Name="web", Check=check)
            await asyncio.sleep(0.005)
    await agent.close()


async def test_after_a_restart_a_check_keeps_the_catalogs_status_until_it_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def probe(check: CheckType, _: object) -> tuple[str, str]:
        if check.tcp != "quick:1":
            await asyncio.Event().wait()
        return "critical", "new"

    class Catalog(Caller):
        async def call(self, method: str, args: Wire) -> Any:
            if method != "Health.NodeChecks":
                return IndexedNodeServiceList()
            rows = [HealthCheck(check_id=name, status="passing", output="old") for name in ("quick", "slow")]
            return IndexedHealthChecks(health_checks=[*rows, HealthCheck(check_id="dead", status="critical")])

    monkeypatch.setitem(runner.PROBES, "tcp", probe)
    checks = [{"name": name, "tcp": f"{name}:1", "interval": "1h"} for name in ("quick", "slow", "dead", "added")]
    checks[2]["status"] = "passing"
    local = LocalState(Catalog(), Node(node="node1"), False)
    agent = Registrations(Config(node_name="node1", checks=checks), local, tmp_path, "an-id", Nobody())
    agent.load()
    async with asyncio.timeout(60):
        while not local.checks[ScopedID("quick")].output:
            await asyncio.sleep(0.01)
    await local.sync()
    statuses = {name.id: check.status for name, check in local.checks.items()}
    assert statuses == {"quick": "critical", "slow": "passing", "dead": "critical", "added": "critical"}
    await agent.close()


async def test_a_registration_renews_a_ttl_and_a_reload_does_not() -> None:
    in_file = [{"name": "file", "check": {"id": "file", "ttl": "1h"}}]
    agent = an_agent(None, services=in_file)
    await register(agent, Name="api", Check={**TTL, "CheckID": "api"})
    timers = dict(agent.checks._timers)
    await agent.reload(Config(node_name="node1", services=in_file))
    await register(agent, Name="api", Check={**TTL, "CheckID": "api"})
    assert {check_id.id: timer.cancelled() for check_id, timer in timers.items()} == {"file": False, "api": True}
    await agent.close()


async def test_restarts_do_not_revive_an_expired_ttl_check_of_a_file(tmp_path: Path) -> None:
    in_file = [{"name": "file", "check": {"id": "file", "ttl": "1h", "status": "passing"}}]
    await an_agent(tmp_path, services=in_file).close()
    (path,) = (tmp_path / "checks" / "state").iterdir()
    path.write_text(json.dumps({**json.loads(path.read_bytes()), "Expires": time.time() - 1}))
    for _ in range(2):
        agent = an_agent(tmp_path, services=in_file)
        assert agent.local.checks[ScopedID("file")].status == "critical"
        await agent.close()


async def test_a_registration_that_is_taken_back_returns_the_service_to_its_file(tmp_path):
    agent = an_agent(tmp_path, services=[{"name": "web", "port": 80, "check": {"ttl": "1h"}}])
    definition = from_json(ServiceDefinition, {"Name": "web", "Port": 81, "Check": TTL}, style="agent")
    change = agent.plan_registration(expand(definition, "node1", False, agent.allocate_sidecar_port), False)
    undo = agent.plan_undo(change)
    await agent.commit(lambda: change)
    await agent.commit(lambda: agent.plan_revert(change, undo))
    assert agent.local.services[ScopedID("web")].port == 80
    assert not RegistrationStore(tmp_path).load_services()
    await agent.reload(Config(node_name="node1"))
    assert not agent.local.services and not agent.local.checks
    await agent.close()


async def test_a_repeated_registration_restarts_the_time_until_reaping() -> None:
    agent, check = an_agent(None), {**TTL, "CheckID": "web", "DeregisterCriticalServiceAfter": "1m"}
    await register(agent, Name="web", Check=check)
    agent.update_ttl_check(ScopedID("web"), "critical", "")
    due = time.monotonic() + 60
    assert agent.find_reapable(due) == ids("web")
    await register(agent, Name="web", Check=check)
    assert agent.find_reapable(due + 1000) == set()
    agent.update_ttl_check(ScopedID("web"), "critical", "")
    assert agent.find_reapable(due) == set()
    assert agent.find_reapable(due + 1000) == ids("web")
    await agent.checks.close()
