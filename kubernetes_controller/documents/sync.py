"""Keeps configuration entries in sync with Kubernetes' documents.

Whenever a document changes, all of them are sent to the servers, with the services that they refer to. The servers
merge them with those of other sources, write the entries, and report problems. Entries whose document is gone are
deleted, even if it was deleted while no controller was running. For the same reason documents get no finalizer, and
deleting one never waits for us.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, NamedTuple

import msgspec

from eventloop.fairness import checkpoint
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Namespace, Pod, Resource, Service
from kubernetes_controller.documents.moves import Moves, copy_intentions
from kubernetes_controller.documents.owners import MESH_KINDS, Trust
from kubernetes_controller.documents.statuses import Remarks, StatusWriter
from kubernetes_controller.documents.submission import Submission, encode_submission
from kubernetes_controller.documents.translation import (
    Cluster,
    ClusterTranslation,
    is_mesh_document,
    reference_to,
    translate_cluster,
)
from kubernetes_controller.documents.watches import Documents, may_take_over
from kubernetes_controller.gateways.gateways import Binding, GatewayController
from kubernetes_controller.gateways.unbound_routes import awaits_binding, list_unbound
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods.identities import Grant, OwnerLookup
from kubernetes_controller.pods.workloads import PodTemplates
from kubernetes_controller.services.knative import is_exposed_route
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.unproxied_pods import UnproxiedPods
from mesh.documents.consul import GROUP
from mesh.documents.document import Problem, Reference
from mesh.documents.linkerd.annotations import traffic_annotations
from mesh.documents.namespaces import label_of
from mesh.documents.state import MADE_IN, MADE_OF, NO_NAMESPACE
from mesh.entries.plan import key_of
from mesh.naming import split_label
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, qualified, split_namespace
from model.parsers.config_entry_input import parse_entry

log = logging.getLogger("lictor.kubernetes")

GATEWAY_API = "gateway.networking.k8s.io"
CHANNEL = f"{GATEWAY_API}/channel"
DEBOUNCE = 0.05
"""Seconds to wait after a change for further changes."""
RESYNC_INTERVAL = 60.0
"""Seconds after which entries are compared even if nothing has changed."""
RETRY_INTERVAL = 3.0
DELETED_GRACE_PERIOD = 60.0
"""Seconds to keep the policies for a deleted Service, which may be recreated immediately."""
MAX_LOGGED_REASONS = 10
"""Maximum reasons to log when the servers reject all documents."""


async def _assume_namespace(namespace: str) -> str:
    return ""


class ConfigEntrySync:
    """Syncs documents to configuration entries."""

    def __init__(
        self,
        documents: Documents,
        cluster: AsyncApiClient,
        events: EventRecorder,
        services: Informer[Service],
        owner_of: OwnerLookup,
        kubernetes: str,
        mesh_services: MeshServices,
        home: str,
        gateways: GatewayController | None = None,
        pods: Informer[Pod] | None = None,
        grants: Callable[[], Collection[Grant] | None] = lambda: None,
        *,
        has_acls: bool = True,
        has_accounts: bool = True,
        namespace_objects: Iterable[Namespace] = (),
        replaced: Collection[str] = (),
        namespaces: NamespaceMap | None = None,
        ensure_namespace: Callable[[str], Awaitable[str]] = _assume_namespace,
        list_trusted: Callable[[], Collection[str]] = tuple,
        former_owner: Callable[[str], str] = lambda name: "",
        warn_move: Callable[[str, str], Awaitable[object]] | None = None,
        pinned: Collection[str] = (),
        remarks: Remarks = lambda resource: (),
        unproxied: UnproxiedPods | None = None,
    ) -> None:
        """`kubernetes` identifies this Kubernetes cluster among others that write entries here. Documents in the
        namespace `home` may configure any service; without ACLs, so may all that share its namespace of lictor.
        Without `gateways`, Gateway API documents are ignored. Policies are resolved using `pods` and `grants`.
        `ensure_namespace` creates lictor's namespace for one of Kubernetes, and returns why it cannot, or "".
        `list_trusted` returns further namespaces that may have consul-k8s' documents for the whole mesh.
        `former_owner` is `Moves.owner`, and `warn_move` reports what a namespace's move needs from the operator.
        `pinned` is `ProtocolSync.refused`. `unproxied` is told which Services without proxies the documents need.
        """
        self._documents = documents
        self._cluster = cluster
        self._services = services
        self._kubernetes = kubernetes
        self._owner_of = owner_of
        self._mesh_services = mesh_services
        self._home = home
        self._has_acls = has_acls
        self._namespace_objects = namespace_objects
        self._replaced = replaced
        self._namespaces = namespaces or NamespaceMap()
        self._ensure_namespace = ensure_namespace
        self._moves = Moves(self._namespaces, former_owner)
        self._warn_move = warn_move
        self._gateways = gateways
        self._unproxied = unproxied
        self._pods = pods
        self._grants = grants
        self._has_accounts = has_accounts
        self._templates = PodTemplates(self._pods_changed)
        self._depends_on_pods = False
        self._withdrawn: dict[Reference, tuple[Any, Problem]] = {}
        """Documents that are not submitted while they have this spec, and why."""
        self._changed = asyncio.Event()
        self._last_sync: tuple[object, float] = None, 0.0
        """The entry versions at the last sync, and the time of that sync."""
        self._submitted: tuple[object, list[Problem]] = None, []
        """A digest of the documents and entries at the last submission, and the problems that it reported."""
        self._entries: dict[bytes, Any] = {}
        """The entries as last read, by the digest of their JSON."""
        self._deleted: dict[tuple[str, str], tuple[float, Service]] = {}
        """Services by namespace and name, and when they were deleted."""
        self._addresses: dict[str, str] = {}
        """The addresses assigned to services without Pods."""
        self._statuses = StatusWriter(documents, events, services, remarks, gateways is not None)
        self._list_trusted = list_trusted
        self._pinned = pinned
        self._subjects: set[str] = set()
        """The services whose entries mattered to the last translation."""
        self._inherited: frozenset[Reference] | None = None
        """The documents for the whole mesh that were in force when this controller began."""

    def _service_changed(self, before: Service | None, after: Service | None) -> None:
        """Trigger a sync if selectors, ports or annotations changed: documents may refer to all services of a
        namespace, to those with a label, or to a port.
        """
        if before is not None and after is None:
            self._deleted[before.metadata.key] = asyncio.get_running_loop().time(), before
        old, new = (
            service
            and (
                service.spec.selector,
                service.spec.ports,
                service.spec.external_name,
                service.metadata.labels,
                traffic_annotations(service.metadata.annotations),
                is_exposed_route(service),
            )
            for service in (before, after)
        )
        if old != new:
            self._changed.set()

    def _pods_changed(self) -> None:
        if self._depends_on_pods:
            self._changed.set()

    async def run(self) -> None:
        """Sync until cancelled."""
        self._templates = PodTemplates(self._pods_changed)  # After a failure, changes have been missed.
        with (
            self._documents.subscribe(lambda *_: self.trigger()),
            self._services.subscribe(self._service_changed),
            self._pods.subscribe(self._templates.update, present=False) if self._pods else contextlib.nullcontext(),
        ):
            if self._pods is not None:
                await self._pods.synced.wait()
                await self._pods.replay(self._templates.update)
            while True:
                await self._services.synced.wait()
                await self._documents.wait_until_synced()  # Otherwise entries of unseen documents would be deleted.
                await self._mesh_services.synced.wait()
                if self._gateways is not None:
                    await self._gateways.wait_until_synced()
                has_changed = self._changed.is_set()
                self._changed.clear()
                pause = RESYNC_INTERVAL
                try:
                    if not await self._sync(has_changed):
                        pause = RETRY_INTERVAL
                except (ApiError, KubernetesError) as error:
                    log.warning("cannot update the configuration entries: error=%s", error)
                    pause = RETRY_INTERVAL
                    self._last_sync = None, 0.0  # Force a retry of the local changes.
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause):
                        await self._changed.wait()
                    await asyncio.sleep(DEBOUNCE)

    async def _read_entries(self) -> dict[EntryKey, Any]:
        """Read all entries; those that have not changed are not parsed again."""
        entries = {}
        try:
            rows = await self._cluster.get_items("/v1/config/", ns=ANY_NAMESPACE)
        except ApiError as error:
            if error.status != 400:  # The response while namespaces are not enabled.
                raise
            rows = await self._cluster.get_items("/v1/config/")
        for raw in rows:
            await checkpoint()
            digest = hashlib.blake2b(raw, digest_size=16).digest()
            entries[digest] = self._entries.get(digest) or parse_entry(msgspec.json.decode(raw))
        self._entries = entries
        return {key_of(entry): entry for entry in entries.values()}

    def _list_versions(self, entries: dict[EntryKey, Any]) -> list[tuple[EntryKey, int]]:
        """Return the versions of the entries that the result of a submission depends on."""
        return sorted(
            (key, entry.modify_index)
            for key, entry in entries.items()
            if key.kind != EntryKind.BOUND_API_GATEWAY
            and (getattr(entry, "declared", None) is None or label_of(key) in self._subjects)
        )

    def protocol_changed(self, service: str) -> None:
        """Sync again if documents depend on the declared protocols of a service."""
        if service in self._subjects:
            self.trigger()

    async def _sync(self, has_changed: bool) -> bool:
        """Compare everything once; returns whether nothing has to be retried. Without `has_changed`, it stops
        early when the entries are the same as before.
        """
        entries = await self._read_entries()
        if not self._documents.is_synced:
            self._changed.set()  # A kind changed its version: its documents were not deleted.
            return False
        versions = self._list_versions(entries)
        now = asyncio.get_running_loop().time()
        if not has_changed and versions == self._last_sync[0] and now < self._last_sync[1] + RESYNC_INTERVAL:
            return False
        self._deleted = {key: item for key, item in self._deleted.items() if now < item[0] + DELETED_GRACE_PERIOD}
        deleted = [service for _, service in self._deleted.values()]
        present = list(self._documents)
        # Policies select Pods, and routes may be for the callers in a namespace. Only Consul's documents do neither.
        self._depends_on_pods = any(not item.api_version.startswith(f"{GROUP}/") for _, item in present)
        pods = list(self._templates) if self._depends_on_pods else []
        cluster = Cluster(
            self._services,
            self._mesh_services,
            self._namespaces,
            self._home,
            self._owner_of,
            self._grants(),
            entries,
            pods,
            deleted,
            has_acls=self._has_acls,
            has_accounts=self._has_accounts,
            former_owner=self._moves.owner,
            pinned=frozenset(self._pinned),
            namespace_objects=list(self._namespace_objects),
            replaced=self._replaced,
            trust=Trust(self._list_trusted(), await self._find_inherited(entries)),
        )
        draft = await asyncio.to_thread(self._translate, cluster, present)
        resources, translation, binding = draft.resources, draft.translation, draft.binding
        self._subjects = translation.subjects.union(cluster.pinned)
        versions = self._list_versions(entries)
        if self._gateways is not None:
            await self._gateways.backends.require_ports(translation.ports)
        if self._unproxied is not None:
            await self._unproxied.require(translation.needs)
        obstacles = {name: await self._ensure_namespace(name) for name in sorted(translation.namespaces)}
        problems = [
            item._replace(reason=f"{item.reason}: {obstacle}")
            if item.code == NO_NAMESPACE and (obstacle := obstacles.get(item.document.namespace))
            else item
            for item in await self._submit(draft, versions)
        ]
        is_refused = any(problem.refused for problem in problems)
        if is_refused and self._has_acls:
            await self._withdraw_foreign(draft)
        await self._assign_addresses(translation.addresses)
        if self._unproxied is not None:
            self._unproxied.set_needs(translation.needs)
        problems += [*translation.foreign, *(problem for _, problem in self._withdrawn.values())]
        problems += binding.problems if binding is not None else ()
        problems += await self._statuses.list_remarks(resources)
        unbound = list(list_unbound(translation.routes, entries, problems))
        problems += unbound
        await self._statuses.report(resources, problems, translation.effective)
        if self._gateways is not None and binding is not None:
            await self._gateways.apply(binding, translation.ports, problems)
        if self._warn_move is not None and not self._changed.is_set():  # The entries are all that documents generate.
            for namespace, text in await copy_intentions(self._cluster, entries, self._moves):
                await self._warn_move(namespace, text)
        self._last_sync = versions, now
        return not (is_refused or unbound or awaits_binding(translation.routes, entries))

    def _translate(self, cluster: Cluster, present: list[tuple[str, Resource]]) -> "_Draft":
        """Translate all documents, the oldest first. This is slow: call it in a thread."""
        present.sort(key=lambda item: (item[1].metadata.creation_timestamp, item[1].metadata.key))
        resources = {
            reference_to(resource): (path, resource) for path, resource in present if is_mesh_document(resource)
        }
        withdrawn = self._withdrawn = {
            reference: item
            for reference, item in self._withdrawn.items()
            if reference in resources and resources[reference][1].spec == item[0]
        }
        live = [
            item
            for _, item in present
            if item.metadata.deletion_timestamp is None and reference_to(item) not in withdrawn
        ]
        binding = None
        if self._gateways is not None:
            is_experimental = self._documents.annotations(f"httproutes.{GATEWAY_API}").get(CHANNEL) == "experimental"
            binding = self._gateways.bind(live, is_experimental)
            cluster = cluster._replace(gateways=(binding, self._gateways.backends))
        translation = translate_cluster(cluster, live)
        migrated = {reference for reference, (_, resource) in resources.items() if may_take_over(resource)}
        source = f"kubernetes/{self._kubernetes}"
        submission = encode_submission(source, translation.documents, migrated, translation.names)
        return _Draft(resources, translation, submission, binding)

    def trigger(self) -> None:
        """Sync again: something that documents depend on has changed."""
        self._changed.set()

    async def _submit(self, draft: "_Draft", versions: object) -> list[Problem]:
        """Send the documents to the servers, unless they and the entries' `versions` are unchanged; returns the
        documents' problems.
        """
        submission = draft.submission
        digest = submission.digest, versions
        if self._submitted[0] == digest:
            return self._submitted[1]
        reply = await self._cluster.put("/v1/config-documents", msgspec.Raw(submission.body))
        if "Changes" not in reply:
            raise ApiError(
                "; ".join(problem["Reason"] for problem in reply["Problems"][:MAX_LOGGED_REASONS]),
                400,
            )
        for change in reply["Changes"]:
            await checkpoint()
            verb = "deleted" if change["After"] is None else "wrote"
            name = qualified(change["Name"], change.get("Namespace", ""))
            log.info("%s a configuration entry: %s/%s", verb, change["Kind"], name)
        problems = submission.problems(reply["Problems"])
        if reply["Changes"]:
            self.trigger()  # Service protocols determine where other routes may lead.
        elif all(problem.code != NO_NAMESPACE for problem in problems):
            self._submitted = digest, problems
        return problems

    async def _list_stored(self) -> dict[Reference, list[str]]:
        """Return this cluster's documents that the servers have stored, each with its entries."""
        documents = {}
        for row in await self._cluster.get_items("/v1/config-documents"):
            await checkpoint()
            stored = msgspec.json.decode(row)
            if stored["Source"] == f"kubernetes/{self._kubernetes}":
                reference = Reference(stored["Group"], stored["Kind"], stored["Namespace"], stored["Name"])
                documents[reference] = stored.get("Entries") or []
        return documents

    async def _find_inherited(self, entries: dict[EntryKey, Any]) -> frozenset[Reference]:
        """Return the documents for the whole mesh that an earlier release accepted from any namespace."""
        if self._inherited is None:
            stored: list[Reference] = []
            if self._has_acls and not self._namespaces.mirroring.is_enabled:
                marks = (entry.meta or {} for entry in entries.values())  # The earliest releases stored no documents.
                marked = {meta.get(MADE_OF) for meta in marks if meta.get(MADE_IN) == self._kubernetes}
                present = (reference_to(resource) for _, resource in self._documents)
                stored = [*(item for item in present if str(item) in marked), *await self._list_stored()]
            self._inherited = frozenset(item for item in stored if item.group == GROUP and item.kind in MESH_KINDS)
        return self._inherited

    async def _withdraw_foreign(self, draft: "_Draft") -> None:
        """Withdraw documents whose stored version is about another namespace's service: the servers keep the earlier
        version of a refused document, and the service may have had no owner then.
        """
        for reference, entries in (await self._list_stored()).items():
            for kind, _, path in (text.partition("/") for text in entries if reference in draft.resources):
                namespace, name = split_namespace(path)
                if problem := draft.translation.owners.check(reference, EntryKey(kind, name, namespace)):
                    self._withdrawn[reference] = draft.resources[reference][1].spec, problem
                    self.trigger()

    async def _assign_addresses(self, addresses: dict[str, str]) -> None:
        """Assign cluster IPs to services that may have no Pods, for transparent proxies. Those that are no longer
        needed are released: Kubernetes reuses them for other Services.
        """
        for name in {name for name, _ in addresses.items() ^ self._addresses.items()}:
            service, namespace = split_label(name)
            body = {"Service": service, "ManualVIPs": [addresses[name]] if name in addresses else []}
            try:
                params = {"ns": namespace} if namespace else {}
                is_found = (await self._cluster.put("/v1/internal/service-virtual-ip", body, **params))["Found"]
            except ApiError as error:
                if error.status == 0:
                    raise
                log.warning("cannot set the virtual address of a service: service=%s error=%s", name, error)
                continue
            self._addresses.pop(name, None)
            if is_found and name in addresses:
                self._addresses[name] = addresses[name]


class _Draft(NamedTuple):
    """The result of a translation, before it is submitted."""

    resources: dict[Reference, tuple[str, Resource]]
    """The documents that are about the mesh, with the paths of their kinds."""
    translation: ClusterTranslation
    submission: Submission
    binding: Binding | None
