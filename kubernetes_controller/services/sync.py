"""Keeps the catalog in sync with Kubernetes' Services and Pods.

Changes are written as they come. Once a minute, and when this controller becomes the leader, the catalog is read and
compared: registrations that others deleted are restored, and stale ones of ours are removed, like unused rights.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterable
from typing import Any

from eventloop.fairness import checkpoint
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Handler, Informer, Key
from kubernetes_controller.client.objects import EndpointSlice, Pod, Service
from kubernetes_controller.client.work_queue import WorkQueue
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.services.backends import Backends
from kubernetes_controller.services.catalog import CatalogWriter, Source
from kubernetes_controller.services.external import ExternalService, Options
from kubernetes_controller.services.installed_gateways import InstalledGateways
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.pods import POD, Informers, PodSync
from kubernetes_controller.services.registrations import Problem, Registrations
from kubernetes_controller.services.unproxied_pods import UnproxiedPods

log = logging.getLogger("lictor.kubernetes")

COMPARE_INTERVAL = 60.0


class ServiceSync:
    """Syncs Services and Pods to the catalog: `pods` those in the mesh, and this class gateways and all others."""

    def __init__(
        self,
        informers: Informers,
        cluster: AsyncApiClient,
        events: EventRecorder,
        options: Options,
        defaults: Defaults,
        identities: ServiceOwners,
        policies: AccountPolicies,
        keeper: NamespaceKeeper,
        mesh_services: MeshServices,
        gateways: Backends | None = None,
        installed: InstalledGateways | None = None,
        unproxied: UnproxiedPods | None = None,
    ) -> None:
        """`gateways` adds the registrations that the Gateway API needs, `installed` those of other gateways;
        `mesh_services` records which Services are in the mesh. With `unproxied`, sidecars learn of Pods without one.
        """
        self._informers = informers
        self._events = events
        self._options = options
        self._identities = identities
        self._policies = policies
        self._keeper = keeper
        self._mesh_services = mesh_services
        self._gateways = gateways
        self._installed = installed
        self._unproxied = unproxied
        self._catalog = CatalogWriter(cluster, keeper.kubernetes, keeper.is_enabled, self._requeue_source)
        self.pods = PodSync(informers, self._catalog, events, defaults, identities, policies, keeper, mesh_services)
        self._slices: dict[Key, dict[Key, EndpointSlice]] = {}
        """Slices by Service."""
        self._rejected: set[Key] = set()
        """Services with rejected registrations, which may be allowed once others have changed."""
        self._queue = WorkQueue[Key]("registering the Service", self._register)
        if gateways is not None:
            gateways.on_ports_change.append(self._queue.add)
        if unproxied is not None:
            unproxied.requeue, unproxied.wait_until_registered = self._requeue_services, self._wait_for_services
            mesh_services.on_update.append(self._queue.add)
        keeper.on_first_use.append(self._requeue_all)
        keeper.map.on_change.append(lambda namespace: self._requeue_all())  # Others may have its services as upstreams.

    # Changes

    def _requeue_source(self, source: Source) -> None:
        (self.pods.queue if source.kind == POD else self._queue).add((source.namespace, source.name))

    def _requeue_all(self) -> None:
        self.pods.requeue()
        self._requeue_services(None)

    def _requeue_services(self, keys: Iterable[Key] | None) -> None:
        for key in (service.metadata.key for service in self._informers.services) if keys is None else keys:
            self._queue.add(key)

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        service = after or before
        assert service is not None
        self.pods.service_changed(before, after)
        self._queue.add(service.metadata.key)

    def _slice_changed(self, before: EndpointSlice | None, after: EndpointSlice | None) -> None:
        self.pods.slice_changed(before, after)
        if before is not None:
            slices = self._slices.get(before.service, {})
            slices.pop(before.metadata.key, None)
            if not slices:
                self._slices.pop(before.service, None)
            self._queue.add(before.service)
        if after is not None:
            self._slices.setdefault(after.service, {})[after.metadata.key] = after
            self._queue.add(after.service)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        pod = after or before
        assert pod is not None
        self.pods.pod_changed(before, after)
        proxied = after if after is not None and standalone.is_in_mesh(after) else None
        if self._unproxied is not None and self._unproxied.pod_changed(pod.metadata.key, proxied):
            for version in filter(None, (before, after)):
                self._requeue_services(self.pods.selecting_services(version))
        if after is None:
            self._policies.release(pod.metadata.key)  # It may have been a gateway.
        if before is None or not standalone.is_in_mesh(pod):
            for key in self.pods.listing_services(pod.metadata.key):
                self._queue.add(key)

    # Registering

    async def run(self) -> None:
        """Sync until cancelled."""
        informers = self._informers
        handlers: Iterable[tuple[Informer[Any], Handler[Any]]] = (
            (informers.accounts, self.pods.account_changed),
            (informers.services, self._service_changed),
            (informers.slices, self._slice_changed),
            (informers.pods, self._pod_changed),
        )
        for informer, _ in handlers:
            await informer.synced.wait()
        for pod in sorted(
            filter(standalone.is_in_mesh, informers.pods), key=lambda item: item.metadata.creation_timestamp
        ):
            self.pods.queue.add(pod.metadata.key)  # In this order: of several with one name, the oldest gets it.
        self._slices = {}  # After a failure, changes have been missed.
        self.pods.reset()
        if self._unproxied is not None:
            self._unproxied.reset()
        with contextlib.ExitStack() as stack:
            for informer, handler in handlers:
                stack.enter_context(informer.subscribe(handler, present=False))
                await informer.replay(handler)
            await self._catalog.read()
            await self._policies.refresh()
            await self._policies.tokens.find_unlinked()
            await self.pods.knows_stand_ins.wait()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.pods.queue.run())
                tasks.create_task(self._queue.run())
                tasks.create_task(self._compare())

    async def _register(self, key: Key) -> None:
        source, service = Source("Service", *key), self._informers.services.get(key)
        slices, pod_of = [*self._slices.get(key, {}).values()], self._informers.pods.get
        desired: Registrations = {}
        problems: list[Problem] = []
        if service is not None:
            desired, problems = await self._external_registrations(service, slices)
            if self._gateways is not None:
                desired |= self._gateways.compose_registrations(service, slices, pod_of)
        if self._unproxied is not None and service is not None:
            unproxied, obstacles = await self._unproxied_registrations(self._unproxied, service, slices)
            desired, problems = desired | unproxied, problems + obstacles
        elif self._unproxied is not None:
            self._mesh_services.set_unproxied(key, None)
        if self._installed is not None:
            gateways, obstacles = await self._installed.compose_registrations(key, service, slices, pod_of)
            desired, problems = desired | gateways, problems + obstacles
        (self._rejected.add if problems else self._rejected.discard)(key)
        for subject, text in problems:
            await self._events.warn(type(subject).__name__, "v1", subject.metadata, "NotRegistered", text)
        await self._catalog.write(source, desired)
        if self._gateways is not None:
            self._gateways.mark_registered(key)

    async def _unproxied_registrations(
        self, unproxied: UnproxiedPods, service: Service, slices: list[EndpointSlice]
    ) -> tuple[Registrations, list[Problem]]:
        """Return what sidecars must know of a Service's endpoints without a proxy.

        They become instances only under a name that no other Kubernetes namespace can mean.
        """
        namespace, name = key = service.metadata.key
        target, name = self._keeper.map.target(namespace), self._mesh_services.name(key) or name
        is_own = bool(self._mesh_services.name(key)) or self._keeper.map.is_mirrored(namespace)
        is_taken = self._keeper.map.is_shared(target) and self._identities.owner_of(name, namespace)
        is_own = is_own and not is_taken and not name.endswith("-sidecar-proxy")
        pod_of = self._informers.pods.get
        instances, registry = unproxied.compose_registrations(service, slices, pod_of, target if is_own else None)
        if instances and (reason := await self._keeper.ensure(namespace)):
            return registry, [Problem(service, reason)]
        return instances | registry, []

    async def _external_registrations(
        self, service: Service, slices: list[EndpointSlice]
    ) -> tuple[Registrations, list[Problem]]:
        """Return the registrations of the endpoints of a Service that are not in the mesh, if it is synced."""
        external, namespace = ExternalService(service, self._options), service.metadata.namespace
        if not external.is_wanted:
            return {}, []
        targets, reason = self._keeper.map.targets(namespace), external.name_problem()
        if any(map(self._keeper.map.is_shared, targets)) and (
            owner := self._identities.owner_of(external.name, namespace)
        ):
            reason = f"it cannot be in the catalog as {external.name!r}: that is a service of the namespace {owner!r}"
        registrations: Registrations = {}
        for target in () if reason else targets:
            registrations |= external.external_registrations(target)
            for endpoint_slice in slices:
                await checkpoint()
                registrations |= external.slice_registrations(endpoint_slice, self._informers.pods.get, target)
        if registrations:
            reason = await self._keeper.ensure(namespace)
        return ({}, [Problem(service, reason)]) if reason else (registrations, [])

    # Comparing

    async def _wait_for_services(self) -> None:
        while not self._queue.is_idle:
            await asyncio.sleep(0.02)

    async def _wait_until_idle(self) -> None:
        """Wait until every change so far has been written."""
        while not (self._queue.is_idle and self.pods.queue.is_idle):
            await asyncio.sleep(0.2)

    async def _compare(self) -> None:
        """Periodically remove stale registrations and rights, and restore missing ones."""
        await self._wait_until_idle()
        self._mesh_services.synced.set()
        if self._gateways is not None:
            await self._gateways.is_known.wait()
        if self._unproxied is not None:
            await self._unproxied.is_known.wait()
        while True:
            await self._wait_until_idle()
            try:
                await self._catalog.repair()
                await self._policies.refresh()
                await self._policies.revoke_unused()  # First: a name must not be freed while a policy has it.
                if await self._identities.refresh():
                    self._requeue_all()
                for key in self._rejected:
                    self._queue.add(key)
                for key in self.pods.problems:
                    self.pods.queue.add(key)
                await self._policies.tokens.delete_stale()
            except ApiError as error:
                log.warning("cannot compare the catalog with Kubernetes: error=%s", error)
            await asyncio.sleep(COMPARE_INTERVAL)
