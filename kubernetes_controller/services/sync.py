"""Keeps the catalog in sync with Kubernetes' Services and Pods.

Changes are written as they come. Once a minute, and when this controller becomes the leader, the catalog is read and
compared: registrations that others deleted are restored, and stale ones of ours are removed.
"""

import asyncio
import contextlib
import hashlib
import itertools
import json
import logging
import re
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from eventloop.fairness import checkpoint
from eventloop.memory import release_gradually
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Handler, Informer, Key
from kubernetes_controller.client.objects import EndpointSlice, Metadata, Pod, Service
from kubernetes_controller.client.work_queue import WorkQueue
from kubernetes_controller.gateways.backends import Backends
from kubernetes_controller.installed_gateways import InstalledGateways
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.annotations import SERVICE, Defaults, PodSettings, parse_annotations
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.transparency import describe_exception
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.registrations import (
    ID,
    SOURCE,
    SYNTHETIC,
    Options,
    Problem,
    Registrations,
    compose_registrations,
    instance_id,
)

log = logging.getLogger("lictor.kubernetes")

COMPARE_INTERVAL = 60.0
MAX_CONCURRENT_WRITES = 32
"""Maximum concurrent registration writes per Service."""
ENDPOINT_BATCH_SIZE = 50
"""Endpoints whose registrations are composed in one event loop iteration."""
NOTE_PREFIX = "lictor"
"""The prefix of our checks' notes; the Kubernetes cluster and a digest of the registration follow."""
_LEGACY_NOTE = re.compile(f"{NOTE_PREFIX} [0-9a-f]{{16}}")
"""The notes of controllers that supported only one Kubernetes cluster."""


class Informers(msgspec.Struct):
    """The informers that the sync depends on."""

    services: Informer[Service]
    slices: Informer[EndpointSlice]
    pods: Informer[Pod]

    async def wait_until_synced(self) -> None:
        """Wait until all informers have synced."""
        for item in (self.services, self.slices, self.pods):
            await item.synced.wait()


