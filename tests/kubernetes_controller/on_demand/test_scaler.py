"""Sizes and registrations follow the calls, in a cluster in memory."""

import asyncio
import contextlib
import json
import time

import msgspec
import pytest

from http_client.api.protocol import ApiResponse
from http_client.response import Head
from kubernetes_controller.annotation_names import PREFIX, STATUS
from kubernetes_controller.client.api import WatchEvent
from kubernetes_controller.on_demand import plan_index, planner, scaler, sleeper
from kubernetes_controller.on_demand.activator import Activator, CallRefused
from kubernetes_controller.on_demand.activity import Activity
from kubernetes_controller.on_demand.plans import IDLE_AFTER, WAKE_TIMEOUT
from model.go.time import GoTime
from model.structs.catalog import ServiceRef
from tests.kubernetes_controller.services.cluster import Cluster
from tests.mesh.policies.entries import policy, rule
from tests.support.process import free_ports
from tests.support.waiting import until_async

KEY = "shop", "web"
STAND_IN = "web_asleep_lictor-c-web-sidecar-proxy"


class Servers:
    """The catalog, the policies and the traffic statistics."""

    def __init__(self):
        self.rows, self.policies, self.pairs, self.missing = {}, [], [], []
        self.period = lambda: (0, time.time())

    async def put(self, path, body):
        if path.endswith("/deregister"):
            self.rows.pop(body["ServiceID"], None)
        else:
            self.rows[body["Service"]["ID"]] = body

    async def get(self, path, **params):
        return [{"Service": "web", "Missing": self.missing}] if "traffic" in path else None

    async def get_items(self, path, **params):
        return list(map(msgspec.json.encode, self.policies))

    async def request(self, method, path, params):
        times = (GoTime.from_unix(seconds).rfc3339() for seconds in self.period())
        headers = list(zip(("X-Lictor-Traffic-Start", "X-Lictor-Traffic-End"), times, strict=True))
        return ApiResponse(200, json.dumps(self.pairs).encode(), Head(200, "", headers))


class World(Cluster):
    """Also the API server, with the Deployment `web`."""

    def __init__(self):
        self.servers = Servers()
        super().__init__(self.servers)
        self.is_watched = False
        self.sizes, self.replicas, self.becomes_ready = {}, 0, True
        self.container = {"name": "web", "readinessProbe": {"httpGet": {"port": 8080}}}
        self.annotations = {f"{PREFIX}connect-inject": "true", f"{PREFIX}transparent-proxy": "true"}
        self.add_pod("lictor/controller", has_proxy=False)
        self.annotate({IDLE_AFTER: "1ms"})
        self.scale(2)

    def annotate(self, annotations, cluster_ip="10.96.0.5"):
        spec = {"selector": {"app": "web"}, "clusterIP": cluster_ip, "ports": [{"port": 80}]}
        self.store(self.informers.services, "shop/web", {"annotations": annotations}, spec=spec)

    def store(self, informer, path, metadata=None, **fields):
        if path.startswith("shop/web-"):
            metadata = metadata | {"ownerReferences": [{"kind": "ReplicaSet", "name": "web"}]}
        super().store(informer, path, metadata, **fields)

    def scale(self, replicas):
        for number in range(replicas, self.replicas):
            self.delete(self.informers.pods, f"shop/web-{number}")
        for number in range(self.replicas, replicas):
            self.add_pod(f"shop/web-{number}", is_ready=self.becomes_ready, app="web")
        self.replicas = replicas

    async def watch(self, path, kind):
        self.is_watched = True
        while True:
            template = {"metadata": {"labels": {"app": "web"}, "annotations": self.annotations}}
            spec = {"replicas": self.replicas, "template": template | {"spec": {"containers": [self.container]}}}
            about = {"namespace": "shop", "name": "web", "uid": "u", "resourceVersion": str(self.replicas)}
            yield WatchEvent("LISTING", None)
            yield WatchEvent("ADDED", msgspec.json.decode(json.dumps({"metadata": about, "spec": spec}), type=kind))
            yield WatchEvent("SYNCED", None)
            await asyncio.sleep(0.005)

    async def get(self, path):
        return {"data": self.sizes, "spec": {"replicas": self.replicas}}

    find = get

    async def merge(self, path, body):
        if "spec" in body:
            self.scale(body["spec"]["replicas"])
        else:
            self.sizes = {uid: size for uid, size in (self.sizes | body["data"]).items() if size}

    async def warn(self, kind, version, about, reason, text, is_lasting=False):
        self.events.append(text)

    def add_parts(self, context):
        self.planner = planner.Planner(context, "controllers", lambda: "controller")
        scaler.Scaler(context, self.planner, self.sync.pods)

    @contextlib.asynccontextmanager
    async def leader(self):
        try:
            async with self.controller():
                yield
        finally:
            await self.planner.close()

    async def fall_asleep(self):
        await until_async(lambda: not self.replicas and len(self.servers.rows) == 2 and STAND_IN in self.servers.rows)
        self.servers.missing = [{}]  # Once woken, it stays awake.

    async def call(self):
        return await self.planner._wake(KEY)

    async def wait_for_event(self, text):
        await until_async(lambda: any(text in event for event in self.events))


