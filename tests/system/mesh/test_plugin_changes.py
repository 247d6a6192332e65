"""A plugin is never skipped, its upgrade fails no call, and one that could not load recovers."""

import hashlib
import json
import threading
from collections import Counter

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.mesh.wasm.modules import teapot_module
from tests.mesh.wasm.registry import Answer, Server
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import dev_agent, free_ports
from tests.support.waiting import until


class Store(Server):
    """It responds only while `is_open` is set."""

    def __init__(self):
        super().__init__()
        self.is_open = threading.Event()
        self.is_open.set()

    def answer(self, path, query, authorization):
        self.is_open.wait(60)
        return super().answer(path, query, authorization)

    def describe(self, status, has_checksum):
        """Return the arguments of a plugin that responds with a status."""
        checksum = {"SHA256": hashlib.sha256(teapot_module(status)).hexdigest()} if has_checksum else {}
        return {"URL": f"{self.url}/{status}.wasm", **checksum}

    def publish(self, status):
        self.answers[f"/{status}.wasm"] = Answer(teapot_module(status))


class World:
    """`shop` calls `web`; they have an Envoy each, or share that of the host."""

    def __init__(self, agent, mesh, is_shared):
        self.agent, self.mesh, self.store, service = agent, mesh, Store(), Service("web")
        mesh.callback(self.store.stop)
        mesh.callback(service.shutdown)
        (self.port,) = free_ports(1)
        self.write()
        for name, upstreams in (("web", []), ("shop", [{"DestinationName": "web", "LocalBindPort": self.port}])):
            checks = [{"TTL": "1h", "Status": "passing"}]
            sidecar = {"Port": free_ports(1)[0], "Checks": checks, "Proxy": {"Upstreams": upstreams}}
            row = {"Name": name, "Port": service.server_port, "Connect": {"SidecarService": sidecar}}
            agent.json("PUT", "/v1/agent/service/register", row)
            if not is_shared:
                mesh.envoy(name)
        if is_shared:
            mesh.envoy("web", "-host")
        self.settles(200)

    def write(self, *plugins, protocol="http"):
        extensions = [{"Name": "lictor/plugin", "Arguments": item} for item in plugins]
        entry = {"Kind": "service-defaults", "Name": "web", "Protocol": protocol, "EnvoyExtensions": extensions}
        self.agent.json("PUT", "/v1/config", entry)

    def ask(self):
        try:
            return ask(self.port)[0]
        except OSError:
            return 0

    def settles(self, *statuses):
        """Wait for one of some statuses, and return all that came before."""
        seen = Counter()

        def has_settled():
            seen.update(latest := [self.ask() for _ in range(5)])
            return set(latest) <= set(statuses)

        until(has_settled, logs=lambda: f"{seen}\n{self.mesh.log('web')[-3000:]}\n{self.agent.log.read_text()[-3000:]}")
        return seen

    def read_status(self):
        rows = json.loads(self.agent.cli("connect", "status", "-format=json").stdout)
        return {row["Service"]: (row["State"], row.get("Reason", "")) for row in rows}

    def expect_named(self, text):
        until(lambda: text in self.read_status()["web"][1], logs=lambda: str(self.read_status()))
        assert self.read_status()["web"][0] == "rejecting" and self.read_status()["shop"][0] == "current"
        explained = self.agent.cli("explain", "shop", "web")
        assert explained.returncode and text in explained.stdout

    def expect_recovery(self, status):
        assert 200 not in self.settles(status)
        until(lambda: self.read_status()["web"][0] == "current", logs=lambda: str(self.read_status()))


