"""A mesh of transparent sidecars on nodes without agents, and changes to it. All addresses are on loopback."""

import asyncio
import contextlib
import json
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from typing import Any, NamedTuple

import aiohttp

from benchmarks.support.clusters import MAX_CONNECTIONS, LictorCluster, eventually, request, running
from benchmarks.support.measure import cpu_with_ended_children
from benchmarks.support.simulated_envoys import SimulatedEnvoy, until_all
from kubernetes_controller.annotation_names import OPEN_PORTS, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Metadata, Pod, PodSpec, PodStatus
from kubernetes_controller.other_meshes.defaults import compose_defaults, compose_metrics
from kubernetes_controller.pods.access_control import discovery_rules
from kubernetes_controller.pods.annotations import PodSettings
from kubernetes_controller.services.memberships import Membership, PodPort
from kubernetes_controller.services.registrations import pod_registrations
from mesh import naming
from mesh.envoy.bootstrap.config import (
    DEFAULT_ADMIN,
    FIRST_CALLS_SETTING,
    SHORT_TAGS_SETTING,
    Address,
    Bootstrap,
    compose_bootstrap,
)
from mesh.envoy.first_calls import address_callee
from mesh.envoy.pod_directory import service_key
from mesh.envoy.resource import ENDPOINTS, FILTER, LISTENER, ROUTES
from mesh.services.labels import DEFAULTS, POD_UID, pod_key

ROOT = "00000000-0000-0000-0000-00000000bbbb"
PER_NODE = 20
"""Instances on a node."""
Registrations = list[dict[str, Any]]
"""Those of an instance and of its sidecar."""


class Mix(NamedTuple):
    """The size and kind of a mesh. Each service has at least two instances; `proxies` of all are connected."""

    services: int = 40
    proxies: int = 40
    http: float = 0.5
    """The share of the services that speak HTTP."""
    pods: bool = False
    """Whether they are Pods under `-replace=istio` rather than plain instances."""
    namespaces: int = 1
    intentions: int = 0
    """The number of services that each may call; 0 means all, by a wildcard."""
    traffic: bool = True
    first_calls: bool = False
    """Whether the Envoys load a service when it is first dialed."""
    called: int = 10
    """The number of services that each of those dials."""

    @property
    def settings(self) -> dict[str, bool]:
        """The bootstrap settings of the Envoys."""
        return {SHORT_TAGS_SETTING: True, FIRST_CALLS_SETTING: self.first_calls}


class Cost(NamedTuple):
    """CPU seconds of all servers, seconds until the last proxy has a change, and the bytes for each that gets it."""

    cpu: float
    seconds: float
    size: float


def _address(block: int, number: int) -> str:
    """Return an address that is not a part of any other."""
    return f"127.{block + number // 10_000}.{100 + number // 100 % 100}.{100 + number % 100}"


def _contains(envoy: SimulatedEnvoy, kind: str, text: str, names: list[str]) -> bool:
    """Return whether a resource has a text. `names` remembers which, for other Envoys."""
    resources, part = envoy.resources[kind], text.encode()
    names[:] = names or [name for name, resource in resources.items() if part in resource.body]
    return any(part in resources[name].body for name in names if name in resources)