class ServiceSync:
    """Syncs Services and Pods to the catalog."""

    def __init__(
        self,
        informers: Informers,
        cluster: AsyncApiClient,
        events: EventRecorder,
        options: Options,
        defaults: Defaults,
        identities: ServiceOwners,
        kubernetes: str,
        mesh_services: MeshServices,
        gateways: Backends | None = None,
        installed: InstalledGateways | None = None,
    ) -> None:
        """`identities` decides which services Pods may act as, `kubernetes` identifies their cluster in the catalog,
        `gateways` adds the registrations that the Gateway API needs, `installed` those of other gateways;
        `mesh_services` records which Services are in the mesh.
        """
        self._informers = informers
        self._cluster = cluster
        self._events = events
        self._options = options
        self._defaults = defaults
        self._note_prefix = f"{NOTE_PREFIX} {kubernetes} "
        self._identities = identities
        self._slices: dict[Key, dict[Key, EndpointSlice]] = {}
        """Slices by Service."""
        self._services_of_pod: dict[Key, set[Key]] = {}
        """Services by Pod."""
        self._selectors = standalone.Selectors()
        self._desired: dict[Key, Registrations] = {}
        self._owners: dict[ID, Key] = {}
        """Which Service a registration comes from."""
        self._written_digests: dict[ID, str] = {}
        """Digests of the registrations in the catalog."""
        self._desired_digests: dict[ID, str] = {}
        """Digests of the desired registrations."""
        self._rejected: set[Key] = set()
        """Services with rejected registrations, which may be allowed once others have changed."""
        self._queue = WorkQueue[Key]("registering the Service", self._register)
        self._mesh_services = mesh_services
        self._gateways = gateways
        self._installed = installed
        if gateways is not None:
            gateways.on_ports_change.append(self._queue.add)

    # Changes

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        service = after or before
        assert service is not None
        self._selectors.update(before, after)
        self._queue.add(service.metadata.key)

    def _slice_changed(self, before: EndpointSlice | None, after: EndpointSlice | None) -> None:
        if before is not None:
            slices = self._slices.get(before.service, {})
            slices.pop(before.metadata.key, None)
            if not slices:
                self._slices.pop(before.service, None)
            for pod in _pods_of(before):
                # A slice may still list a Pod after it has terminated.
                if self._informers.pods.get(pod) is None and pod in self._services_of_pod:
                    self._services_of_pod[pod].discard(before.service)
                    if not self._services_of_pod[pod]:
                        del self._services_of_pod[pod]
            self._queue.add(before.service)
        if after is not None:
            self._slices.setdefault(after.service, {})[after.metadata.key] = after
            for pod in _pods_of(after):
                self._services_of_pod.setdefault(pod, set()).add(after.service)
                if standalone.key_of(pod) in self._desired:
                    self._queue.add(standalone.key_of(pod))
            self._queue.add(after.service)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        pod = after or before
        assert pod is not None
        for key in self._services_of_pod.get(pod.metadata.key, ()):
            self._queue.add(key)
        if standalone.key_of(pod.metadata.key) in self._desired or self._needs_synthetic_service(pod):
            self._queue.add(standalone.key_of(pod.metadata.key))
        if after is None:
            self._services_of_pod.pop(pod.metadata.key, None)

    def _needs_synthetic_service(self, pod: Pod) -> bool:
        """Return whether a Pod is in the mesh without a Service."""
        services = self._services_of_pod.get(pod.metadata.key, ())
        is_listed = any(key in self._slices for key in services)
        return not is_listed and standalone.is_in_mesh(pod) and not any(self._selectors.selecting(pod))

    # Registering

    async def run(self) -> None:
        """Sync until cancelled."""
        informers = self._informers
        await informers.wait_until_synced()
        for service in sorted(informers.services, key=lambda item: item.metadata.creation_timestamp):
            self._queue.add(service.metadata.key)  # In this order: of several with one name, the oldest gets it.
        self._slices, self._selectors = {}, standalone.Selectors()  # After a failure, changes have been missed.
        with contextlib.ExitStack() as stack:
            handlers: Iterable[tuple[Informer[Any], Handler[Any]]] = (
                (informers.services, self._service_changed),
                (informers.slices, self._slice_changed),
                (informers.pods, self._pod_changed),
            )
            for informer, handler in handlers:
                stack.enter_context(informer.subscribe(handler, present=False))
                await informer.replay(handler)
            await self._read_catalog()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._queue.run())
                tasks.create_task(self._compare())

    async def _register(self, key: Key) -> None:
        service = self._informers.services.get(key)
        slices = [*self._slices.get(key, {}).values()]
        standalone_pod = self._informers.pods.get(pod_key) if (pod_key := standalone.pod_of(key)) is not None else None
        if standalone_pod is not None and self._needs_synthetic_service(standalone_pod):
            service, synthetic_slice = standalone.synthetic_service(
                standalone_pod, parse_annotations(standalone_pod, self._defaults)
            )
            slices = [synthetic_slice]
        desired: Registrations = {}
        problems: list[Problem] = []
        pods: list[tuple[Pod, tuple[str, ...]]] = []

        def wanted_of(pod: Pod) -> PodSettings:
            settings = parse_annotations(pod, self._defaults)
            pods.append((pod, settings.problems))
            return settings

        if service is not None:
            for piece in _batch_endpoints(slices):
                registrations, obstacles = compose_registrations(
                    service, piece, self._informers.pods.get, wanted_of, self._options, self._identities
                )
                for service_id, body in registrations.items():
                    desired.setdefault(service_id, body)
                problems += obstacles
                await checkpoint()  # Not earlier: names must be claimed in queue order.
            await self._identities.write_grants()
            if standalone_pod is None:
                self._mesh_services.update(key, desired)
            if self._gateways is not None and standalone_pod is None:
                desired |= self._gateways.compose_registrations(service, slices, self._informers.pods.get)
        if self._installed is not None:
            gateways, obstacles = await self._installed.compose_registrations(
                key, service, slices, self._informers.pods.get
            )
            desired, problems = desired | gateways, problems + obstacles
        await checkpoint()
        before = self._desired.pop(key, {})
        if service is not None:
            self._desired[key] = desired
        for service_id in desired:
            self._owners.setdefault(service_id, key)
        problems += self._find_name_conflicts(key, desired, [pod for pod, _ in pods])
        (self._rejected.add if problems else self._rejected.discard)(key)
        removed = [service_id for service_id in before.keys() - desired.keys() if self._owners.get(service_id) == key]
        for service_id in removed:
            del self._owners[service_id]  # Now: if removal fails, the next comparison retries it.
        owned = [(service_id, body) for service_id, body in desired.items() if self._owners[service_id] == key]
        release_gradually(list(before.values()))
        del before
        refused = await self._put_all(owned)
        for service_id in removed:
            if service_id in self._owners:
                continue  # Another Service has it now.
            await self._remove(service_id)
            for other_key, other_registrations in self._desired.items():
                if service_id in other_registrations:  # Two Services have the same Pods under one name.
                    self._queue.add(other_key)
        for problem in problems:
            await checkpoint()
            await self._report(problem)
        for pod, texts in pods:
            await checkpoint()
            for text in texts:
                await self._events.warn("Pod", "v1", pod.metadata, "IgnoredAnnotation", text)
            if text := describe_exception(pod.metadata.annotations):
                await self._events.warn("Pod", "v1", pod.metadata, "NotTransparent", text)
        if refused is not None:
            raise refused
        if self._gateways is not None and standalone_pod is None:
            self._gateways.mark_registered(key)

    def _find_name_conflicts(self, key: Key, desired: Registrations, pods: list[Pod]) -> Iterator[Problem]:
        """Yield a problem for each Pod displaced by another namespace's Pod with the same node and name."""
        for service_id, body in desired.items():
            namespace = self._owners[service_id][0]
            if namespace == key[0]:
                continue
            for pod in pods:
                if pod.metadata.uid == body["Service"]["Meta"].get("pod-uid"):
                    text = f"a Pod of the namespace {namespace!r} on its node is also called {service_id[1]!r}"
                    yield Problem(pod, pod.spec.service_account_name, text)

    async def _put_all(self, items: list[tuple[ID, dict[str, Any]]]) -> Exception | None:
        """Write registrations; returns the error of one that was rejected, if any.

        Raises ApiError when the cluster cannot be reached.
        """
        rejection: Exception | None = None
        for start in range(0, len(items), MAX_CONCURRENT_WRITES):
            batch = items[start : start + MAX_CONCURRENT_WRITES]
            for error in await asyncio.gather(*(self._put(*item) for item in batch), return_exceptions=True):
                if isinstance(error, ApiError) and not error.status:
                    raise error
                rejection = error if isinstance(error, Exception) else rejection
        return rejection

    async def _put(self, service_id: ID, body: dict[str, Any]) -> None:
        digest = self._note_prefix + hashlib.sha256(msgspec.json.encode(body, order="sorted")).hexdigest()[:16]
        self._desired_digests[service_id] = digest
        if self._written_digests.get(service_id) == digest:
            return
        await self._cluster.put("/v1/catalog/register", {**body, "Check": {**body["Check"], "Notes": digest}})
        self._written_digests[service_id] = digest

    async def _remove(self, registration: ID) -> None:
        node, service_id = registration
        await self._cluster.put("/v1/catalog/deregister", {"Node": node, "ServiceID": service_id})
        for digests in (self._written_digests, self._desired_digests):
            digests.pop(registration, None)
        if not any(other == node for other, _ in itertools.chain(self._written_digests, self._owners)):
            remaining = await self._cluster.get(join_path("/v1/catalog/node-services", node))
            if (
                remaining is not None and not remaining["Services"]
            ):  # Others may have registered services on a node with the same name.
                await self._cluster.put("/v1/catalog/deregister", {"Node": node})

    # Reporting

    async def _report(self, problem: Problem) -> None:
        subject, metadata = problem.about, problem.about.metadata
        if (
            isinstance(subject, Pod)
            and SERVICE not in metadata.annotations
            and self._has_other_identity(subject, problem.service)
        ):
            return  # It is registered under its account's name through another of its Services.
        await self._events.warn(type(subject).__name__, "v1", metadata, "NotRegistered", problem.text)

    def _has_other_identity(self, pod: Pod, service: str) -> bool:
        """Return whether one of a Pod's Services registers it as another service, or will once it is processed."""
        account = pod.spec.service_account_name
        if service == account:
            return False
        names = {name for _, name in self._services_of_pod.get(pod.metadata.key, ())}
        names.update(self._selectors.selecting(pod))
        return account in names or any(self._identities.is_granted(pod, name) for name in names)

    def registration_obstacle(self, pod: Pod) -> str:
        """Return why a Pod is not in the catalog; "" if it is, as far as is known here."""
        services = self._services_of_pod.get(pod.metadata.key, set())
        settings = parse_annotations(pod, self._defaults)
        chosen = settings.kubernetes_service
        if chosen and chosen not in {name for _, name in services}:
            return f"it is not selected by the Service {chosen!r}, which its annotation kubernetes-service names"
        keys = [*services, standalone.key_of(pod.metadata.key)]
        if error := next(filter(None, map(self._queue.error, keys)), ""):
            return f"the servers refuse to register it: {error}"
        names = {settings.service, pod.spec.service_account_name, *(name for _, name in services)}
        registered = any(instance_id(pod, name) in self._desired.get(key, ()) for key in keys for name in names)
        return "" if registered else "it is not in the catalog, and the event NotRegistered says why"

    # Comparing

    async def _read_catalog(self) -> None:
        """Read our registrations from the catalog. Raises ApiError."""
        before, digests = dict(self._written_digests), dict[ID, str]()
        for meta in (f"{SYNTHETIC}:true", f"{SOURCE}:kubernetes"):
            for node in await self._cluster.get("/v1/catalog/nodes", **{"node-meta": meta}) or ():
                name = node["Node"]
                for check in await self._cluster.get(join_path("/v1/health/node", name)) or ():
                    # consul-k8s and the controllers of other clusters register their services in the same way.
                    notes = check["Notes"]
                    if check["ServiceID"] and (notes.startswith(self._note_prefix) or _LEGACY_NOTE.fullmatch(notes)):
                        digests[name, check["ServiceID"]] = notes
        for service_id in before.keys() | self._written_digests.keys():
            current = self._written_digests.get(service_id)
            if current is None and service_id in before:
                digests.pop(service_id, None)
            elif current is not None and current != before.get(service_id):
                digests[service_id] = current  # Written during the catalog read, which may have missed it.
        self._written_digests = digests

    async def _wait_until_idle(self) -> None:
        """Wait until every change so far has been written."""
        while not self._queue.is_idle:
            await asyncio.sleep(0.2)

    async def _compare(self) -> None:
        """Periodically remove stale registrations from the catalog and restore missing ones."""
        await self._wait_until_idle()
        self._mesh_services.synced.set()
        if self._gateways is not None:
            await self._gateways.is_known.wait()
        while True:
            await self._wait_until_idle()
            try:
                if await self._identities.refresh():
                    for key in self._desired:
                        self._queue.add(key)
                await self._read_catalog()
                for service_id in list(self._written_digests):
                    if service_id not in self._owners:
                        log.info(
                            "removing a service that Kubernetes no longer has: service=%s node=%s",
                            service_id[1],
                            service_id[0],
                        )
                        await self._remove(service_id)
                for key, desired in list(self._desired.items()):
                    await checkpoint()
                    if key in self._rejected or any(
                        self._written_digests.get(service_id) != self._desired_digests.get(service_id)
                        for service_id in desired
                    ):
                        self._queue.add(key)
                if self._identities.method:
                    await self._delete_stale_tokens()
            except ApiError as error:
                log.warning("cannot compare the catalog with Kubernetes: error=%s", error)
            await asyncio.sleep(COMPARE_INTERVAL)

    async def _delete_stale_tokens(self) -> None:
        """Delete the tokens left behind by proxies that could not log out.

        Those are the tokens of Pods that are gone, all but the last of a proxy that was restarted, and those for
        services that belong to another namespace now.
        """
        in_use: set[tuple[str, ...]] = set()
        tokens = await self._cluster.get("/v1/acl/tokens", authmethod=self._identities.method) or ()
        for token in sorted(tokens, key=lambda service_identity: int(service_identity["CreateIndex"]), reverse=True):
            await checkpoint()
            metadata = _parse_proxy_metadata(token.get("Description", ""))
            pod = _pod_metadata(metadata)
            if pod is None:
                continue
            # A login may claim to be any Pod: it must not revoke the token of a Pod that is another service.
            services = sorted(
                service_identity["ServiceName"] for service_identity in token.get("ServiceIdentities") or ()
            )
            proxy = pod.uid, str(metadata.get("proxy", "0")), *services
            present_pod = self._informers.pods.get(pod.key)
            is_gone = (
                present_pod.metadata.uid != pod.uid
                if present_pod is not None
                else await self._informers.pods.is_gone(pod.key)
            )
            is_foreign = any(
                self._identities.owner_of(service_identity, pod.namespace) for service_identity in services
            )
            if is_gone or is_foreign or proxy in in_use:
                await self._cluster.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
            in_use.add(proxy)