@pytest.fixture
def world(monkeypatch):
    for module, name in ((scaler, "POLL_INTERVAL"), (scaler, "STEP_INTERVAL"), (planner, "DEBOUNCE")):
        monkeypatch.setattr(module, name, 0.01)
    monkeypatch.setattr(planner, "HANDOVER", 0)
    monkeypatch.setattr(sleeper, "DRAIN_TIME", 0.01)
    monkeypatch.setattr(sleeper, "OVERLAP", 0.01)
    monkeypatch.setattr(plan_index, "PORTS", free_ports(1))
    monkeypatch.setattr(planner, "Activator", lambda locate: Activator(locate, "127.0.0.1"))
    return World()


async def test_the_next_leader_wakes_it_to_its_former_size(world):
    async with world.leader():
        await world.fall_asleep()
        stand_in = world.servers.rows[STAND_IN]["Service"]
        assert (stand_in["Port"], stand_in["Meta"]["app"]) == (plan_index.PORTS[0], "web")
        assert stand_in["TaggedAddresses"]["virtual"]["Address"] == "10.96.0.5"
        assert world.mesh_services.name(KEY) == "web"
    async with world.leader():
        await until_async(lambda: world.mesh_services.name(KEY))
        assert not world.replicas
        address, _ = await world.call()
        assert address in [pod.status.pod_ip for pod in world.informers.pods if pod.metadata.annotations[STATUS]]
        await until_async(lambda: STAND_IN not in world.servers.rows and not world.sizes)
        assert world.replicas == 2
        assert {row["Service"]["Meta"]["lictor-wake-timeout"] for row in world.servers.rows.values()} == {"60"}


async def test_removing_the_annotation_restores_the_size_even_if_no_controller_saw_it(world):
    async with world.leader():
        await world.fall_asleep()
    world.annotate({})
    async with world.leader():
        await until_async(lambda: world.replicas == 2 and not world.sizes)


async def test_a_failed_start_turns_the_stand_in_critical(world):
    world.annotate({IDLE_AFTER: "1ms", WAKE_TIMEOUT: "50ms"})
    async with world.leader():
        await world.fall_asleep()
        world.becomes_ready = False
        with pytest.raises(CallRefused):
            await world.call()
        await until_async(lambda: world.servers.rows[STAND_IN]["Check"]["Status"] == "critical")
        await world.wait_for_event("No Pod of web was ready within 0.05s")


