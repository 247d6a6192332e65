"""Keeps the registrations of the Pods in the mesh, and their accounts' rights, up to date."""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from kubernetes_controller.annotation_names import IGNORE
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Endpoint, EndpointPort, EndpointSlice, Pod, Service, ServiceAccount
from kubernetes_controller.client.reconciler import ReconcileError
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.annotations import PodSettings, parse_annotations
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.tokens import PodTokens
from kubernetes_controller.pods.transparency import describe_exception
from kubernetes_controller.services.address_handover import AddressHandover
from kubernetes_controller.services.catalog import CatalogWriter, RegistrationSource
from kubernetes_controller.services.inheritance import read_memberships
from kubernetes_controller.services.joins import JoinTracker
from kubernetes_controller.services.memberships import (
    Membership,
    MembershipTransition,
    SelectingService,
    assign_roles,
    choose_memberships,
    without_service,
)
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.port_protocols import OPAQUE_PORTS
from kubernetes_controller.services.registrations import Registrations, instance_id, label_problem, pod_registrations
from kubernetes_controller.services.startup_monitor import waiting_container
from model.namespaces import spelled

POD = "Pod"
STAND_IN_TIMEOUT = 15.0
"""Seconds for which a new leader may postpone all registrations, until it knows the stand-ins."""


class _Listing(NamedTuple):
    """An endpoint of a Service, with the ports of its slice."""

    service: str
    endpoint: Endpoint
    ports: list[EndpointPort] | None