class LargeMesh:
    """The servers' catalog and the simulated Envoys. Services have numbers; a rejected write raises RuntimeError."""

    def __init__(self, cluster: LictorCluster, http: aiohttp.ClientSession, tasks: asyncio.TaskGroup, mix: Mix) -> None:
        self.cluster, self.http, self.mix, self._group = cluster, http, mix, tasks
        self.services, self._instances = mix.services, 0
        self.envoys: dict[SimulatedEnvoy, int] = {}
        """With their services."""
        self.tasks: list[asyncio.Task[None]] = []

    async def put(self, path: str, body: object) -> Any:
        """Write through a running server."""
        return await self.request("PUT", path, json.dumps(body))

    async def request(self, method: str, path: str, body: str | None = None) -> Any:
        """Return the JSON with which a running server responds."""
        port = next(port for port, process in zip(self.cluster.http, self.cluster.processes, strict=True) if process)
        async with self.http.request(method, f"http://127.0.0.1:{port}/v1/{path}", data=body) as response:
            if response.status != 200:
                raise RuntimeError(f"{method} {path}: {response.status} {await response.text()}")
            return await response.json()

    def cpu_seconds(self) -> float:
        """Return the CPU time so far of the running servers."""
        return sum(map(cpu_with_ended_children, self.cluster.pids))

    def _namespace(self, service: int) -> str:
        return f"team-{service % self.mix.namespaces}" if self.mix.namespaces > 1 else ""

    def name(self, service: int, key: str = "Name") -> dict[str, str]:
        """Return the fields that name a service."""
        return {key: f"app-{service}"} | ({"Namespace": self._namespace(service)} if self._namespace(service) else {})

    def is_http(self, service: int) -> bool:
        """Return whether a service speaks HTTP; the first does, if any."""
        return service * self.mix.http % 1 < self.mix.http

    def _list_callers(self, service: int) -> set[int]:
        return {(service - number) % self.mix.services for number in range(self.mix.intentions)}

    def _list_allowed(self, service: int) -> list[SimulatedEnvoy]:
        callers = () if self.mix.pods else self._list_callers(service)  # Such Pods also get what they may not call.
        return [envoy for envoy, own in self.envoys.items() if not callers or own in callers]

    def _list_audience(self, service: int) -> list[SimulatedEnvoy]:
        """Return the Envoys that have a service."""
        if not self.mix.first_calls:
            return self._list_allowed(service)
        gate = naming.callee_name(self._find_key(service))
        return [envoy for envoy in self.envoys if gate in envoy.dialed]

    def _find_key(self, service: int) -> str:
        return service_key(address_callee(naming.service_label(self.name(service)["Name"], self._namespace(service))))

    async def find_virtual_address(self, service: int) -> str:
        """Return that of a service with a sidecar."""
        rows = await self.request("GET", f"catalog/connect/{self.name(service)['Name']}?ns={self._namespace(service)}")
        return str(rows[0]["ServiceTaggedAddresses"]["consul-virtual"]["Address"])

    async def fill(self) -> None:
        """Create the services with their instances, and the Envoys with their tokens."""
        mix = self.mix
        if mix.namespaces > 1:
            await self.put("namespace", {"Name": "first"})  # Enables them, which the policy needs.
            await self.put("acl/policy", {"Name": "discovery", "Rules": json.dumps(discovery_rules(True))})
            defaults = {"PolicyDefaults": [{"Name": "discovery"}]}
            for service in range(mix.namespaces):
                await self.put("namespace", {"Name": self._namespace(service), "ACLs": defaults})
        if not mix.intentions:
            anyone = {"Name": "*"} | ({"Namespace": "*"} if mix.namespaces > 1 else {})
            await self.put(
                "config", {"Kind": "service-intentions", **anyone, "Sources": [anyone | {"Action": "allow"}]}
            )
        for entry in (compose_defaults("replace", ["istio"]), compose_metrics("replace")) if mix.pods else ():
            await self.put("config", entry)
        await asyncio.gather(*(self.define(service) for service in range(mix.services)))
        owners = [number // 2 % mix.services for number in range(max(2 * mix.services, mix.proxies))]
        instances = [self.compose(service) for service in owners]
        await asyncio.gather(*map(self.register, instances))
        options = await asyncio.gather(*map(self.log_in, instances[: mix.proxies]))
        self.envoys = {SimulatedEnvoy(compose_bootstrap(item)): own for item, own in zip(options, owners, strict=False)}

    async def define(self, service: int) -> None:
        """Write the entries of a service."""
        if self.is_http(service):
            await self.put("config", {"Kind": "service-defaults", **self.name(service), "Protocol": "http"})
        if sources := [{**self.name(caller), "Action": "allow"} for caller in self._list_callers(service)]:
            await self.put("config", {"Kind": "service-intentions", **self.name(service), "Sources": sources})

    def compose(self, service: int) -> Registrations:
        """Return a new instance."""
        number, name, namespace = self._instances, self.name(service)["Name"], self._namespace(service)
        self._instances += 1
        node = number % (1 + max(2 * self.mix.services, self.mix.proxies) // PER_NODE)
        labels = {"app": name, "version": "v1", DEFAULTS: "replace"}
        annotations = {TRANSPARENT_STATUS: "enabled"} | ({OPEN_PORTS: "[]"} if self.mix.pods else {})
        pod = Pod(
            Metadata(
                f"pod-{number}", namespace or "default", str(uuid.uuid4()), labels=labels, annotations=annotations
            ),
            PodSpec(f"node-{node}", name),
            PodStatus(host_ip=_address(100, node), pod_ip=_address(110, number)),
        )
        cluster_ip = _address(200, service) if self.mix.pods else ""
        membership = Membership(
            name, (PodPort("web", 8080, 80),), name, cluster_ip, True, "", True, namespace=namespace
        )
        registrations = list(pod_registrations(pod, PodSettings(), membership).values())
        for registration in () if self.mix.pods else registrations:
            registration["NodeMeta"] = registration["Service"]["Meta"] = {}
        return registrations

    async def register(self, instance: Registrations) -> None:
        """Register an instance, and then its sidecar."""
        for registration in instance:
            await self.put("catalog/register", registration)

    async def log_in(self, instance: Registrations) -> Bootstrap:
        """Create a token for a sidecar, and return the options of its Envoy."""
        proxy, name = instance[1]["Service"], instance[0]["Service"]["Service"]
        namespace, uid = proxy.get("Namespace", ""), proxy["Meta"].get(POD_UID)
        token = await self.put(f"acl/token?ns={namespace}", {"ServiceIdentities": [{"ServiceName": name}]})
        first, *others = (Address("127.0.0.1", port) for port in self.cluster.grpc)
        options = Bootstrap(proxy["ID"], name, "dc1", first, DEFAULT_ADMIN, token=token["SecretID"], release=(1, 40))
        return options._replace(
            more_agents=tuple(others),
            settings=self.mix.settings,
            node=instance[1]["Node"],
            namespace=namespace,
            pod=pod_key(uid, proxy["Port"]) if uid else "",
            traffic_key=uuid.uuid4().hex if self.mix.traffic else "",
        )

    async def start(self) -> None:
        """Connect all Envoys at once, and wait until they are ready."""
        for number, envoy in enumerate(self.envoys):
            self.tasks.append(self._group.create_task(envoy.run(self.cluster.grpc, number)))
        count = min(self.mix.intentions or self.mix.services, self.mix.services)
        if not self.mix.first_calls:
            await until_all(self.envoys, lambda envoy: envoy.is_ready and len(envoy.resources[ENDPOINTS]) >= count)
            return
        for envoy, own in self.envoys.items():
            await until_all([envoy], lambda envoy: envoy.is_ready)
            for step in range(min(count, self.mix.called)):
                envoy.dial(naming.callee_name(self._find_key((own + step) % self.mix.services)))
        await until_all(self.envoys, lambda x: x.is_ready and all(name in x.resources[LISTENER] for name in x.dialed))

    async def add(self, service: int) -> Registrations:
        """Add an instance, and wait until its callers have it."""
        instance, names = self.compose(service), list[str]()
        await self.register(instance)
        address = instance[1]["Service"]["Address"]
        await until_all(self._list_audience(service), lambda x: _contains(x, ENDPOINTS, address, names) and x.is_ready)
        return instance

    async def remove(self, service: int, instance: Registrations) -> None:
        """Remove an instance that was added, and wait until its callers have lost it."""
        audience, address, names = self._list_audience(service), instance[1]["Service"]["Address"], list[str]()
        await until_all(audience[:1], lambda envoy: _contains(envoy, ENDPOINTS, address, names))
        for item in reversed(instance):
            namespace = item["Service"].get("Namespace", "")
            await self.put(
                f"catalog/deregister?ns={namespace}", {"Node": item["Node"], "ServiceID": item["Service"]["ID"]}
            )
        await until_all(audience, lambda envoy: not _contains(envoy, ENDPOINTS, address, names))

    async def add_service(self) -> None:
        """Add a service with one instance, and wait until its callers have it."""
        self.services += 1
        await self.define(self.services - 1)
        await self.add(self.services - 1)
        if self.mix.first_calls:
            key, names = self._find_key(self.services - 1), list[str]()
            await until_all(self._list_allowed(self.services - 1), lambda envoy: _contains(envoy, FILTER, key, names))

    async def route(self, service: int) -> None:
        """Give an HTTP service another route, and wait until its callers have it."""
        path, names = f"/{uuid.uuid4().hex}", list[str]()
        routes = [{"Match": {"HTTP": {"PathPrefix": path}}, "Destination": {"RequestTimeout": "5s"}}]
        await self.put("config", {"Kind": "service-router", **self.name(service), "Routes": routes})
        await until_all(self._list_audience(service), lambda envoy: _contains(envoy, ROUTES, path, names))

    @contextlib.asynccontextmanager
    async def measuring(self, costs: list[Cost], quiet: float = 0.3) -> AsyncIterator[None]:
        """Add the cost of the block to a list; it lasts until the servers have been almost idle for `quiet` seconds."""
        sizes, began, before = [x.received_bytes for x in self.envoys], time.monotonic(), self.cpu_seconds()
        yield
        used = self.cpu_seconds()
        for _ in range(100):  # Unless they never are.
            await asyncio.sleep(quiet)
            earlier, used = used, self.cpu_seconds()
            if used - earlier < 0.2 * quiet:
                break
        sizes = [x.received_bytes - size for x, size in zip(self.envoys, sizes, strict=True) if x.received_bytes > size]
        last = max(envoy.last_response for envoy in self.envoys)
        costs.append(Cost(used - before, last - began, sum(sizes) / max(1, len(sizes))))


@contextlib.asynccontextmanager
async def large_mesh(mix: Mix, servers: int = 3, program: Sequence[str] = ()) -> AsyncIterator[LargeMesh]:
    """Run servers with ACLs; the mesh is still to be filled."""
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    limits = {"http_max_conns_per_client": MAX_CONNECTIONS}
    with running(LictorCluster(servers, 0, program, acl=acl, limits=limits)) as cluster:
        eventually(lambda: request(cluster.http[0], "PUT", f"/v1/kv/ready?token={ROOT}")[0] == 200, "the first write")
        options = {"headers": {"X-Consul-Token": ROOT}, "timeout": aiohttp.ClientTimeout()}
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=32), **options) as http:  # noqa: SIM117
            async with asyncio.TaskGroup() as tasks:
                mesh = LargeMesh(cluster, http, tasks, mix)
                yield mesh
                for task in mesh.tasks:
                    task.cancel()