@pytest.fixture(scope="module", params=["sidecars", "host"])
def running(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("plugins")
    with dev_agent(folder, ports={"grpc": free_ports(1)[0]}) as agent, Mesh(agent, folder) as mesh:
        yield World(agent, mesh, request.param == "host")


@pytest.fixture
def world(running):
    running.write()
    running.settles(200)
    return running


def test_a_plugin_for_requests_closes_a_service_without_http(world):
    world.store.publish(409)
    plugin = world.store.describe(409, True)
    world.write(plugin)
    world.settles(409)
    world.write(plugin, protocol="tcp")
    assert 200 not in world.settles(0)
    explained = world.agent.cli("explain", "shop", "web")
    assert explained.returncode and "has no port with the protocol" in " ".join(explained.stdout.split())
    world.write(plugin)
    world.expect_recovery(409)


@pytest.mark.parametrize(("has_checksum", "first", "second"), [(False, 410, 411), (True, 412, 413)])
def test_the_earlier_module_runs_until_the_next_is_there(world, has_checksum, first, second):
    store = world.store
    store.publish(first), store.publish(second)
    world.write(store.describe(first, has_checksum))
    world.settles(first)
    store.is_open.clear()
    world.write(store.describe(second, has_checksum))
    until(lambda: "earlier version" in world.read_status()["web"][1])
    assert {world.ask() for _ in range(20)} == {first}
    store.is_open.set()
    assert world.settles(second).keys() <= {first, second}


@pytest.mark.parametrize(("has_checksum", "first", "second"), [(False, 414, 415), (True, 416, 417)])
def test_a_module_that_stays_away_refuses_calls_until_it_appears(world, has_checksum, first, second):
    store = world.store
    store.publish(first)
    world.write(store.describe(first, has_checksum))
    world.settles(first)
    world.write(store.describe(second, has_checksum))
    assert 200 not in world.settles(503)
    world.expect_named(f"{second}.wasm): its module cannot be pulled: the server responds with status 404")
    store.publish(second)
    world.expect_recovery(second)


def test_a_download_that_is_cut_short_is_repeated(world):
    world.store.answers["/419.wasm"] = Answer(teapot_module(419)[:40])
    world.write(world.store.describe(419, False))
    world.settles(503)
    world.expect_named("not a whole WebAssembly module")
    world.store.publish(419)
    world.expect_recovery(419)


def test_a_plugin_without_code_is_named(world):
    world.write({"Name": "empty"})
    world.settles(500, 503)
    world.expect_named("empty")
    assert "Correct or remove the plugin" in world.agent.cli("explain", "shop", "web").stdout


def test_a_broken_module_of_consuls_extension_is_named(world, tmp_path):
    (file := tmp_path / "cut.wasm").write_bytes(teapot_module()[:40])
    config = {"VmConfig": {"Code": {"Local": {"Filename": str(file)}}}}
    arguments = {"Protocol": "http", "ListenerType": "inbound", "PluginConfig": config}
    extension = {"Name": "builtin/wasm", "Required": True, "Arguments": arguments}
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "EnvoyExtensions": [extension]}
    world.agent.json("PUT", "/v1/config", entry)
    world.settles(0, 503)
    world.expect_named("builtin/wasm cannot load its module")


def test_a_broken_file_refuses_calls_each_time_that_it_is_written_until_it_is_mended(world, tmp_path):
    (file := tmp_path / "cut.wasm").write_bytes(teapot_module()[:40])
    for _ in range(2):
        world.write()
        world.settles(200)
        world.write({"URL": f"file://{file}"})
        world.settles(500)
        world.expect_named("a plugin refuses all calls")
    file.write_bytes(teapot_module())
    world.expect_recovery(418)


@pytest.mark.parametrize("has_loaded", [False, True])
def test_a_missing_file_keeps_no_other_plugin_away(world, tmp_path, has_loaded):
    optional, required = tmp_path / "optional.wasm", tmp_path / "required.wasm"
    required.write_bytes(teapot_module(401))
    if has_loaded:
        optional.write_bytes(teapot_module(402))
    world.write(first := {"URL": f"file://{optional}", "OnFailure": "open"})
    if has_loaded:
        world.settles(402)
        optional.unlink()
    else:
        until(lambda: "a plugin is skipped" in world.read_status()["web"][1])
        assert world.ask() == 200
    world.write(first, {"URL": f"file://{required}", "Phase": "authn"})
    world.settles(401)


def test_a_plugin_that_returns_in_a_rejected_listener_closes_the_port(world, tmp_path):
    (file := tmp_path / "teapot.wasm").write_bytes(teapot_module())
    world.write(plugin := {"URL": f"file://{file}"})
    world.settles(418)
    world.write()
    world.settles(200)
    logs = {"Enabled": True, "Type": "file", "Path": str(tmp_path / "missing/log")}
    world.agent.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
    until(lambda: "rejects a Listener" in world.read_status()["web"][1])
    world.write(plugin)
    world.settles(0, 418, 503)
    world.agent.json("DELETE", "/v1/config/proxy-defaults/global")
    world.settles(418)