def _pods_of(endpoint_slice: EndpointSlice) -> Iterator[Key]:
    targets = (endpoint.target_ref for endpoint in endpoint_slice.endpoints or ())
    return ((target.namespace, target.name) for target in targets if target is not None)


def _batch_endpoints(slices: list[EndpointSlice]) -> list[list[EndpointSlice]]:
    """Split a Service's endpoints into lists of one small slice each; one empty list if it has none."""
    pieces = [
        [msgspec.structs.replace(whole, endpoints=whole.endpoints[start : start + ENDPOINT_BATCH_SIZE])]
        for whole in slices
        if whole.endpoints
        for start in range(0, len(whole.endpoints), ENDPOINT_BATCH_SIZE)
    ]
    return pieces or [[]]


def _parse_proxy_metadata(description: str) -> dict[str, Any]:
    """Parse the metadata that a proxy gave when it logged in."""
    match = re.search(r"\{.*\}", description)
    try:
        metadata = json.loads(match[0]) if match else {}
    except ValueError:
        return {}
    return metadata if isinstance(metadata, dict) else {}


def _pod_metadata(proxy_metadata: dict[str, Any]) -> Metadata | None:
    """Return name, namespace and UID of the proxy's Pod."""
    namespace, slash, name = str(proxy_metadata.get("pod", "")).partition("/")
    return Metadata(name=name, namespace=namespace, uid=str(proxy_metadata.get("pod-uid", ""))) if slash else None
