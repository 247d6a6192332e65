"""Keeps the catalog in sync with Kubernetes' Services and Pods.

Changes are written as they come. Regularly, and when this controller becomes the leader, the catalog is read and
compared: registrations and rights that the servers have lost are restored, and stale ones of ours are removed.
"""

import asyncio
import contextlib

from eventloop.fairness import checkpoint
from kubernetes_controller.client.informer import Index, Key
from kubernetes_controller.client.objects import EndpointSlice, Pod, Service
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.services.backends import Backends
from kubernetes_controller.services.catalog import RegistrationSource
from kubernetes_controller.services.external import ExternalService
from kubernetes_controller.services.installed_gateways import InstalledGateways
from kubernetes_controller.services.pods import PodSync
from kubernetes_controller.services.registrations import RegistrationProblem, Registrations
from kubernetes_controller.services.unproxied_pods import Needs, UnproxiedPods

COMPARE_INTERVAL = 15.0
"""Seconds between two comparisons."""
COMPARISONS_PER_CLEANUP = 4
"""Unused rights and tokens are removed less often: listing all tokens is expensive, and Pods come and go."""
REGISTRATION_TIMEOUT = 10.0
"""Seconds that documents wait for the registrations that they need."""


class ServiceSync:
    """Syncs Services and Pods to the catalog: `pods` those in the mesh, and this class gateways and all others."""

    def __init__(self, context: ControllerContext, keeper: NamespaceKeeper, identities: ServiceOwners) -> None:
        informers = self._informers = context.informers
        self._events = context.events
        self._settings = context.settings
        self._identities = identities
        self._keeper = keeper
        self.synced = asyncio.Event()
        """Set once all Services and Pods have been tried."""
        self._is_compared = False
        self.pods = PodSync(context, keeper, identities)
        self.mesh_services = self.pods.mesh_services
        self.backends = Backends(context.home, self.mesh_services)
        self._installed = InstalledGateways(context, identities, self.pods.policies, self.synced.wait)
        self._unproxied = UnproxiedPods(self.mesh_services) if self._settings.injection.replaces else None
        self._comparisons = 0
        self._needs = Needs()
        self._knows_needs = asyncio.Event()
        self._slices = Index[Key, EndpointSlice](lambda endpoint_slice: endpoint_slice.service)
        self._rejected: set[Key] = set()
        """Services with rejected registrations, which may be allowed once others have changed."""
        self._queue = context.reconciler.add(
            "registering the Service", self._register, after=[self.pods.queue.started.wait]
        )
        self._queue.watch(informers.services, self._service_changed)
        self._queue.watch(informers.slices, self._slice_changed)
        self._queue.watch(informers.pods, self._pod_changed)
        self._queue.watch(keeper.changed, self._requeue_all)
        self.pods.catalog.watch_outdated("Service", self._queue)
        if self._unproxied is not None:
            self._queue.watch(self.mesh_services.changed, self._queue.add)
        context.reconciler.add_singleton(
            "comparing the catalog with Kubernetes",
            self._compare,
            after=[self._wait_until_complete],
            resync=COMPARE_INTERVAL,
            max_backoff=COMPARE_INTERVAL,
        )

    # Changes

    def set_needs(self, needs: Needs) -> list[Key]:
        """Set what the documents need; returns the Services that are registered again because of it."""
        before, self._needs = self._needs, needs
        keys = [*(needs.routed ^ before.routed), *{key for key, _ in needs.ports.items() ^ before.ports.items()}]
        if self._unproxied is not None and needs.has_registry != before.has_registry:
            keys += (service.metadata.key for service in self._informers.services)
        self.mesh_services.set_routed(needs.routed)
        self._queue.add_all(keys)
        self._knows_needs.set()
        return keys

    async def require(self, needs: Needs) -> None:
        """Register what documents need before they take effect, in addition to what the current ones need.

        The wait is bounded, so that a Service that cannot be registered now does not delay all documents.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REGISTRATION_TIMEOUT):
                await self._queue.wait_until_done(self.set_needs(self._needs.union(needs)))

    def _requeue_all(self) -> None:
        self._queue.add_all(service.metadata.key for service in self._informers.services)

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        service = after or before
        assert service is not None
        self._queue.add(service.metadata.key)

    def _slice_changed(self, before: EndpointSlice | None, after: EndpointSlice | None) -> None:
        self._slices.update(before, after)
        self._queue.add_all(version.service for version in (before, after) if version is not None)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        pod = after or before
        assert pod is not None
        if self._unproxied is not None and self._unproxied.pod_changed(before, after):
            for version in filter(None, (before, after)):
                self._queue.add_all(self.pods.selecting_services(version))
        if after is None:
            self.pods.policies.release(pod.metadata.key)  # It may have been a gateway.
        if before is None or not standalone.is_in_mesh(pod):
            self._queue.add_all(self.pods.listing_services(pod.metadata.key))

    # Registering

    async def _register(self, key: Key) -> None:
        source, service = RegistrationSource("Service", *key), self._informers.services.get(key)
        slices, pod_of = [*self._slices.get(key)], self._informers.pods.get
        desired: Registrations = {}
        problems: list[RegistrationProblem] = []
        if service is not None:
            desired, problems = await self._external_registrations(service, slices)
            if self._settings.gateways:
                desired |= self.backends.compose_registrations(service, slices, pod_of, self._needs.ports)
        if self._unproxied is not None and service is not None:
            unproxied, obstacles = await self._unproxied_registrations(self._unproxied, service, slices)
            desired, problems = desired | unproxied, problems + obstacles
        elif self._unproxied is not None:
            self.mesh_services.set_unproxied(key, None)
        gateways, obstacles = await self._installed.compose_registrations(key, service, slices, pod_of)
        desired, problems = desired | gateways, problems + obstacles
        (self._rejected.add if problems else self._rejected.discard)(key)
        for subject, text in problems:
            await self._events.warn(type(subject).__name__, "v1", subject.metadata, "NotRegistered", text)
        await self.pods.catalog.write(source, desired)

    async def _unproxied_registrations(
        self, unproxied: UnproxiedPods, service: Service, slices: list[EndpointSlice]
    ) -> tuple[Registrations, list[RegistrationProblem]]:
        """Return what sidecars must know of a Service's endpoints without a proxy.

        They become instances only under a name that no other Kubernetes namespace can mean.
        """
        namespace, name = key = service.metadata.key
        target, name = self._keeper.map.target(namespace), self.mesh_services.name(key) or name
        is_own = bool(self.mesh_services.name(key)) or self._keeper.map.is_mirrored(namespace)
        is_taken = self._keeper.map.is_shared(target) and self._identities.owner_of(name, namespace)
        is_own = is_own and not is_taken and not name.endswith("-sidecar-proxy")
        pod_of, place = self._informers.pods.get, target if is_own else None
        instances, registry = unproxied.compose_registrations(service, slices, pod_of, place, self._needs)
        if instances and (reason := await self._keeper.ensure(namespace)):
            return registry, [RegistrationProblem(service, reason)]
        return instances | registry, []

    async def _external_registrations(
        self, service: Service, slices: list[EndpointSlice]
    ) -> tuple[Registrations, list[RegistrationProblem]]:
        """Return the registrations of the endpoints of a Service that are not in the mesh, if it is synced."""
        external, namespace = ExternalService(service, self._settings.options), service.metadata.namespace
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
        return ({}, [RegistrationProblem(service, reason)]) if reason else (registrations, [])

    # Comparing

    async def _wait_until_idle(self) -> None:
        """Wait until every change so far has been written."""
        while busy := [queue for queue in (self.pods.queue, self._queue) if not queue.idle.is_set()]:
            await busy[0].idle.wait()

    async def _wait_until_complete(self) -> None:
        """Wait until it is known what the catalog should have; until then, no registration counts as stale."""
        await self._wait_until_idle()
        self.synced.set()
        if self._settings.gateways or self._unproxied is not None:
            await self._knows_needs.wait()

    async def _compare(self) -> None:
        """Remove stale registrations and rights, and restore missing ones."""
        await self._wait_until_idle()
        await self._keeper.refresh()
        try:
            if await self.pods.policies.refresh():  # Before the registrations, which rely on what it has read.
                self._requeue_everything()
        finally:
            await self.pods.catalog.repair()
        if await self._identities.has_lost_grants() or self._comparisons % COMPARISONS_PER_CLEANUP == 0:
            await self._clean_up()
        self._comparisons += 1
        if not self._is_compared:
            await self._wait_until_idle()
            self._is_compared = True

    def is_compared(self) -> bool:
        """Return whether the catalog has been made equal to Kubernetes once."""
        return self._is_compared

    async def _clean_up(self) -> None:
        await self.pods.policies.revoke_unused()  # First: a name must not be freed while a policy has it.
        if await self._identities.refresh():
            self._requeue_everything()
        self._queue.add_all(self._rejected)
        self.pods.queue.add_all(self.pods.problems)
        await self.pods.policies.tokens.delete_stale()

    def _requeue_everything(self) -> None:
        self.pods.requeue()
        self._requeue_all()