class PodSync:
    """Registers each Pod under all its Services. Of several that claim a name at the start, the oldest gets it."""

    def __init__(self, context: ControllerContext, keeper: NamespaceKeeper, identities: ServiceOwners) -> None:
        informers = self._informers = context.informers
        self._events = context.events
        self._get_namespace = context.get_namespace
        self._defaults = context.settings.injection.defaults
        self._identities = identities
        self._keeper = keeper
        self._map = keeper.map
        cluster, tokens = context.cluster, PodTokens(context.cluster, identities, informers.pods)
        self.policies = AccountPolicies(cluster, identities.method, informers.accounts, tokens, keeper.is_in_use)
        self.catalog = CatalogWriter(cluster, context.cluster_id, keeper.is_enabled)
        self.mesh_services = MeshServices()
        self._transitions: dict[Key, tuple[str, MembershipTransition, AddressHandover]] = {}
        """With the UID of the Pod."""
        self._inherited: dict[str, list[Membership]] = {}
        """By UID, what the previous leader has registered, until a Pod is registered again."""
        self._joins = JoinTracker(context)
        keeper.has_joining_pods = self._joins.has_pods_in
        self.problems: dict[Key, str] = {}
        """The Pods that were refused a service, which may be allowed once others have changed."""
        self.registering = Signal[Pod, Registrations]()
        """Emits the registrations of a Pod before they are written; handlers may amend them."""
        self._stand_ins: dict[Key, Pod] = {}
        self._knows_stand_ins = asyncio.Event()
        self._selectors = standalone.Selectors()
        self._listings: dict[Key, dict[str, _Listing]] = {}
        """By namespace and name of a Pod, or its address if the endpoint names none; then by slice."""
        self._pods: dict[str, dict[str, Pod]] = {}
        """The Pods in the mesh, by namespace and name."""
        self._by_address: dict[Key, str] = {}
        steps = self._read_catalog, self.policies.refresh, tokens.find_unlinked, self._wait_for_stand_ins
        self.queue = context.reconciler.add("registering the Pod", self._register, after=steps)
        self.queue.watch(informers.accounts, self._account_changed)
        self.queue.watch(informers.services, self._service_changed)
        self.queue.watch(informers.slices, self._slice_changed)
        self.queue.watch(informers.pods, self._pod_changed)
        self.queue.watch(keeper.changed, self.requeue)  # Any Pod may have a moved service as an upstream.
        self.queue.watch(self._joins.prepared, self.queue.add)
        self.catalog.watch_outdated(POD, self.queue)

    # Changes

    def mark_stand_ins_known(self) -> None:
        """Let the sync begin. Any earlier, it would remove the stand-ins of the previous leader as stale."""
        self._knows_stand_ins.set()

    async def _read_catalog(self) -> None:
        registered = await read_memberships(self.catalog)
        uids = (pod.metadata.uid for pod in self._informers.pods if standalone.is_in_mesh(pod))
        self._inherited = {uid: registered[uid] for uid in uids if uid in registered}

    async def _wait_for_stand_ins(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STAND_IN_TIMEOUT):
                await self._knows_stand_ins.wait()

    def replace_stand_ins(self, before: Iterable[Pod], after: Iterable[Pod]) -> None:
        """Change the Pods that Kubernetes does not have, and that are ready for all Services that select them."""
        for pod in before:
            del self._stand_ins[pod.metadata.key]
            self._pod_changed(pod, None)
        for pod in after:
            self._stand_ins[pod.metadata.key] = pod
            self._pod_changed(None, pod)

    def requeue(self, namespace: str = "") -> None:
        """Register the Pods of a namespace again, or all."""
        for pods in [self._pods.get(namespace, {})] if namespace else self._pods.values():
            self.queue.add_all(pod.metadata.key for pod in pods.values())

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        self._selectors.update(before, after)
        versions = [service for service in (before, after) if service is not None]
        namespace, name = versions[0].metadata.key
        if before and after and (before.spec, before.metadata.labels) == (after.spec, after.metadata.labels):
            return
        if len(versions) == 1 and namespace in self._map.steps:
            self.requeue(namespace)  # Upstreams may mean it.
        selectors = [service.spec.selector.items() for service in versions]
        for pod in self._pods.get(namespace, {}).values():
            labels = pod.metadata.labels.items()
            is_selected = any(selector <= labels for selector in selectors)
            if is_selected or name == pod.spec.service_account_name or name in pod.metadata.annotations.values():
                self.queue.add(pod.metadata.key)

    def _slice_changed(self, before: EndpointSlice | None, after: EndpointSlice | None) -> None:
        endpoint_slice = after or before
        assert endpoint_slice is not None
        namespace, name = endpoint_slice.metadata.key
        old, new = dict(_listings(before)), dict(_listings(after))
        for target in old.keys() | new.keys():
            listings = self._listings.setdefault((namespace, target), {})
            has_changed = listings.pop(name, None) != new.get(target)
            if target in new:
                listings[name] = new[target]
            elif not listings:
                del self._listings[namespace, target]
            if has_changed and (pod := self._by_address.get((namespace, target), target)) in self._pods.get(
                namespace, ()
            ):
                self.queue.add((namespace, pod))

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        pod = after or before
        assert pod is not None
        namespace, name = key = pod.metadata.key
        if (old := self._pods.get(namespace, {}).pop(name, None)) is not None:
            if self._by_address.get((namespace, old.status.pod_ip)) == name:
                del self._by_address[namespace, old.status.pod_ip]
            if not self._pods[namespace]:
                del self._pods[namespace]
            self.queue.add(key)
        if after is not None and standalone.is_in_mesh(after) and _is_placed(after):
            self._pods.setdefault(namespace, {})[name] = after
            self._by_address[namespace, after.status.pod_ip] = name
            self.queue.add(key)

    def _account_changed(self, before: ServiceAccount | None, after: ServiceAccount | None) -> None:
        if after is not None and (before is None or before.metadata.uid != after.metadata.uid):
            for pod in self._pods.get(after.metadata.namespace, {}).values():
                if pod.spec.service_account_name == after.metadata.name:
                    self.queue.add(pod.metadata.key)

    def listing_services(self, pod: Key) -> list[Key]:
        """Return the Services whose slices name a Pod."""
        return [(pod[0], listing.service) for listing in self._listings.get(pod, {}).values()]

    def selecting_services(self, pod: Pod) -> list[Key]:
        """Return the Services whose selectors match a Pod."""
        return [(pod.metadata.namespace, name) for name in self._selectors.selecting(pod)]

    # Registering

    async def _register(self, key: Key) -> None:
        source, pod = RegistrationSource(POD, *key), self._pods.get(key[0], {}).get(key[1])
        uid, transition, handover = self._transitions.pop(key, ("", MembershipTransition(), AddressHandover()))
        before = handover.current
        self.problems.pop(key, None)
        inherited = self._take_inherited(pod) if pod is not None else []
        if pod is None or (not (before or inherited) and self._awaits_endpoint(pod)):
            self._report_services(key, before, [], {})
            self.policies.release(key)
            self._joins.note_written(key, {})
            await self.catalog.write(source, {})
            return
        now = asyncio.get_running_loop().time()
        if uid != pod.metadata.uid:
            transition, handover = MembershipTransition(inherited, now), AddressHandover(inherited, now)
        self._transitions[key] = pod.metadata.uid, transition, handover
        settings = parse_annotations(pod, self._defaults)
        wanted, problems = self._memberships(pod, settings)
        prepared = self._joins.list_prepared(key)
        waits = [transition.advance(wanted, now, prepared, self._joins.services)]
        waits.append(handover.advance(transition.current, now, prepared))
        if (wait := min(filter(None, waits), default=None)) is not None:
            self.queue.add_after(key, wait)
        joining = {*transition.joining, *handover.joining}
        self._joins.begin(key, joining)
        settings = msgspec.structs.replace(settings, upstreams=tuple(self._place_upstreams(key[0], settings)))
        by_membership = {item: pod_registrations(pod, settings, item) for item in handover.current}
        desired = {name: body for bodies in by_membership.values() for name, body in bodies.items()}
        self.registering.emit(pod, desired)
        self.catalog.reserve(source, desired)
        self.policies.set_needs(pod, frozenset(item.key for item in handover.current))
        if problems:
            self.problems[key] = problems[0]
        try:
            if desired:
                if reason := await self._keeper.ensure(key[0]):
                    problems.append(reason)
                    raise ReconcileError(reason)
                await self._identities.write_grants()
                await self.policies.grant(pod)
            await self.catalog.write(source, desired)
            proxies = {item.key: [*ids][-1] for item, ids in by_membership.items() if item.key in joining}
            self._joins.note_written(key, proxies)
            self._report_services(key, before, wanted, by_membership)
        finally:
            if key not in self._stand_ins:
                await self._report(pod, settings, problems)

    def _take_inherited(self, pod: Pod) -> list[Membership]:
        """Return what a Pod was registered as. Any service can make up such a registration, so it grants no right."""
        return [item for item in self._inherited.pop(pod.metadata.uid, ()) if self.policies.has_right(pod, item.key)]

    def _awaits_endpoint(self, pod: Pod) -> bool:
        """Return whether Services select a Pod, but none lists it yet. Registering it now would only cost a write."""
        namespace, name = pod.metadata.key
        is_listed = (namespace, name) in self._listings or (namespace, pod.status.pod_ip) in self._listings
        return not is_listed and (namespace, name) not in self._stand_ins and any(self._selections(pod))

    def _memberships(self, pod: Pod, settings: PodSettings) -> tuple[list[Membership], list[str]]:
        """Return what a Pod is registered as, and why it is not registered as more. Claims the names."""
        namespace = pod.metadata.namespace
        selections = list(self._selections(pod))
        if chosen := settings.kubernetes_service:
            selections = [item for item in selections if item.service.metadata.name == chosen]
            if not selections:
                return [], [
                    f"it is not selected by the Service {chosen!r}, which its annotation kubernetes-service names"
                ]
        if problem := label_problem(pod, settings):
            return [], [problem]
        opaque = self._get_namespace(namespace).annotations.get(OPAQUE_PORTS, "")
        candidates = choose_memberships(
            pod,
            settings,
            selections,
            lambda name: self._informers.services.get((namespace, name)) is not None,
            lambda name: self._identities.is_granted(pod, name),
            keeps_default_port=not self._map.mirroring.is_enabled,
            opaque=opaque,
        )
        allowed, problems = list[Membership](), []
        for item in candidates:
            if settings.is_grpc and allowed:
                problems.append(f"it cannot be the service {item.name!r}: without a proxy, it has one certificate")
            elif reason := self._claim_problem(pod, item.name):
                problems.append(f"it cannot be the service {item.name!r}: {reason}")
                # Its rollout must stop, but a Pod that serves calls must not lose them because of another Service.
                if item is candidates[0] and (pod.status.phase != "Running" or waiting_container(pod)):
                    return [], problems
            elif item.ports or item is candidates[0] or not (settings.ports or settings.additional_services):
                allowed.append(item)
            else:
                problems.append(f"it cannot be the service {item.name!r}: connect-service-port leaves out its ports")
        if not allowed:
            account = pod.spec.service_account_name.replace(".", "-")
            for name in (account[:128], f"{account[:64]}-{namespace}"):
                if not (reason := self._claim_problem(pod, name)):
                    break
            else:
                return [], [*problems, f"it cannot be the service {name!r}: {reason}"]
            allowed.append(without_service(pod, settings, name))
            if self._informers.services.get((namespace, name)) is not None:
                # It calls as that service, but must not get calls: the Service does not select it.
                allowed[0] = allowed[0]._replace(is_ready=False)
        if not self._map.is_mirrored(namespace):  # See `kubernetes_controller.documents.protocols`.
            allowed = [item._replace(protocols=()) for item in allowed]
        target, *others = self._map.targets(namespace)
        members = [item._replace(namespace=target) for item in assign_roles(pod, allowed, opaque)]
        copies = [
            item._replace(namespace=other, is_main=False, has_addresses=False, protocols=())
            for other in others
            for item in members
        ]
        return members + copies, problems

    def _selections(self, pod: Pod) -> Iterator[SelectingService]:
        """Yield the Services that select a Pod or still list it; it is ready for one only once that lists it."""
        namespace = pod.metadata.namespace
        by_service: dict[str, list[_Listing]] = {name: [] for name in self._selectors.selecting(pod)}
        for target in (pod.metadata.name, pod.status.pod_ip):
            for listing in self._listings.get((namespace, target), {}).values():
                by_service.setdefault(listing.service, []).append(listing)
        for name, listings in by_service.items():
            service = self._informers.services.get((namespace, name))
            if service is None or service.metadata.labels.get(IGNORE) == "true" or service.spec.type == "ExternalName":
                continue
            targets = {port.name or "": port.port or 0 for item in listings for port in item.ports or ()}
            is_ready = any(item.endpoint.ready for item in listings) or pod.metadata.key in self._stand_ins
            zone = max((item.endpoint.zone or "" for item in listings), default="")
            hints = next(filter(None, (item.endpoint.hints for item in listings)), None)
            own_targets = None if service.spec.selector or not targets else targets
            yield SelectingService(service, is_ready, zone, own_targets, hints)

    def _claim_problem(self, pod: Pod, name: str) -> str:
        namespace = pod.metadata.namespace
        for target in self._map.targets(namespace):
            if reason := self._identities.claim_problem(namespace, name, self._map.is_shared(target)):
                return reason
            registration = instance_id(pod, name, target)
            if owner := self.catalog.other_owner(RegistrationSource(POD, *pod.metadata.key), registration):
                return f"the {owner.kind} {owner.namespace}/{owner.name} on its node has the same ID"
        return ""

    def _place_upstreams(self, namespace: str, settings: PodSettings) -> Iterator[dict[str, object]]:
        """Yield a Pod's upstreams. One without a namespace keeps its destination when either side is moved."""
        for upstream in settings.upstreams:
            is_elsewhere = upstream.keys() & {"DestinationNamespace", "DestinationPeer", "Datacenter"}
            if self._map.steps and upstream["DestinationType"] == "service" and not is_elsewhere:
                owner = self._identities.owner(name := upstream["DestinationName"])
                if owner != namespace and self._informers.services.get((namespace, name)) is not None:
                    owner = namespace if self._map.is_mirrored(namespace) else owner
                if namespace in self._map.steps or not self._map.is_mirrored(namespace):
                    target = self._map.target(owner) if owner else self._map.mirroring.destination
                    upstream = {**upstream, "DestinationNamespace": spelled(target)}
            elif namespace in self._map.steps and "Datacenter" in upstream:
                upstream = {"DestinationNamespace": spelled(self._map.mirroring.destination), **upstream}
            yield upstream

    def _report_services(
        self, key: Key, before: list[Membership], wanted: list[Membership], written: dict[Membership, Registrations]
    ) -> None:
        """Record in `mesh_services` what the Pod is for each Service, including those that it has left."""
        by_service: dict[str, Registrations] = {item.kubernetes_service: {} for item in (*before, *wanted)}
        for item, registrations in reversed(written.items()):
            if item.has_addresses:
                by_service[item.kubernetes_service] = registrations
        for name, registrations in by_service.items():
            if name:
                self.mesh_services.update((key[0], name), registrations, key[1])

    # Reporting

    async def _report(self, pod: Pod, settings: PodSettings, problems: list[str]) -> None:
        for text in problems:
            await self._events.warn(POD, "v1", pod.metadata, "NotRegistered", text)
        for text in settings.problems:
            await self._events.warn(POD, "v1", pod.metadata, "IgnoredAnnotation", text)
        if text := describe_exception(pod.metadata.annotations):
            await self._events.warn(POD, "v1", pod.metadata, "NotTransparent", text)

    def is_registered(self, pod: Key) -> bool:
        """Return whether the catalog has the latest registrations of a Pod."""
        return self.queue.is_done(pod) and self.catalog.has_source(RegistrationSource(POD, *pod))

    def registration_obstacle(self, pod: Pod) -> str:
        """Return why a Pod is not in the catalog; "" if it is, as far as is known here."""
        key = pod.metadata.key
        if error := self.queue.error(key):
            return f"it cannot be registered: {error}"
        if self.catalog.has_source(RegistrationSource(POD, *key)):
            return ""
        if not _is_placed(pod) or self._awaits_endpoint(pod):
            return "Kubernetes has not reported its address yet, or not in the endpoints of its Services"
        return self.problems.get(key, "")


def _is_placed(pod: Pod) -> bool:
    return bool(pod.spec.node_name and pod.status.host_ip and pod.status.pod_ip)


def _listings(endpoint_slice: EndpointSlice | None) -> Iterator[tuple[str, _Listing]]:
    """Yield a slice's endpoints by the names of their Pods, or else by their addresses."""
    if endpoint_slice is None:
        return
    namespace, service = endpoint_slice.service
    for endpoint in endpoint_slice.endpoints or ():
        target, listing = endpoint.target_ref, _Listing(service, endpoint, endpoint_slice.ports)
        if target is None:
            yield from ((address, listing) for address in endpoint.addresses[:1])
        elif target.kind == POD and target.namespace in ("", namespace):  # Slices can be written by hand.
            yield target.name, listing