async def test_no_call_is_relayed_past_a_policy_on_addresses(world):
    async with world.leader():
        await world.fall_asleep()
        world.servers.policies = [policy("office", "deny", rule({"source.ip": "10.9.0.0/16"}))]
        await world.wait_for_event("the policy office")
        await until_async(lambda: world.replicas == 2 and STAND_IN not in world.servers.rows)
        with pytest.raises(CallRefused):
            await world.call()


def keep_tcp_probe(world):
    world.container.update(readinessProbe={"tcpSocket": {"port": 80}})
    world.annotations["consul.hashicorp.com/transparent-proxy-overwrite-probes"] = "false"


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda world: world.annotate({IDLE_AFTER: "5"}), "lictor.io/idle-after: "),
        (lambda world: world.annotate({IDLE_AFTER: "-1s"}), "must be positive"),
        (lambda world: world.annotate({WAKE_TIMEOUT: "2h"}), "at most 3600s"),
        (lambda world: world.annotate({IDLE_AFTER: "1ms"}, "None"), "a cluster IP"),
        (lambda world: world.annotations.clear(), "get no proxy"),
        (lambda world: world.container.pop("readinessProbe"), "no readinessProbe"),
        (keep_tcp_probe, "tcpSocket"),
    ],
)
async def test_an_event_says_why_it_stays_awake(world, change, reason):
    change(world)
    async with world.leader():
        await world.wait_for_event(reason)
    assert world.replicas == 2 and STAND_IN not in world.servers.rows


async def test_the_pod_is_predicted_again_only_after_a_cause_has_changed(world, monkeypatch):
    predictions, reads, predict_pod = [], [], scaler.predict_pod
    monkeypatch.setattr(scaler, "predict_pod", lambda *causes: predictions.append(causes) or predict_pod(*causes))
    world.servers.period = lambda: reads.append(1) or (0, 0)
    async with world.leader():
        await until_async(lambda: len(reads) > 5)
        assert len(predictions) == 1
        world.container.pop("readinessProbe")
        world.scale(3)
        await world.wait_for_event("no readinessProbe")
        world.label("shop", {"team": "a"})
        await until_async(lambda: len(predictions) == 3)


async def test_a_new_controller_gets_a_stand_in_and_a_dropped_plan_loses_its_port(world):
    async with world.leader():
        await world.fall_asleep()
        world.store(
            world.informers.pods,
            "lictor/other",
            {"uid": "other", "labels": {"app": "controller"}},
            spec={"nodeName": "n"},
            status={"phase": "Running", "hostIP": "10.0.0.1", "podIP": "10.1.1.1"},
        )
        world.add_service("lictor/controllers", app="controller")
        await until_async(lambda: len(world.planner.list_controllers()) == 2 and len(world.servers.rows) == 4)
        world.annotate({})
        await until_async(lambda: world.replicas == 2 and not world.planner.activator.is_listening(plan_index.PORTS[0]))


async def test_deployments_are_not_watched_without_an_annotation(world):
    world.annotate({})
    async with world.leader():
        await world.settle()
        assert not world.is_watched


async def test_calls_gaps_and_missing_proxies_end_a_quiet_period():
    servers, web = Servers(), [ServiceRef("web", "")]
    activity = Activity(servers)

    async def read(start, end, **pair):
        servers.period = lambda: (start, end)
        servers.pairs = [{"LastSeen": GoTime.from_unix(end - 10).rfc3339(), **pair}] if pair else []
        await activity.refresh(web)
        return activity.quiet(web)

    assert await read(100, 160, Destination="Web") == (150, 160)
    assert await read(160, 220, Source="web", Destination="db") == (150, 220)
    assert await read(170, 230, Destination="web", DestinationNamespace="other") == (150, 230)
    assert await read(300, 360) == (300, 360)
    servers.missing = [{}]
    assert await read(310, 370) == (370, 370) and not activity.is_missing(web[0])
    assert await read(410, 470) == (470, 470) and activity.is_missing(web[0])
