"""Keeps configuration entries in sync with Kubernetes' documents.

Whenever a document changes, all of them are sent to the servers, with the services that they refer to. The servers
translate those that the change concerns, merge them with those of other sources, write the entries, and report
problems. Entries whose document is gone are deleted, even if it was deleted while no controller was running. For the
same reason documents get no finalizer, and deleting one never waits for us.
"""

import asyncio
import hashlib
import logging
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from eventloop.fairness import Slices, checkpoint
from http_client.api.protocol import ApiError
from kubernetes_controller.client.informer import Index
from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.client.reconciler import Singleton
from kubernetes_controller.context import ControllerContext, Informers
from kubernetes_controller.documents.moves import Moves, copy_intentions
from kubernetes_controller.documents.owners import MESH_KINDS, Trust, parse_trusted
from kubernetes_controller.documents.protocols import ProtocolSync
from kubernetes_controller.documents.statuses import StatusWriter
from kubernetes_controller.documents.submission import EncodedSubmission, encode_submission
from kubernetes_controller.documents.translation import (
    ClusterState,
    ClusterTranslation,
    Translators,
    is_mesh_document,
    reference_to,
    select_inputs,
    translate_cluster,
)
from kubernetes_controller.documents.watches import Documents, may_take_over
from kubernetes_controller.gateways.binding import GatewayBinding
from kubernetes_controller.gateways.gateways import GatewaySync
from kubernetes_controller.gateways.unbound_routes import awaits_binding, list_unbound
from kubernetes_controller.namespace_keeper import NamespaceKeeper, list_in_all_namespaces
from kubernetes_controller.other_meshes.coverage import Coverage
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.workloads import template_key
from kubernetes_controller.services.knative import is_exposed_route
from kubernetes_controller.services.sync import ServiceSync
from mesh.documents.consul import GROUP
from mesh.documents.document import Problem, Reference
from mesh.documents.gateway_api.ingress_routes import is_outdated
from mesh.documents.linkerd.annotations import traffic_annotations
from mesh.documents.namespaces import label_of
from mesh.documents.state import MADE_IN, MADE_OF, NO_NAMESPACE, Delta
from mesh.entries.plan import key_of, strip_server_fields
from mesh.naming import split_label
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import qualified, split_namespace, stored
from model.parsers.config_entry_input import parse_entry

log = logging.getLogger("lictor.kubernetes")

GATEWAY_API = "gateway.networking.k8s.io"
CHANNEL = f"{GATEWAY_API}/channel"
DEBOUNCE = 0.05
"""Seconds to wait after a change for further changes."""
RESYNC_INTERVAL = 60.0
"""Seconds after which entries are compared even if nothing has changed."""
POLL_INTERVAL = 3.0
"""Seconds between two reads of the entries while a document is refused, or a route is not bound."""
DELETED_GRACE_PERIOD = 60.0
"""Seconds to keep the policies for a deleted Service, which may be recreated immediately."""
MAX_LOGGED_REASONS = 10
"""Maximum reasons to log when the servers reject all documents."""


def list_trusted(context: ControllerContext) -> list[str]:
    """Return the namespaces that the operator trusts with consul-k8s' documents for the whole mesh."""
    home = context.informers.namespaces.get(("", context.home))
    return parse_trusted(home.metadata.annotations, bool(context.injection.replaces)) if home is not None else []


class ConfigEntrySync:
    """Syncs documents to configuration entries. Those of the Gateway API are ignored unless gateways are enabled."""

    def __init__(
        self,
        context: ControllerContext,
        documents: Documents,
        keeper: NamespaceKeeper,
        identities: ServiceOwners,
        services: ServiceSync,
        protocols: ProtocolSync,
    ) -> None:
        self._context = context
        self._cluster = context.cluster
        self._documents = documents
        self._keeper = keeper
        self._identities = identities
        self._services = services
        self._protocols = protocols
        self._moves = Moves(keeper.map, identities.owner)
        self._templates = Index(template_key)
        self._coverage = Coverage(context.injection.replacement)
        self._depends_on_pods = False
        self._withdrawn: dict[Reference, tuple[Any, Problem]] = {}
        """Documents that are not submitted while they have this spec, and why."""
        self._unsettled: object = None
        """The triggers and entry versions at the last sync, if that left a document refused or a route unbound."""
        self._translated_at = 0.0
        self._translators: Translators = {}
        self._follow_up: tuple[int, _Draft] | None = None
        """The draft whose submission has just changed entries, after the number of triggers that it is valid for."""
        self._submitted: tuple[object, list[Problem]] = None, []
        """A digest of the documents and entries at the last submission, and the problems that it reported."""
        self._acknowledged: tuple[dict[EntryKey, Any], set[Reference]] | None = None
        """The entries before the last submission and the documents that had problems, if the servers have replied."""
        self._is_submitted = False
        self._entries: dict[bytes, tuple[EntryKey, Any]] = {}
        """The entries as last read, by the digest of their JSON."""
        self._deleted: dict[tuple[str, str], tuple[float, Service]] = {}
        """Services by namespace and name, and when they were deleted."""
        self._addresses: dict[str, str] = {}
        """The addresses assigned to services without Pods."""
        self._statuses = StatusWriter(context, documents, self._coverage.describe)
        self._subjects: set[str] = set()
        """The services whose entries mattered to the last translation."""
        self._inherited: frozenset[Reference] | None = None
        """The documents for the whole mesh that were in force when this controller began."""
        self._job = context.reconciler.add_singleton(
            "updating the configuration entries",
            self._sync,
            after=[services.synced.wait, self._wait_for_gateways],
            debounce=DEBOUNCE,
            resync=RESYNC_INTERVAL,
        )
        self._add_triggers(self._job, context.informers)
        self._gateways = GatewaySync(context, services.backends, self._job) if context.settings.gateways else None

    def is_submitted(self) -> bool:
        """Return whether the servers' entries have once been all that the documents generate."""
        return self._is_submitted

    async def _wait_for_gateways(self) -> None:
        if self._gateways is not None:
            await self._gateways.wait_until_synced()

    def _add_triggers(self, job: Singleton, informers: Informers) -> None:
        job.trigger_on(self._documents)
        job.trigger_on(informers.services, when=self._service_changed)
        job.trigger_on(informers.pods, when=lambda old, new: self._templates.update(old, new) and self._depends_on_pods)
        job.trigger_on(informers.pods, when=self._coverage.update)
        job.trigger_on(informers.namespaces)  # Listeners may accept routes by the labels of namespaces.
        job.trigger_on(self._keeper.changed)
        job.trigger_on(self._identities.changed)
        job.trigger_on(self._services.mesh_services.resolution_changed)
        job.trigger_on(self._protocols.changed, when=lambda service: service in self._subjects)
        if self._context.injection.replaces:
            job.trigger_on(informers.injectors)

    def _service_changed(self, before: Service | None, after: Service | None) -> bool:
        """Return whether selectors, ports or annotations changed: documents may refer to all services of a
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
        return old != new

    async def _read_entries(self) -> dict[EntryKey, Any]:
        """Read all entries; those that have not changed are not parsed again."""
        entries, slices = {}, Slices()
        for raw in await list_in_all_namespaces(self._cluster, "/v1/config/"):
            digest = hashlib.blake2b(raw, digest_size=16).digest()
            if (known := self._entries.get(digest)) is None:
                entry = parse_entry(msgspec.json.decode(raw))
                known = key_of(entry), entry
            entries[digest] = known
            if slices.is_over:
                await slices.pause()
        self._entries = entries
        return dict(entries.values())

    def _list_versions(self, entries: dict[EntryKey, Any]) -> list[tuple[EntryKey, int]]:
        """Return the versions of the entries that the result of a submission depends on."""
        return sorted(
            (key, entry.modify_index)
            for key, entry in entries.items()
            if key.kind != EntryKind.BOUND_API_GATEWAY
            and (getattr(entry, "declared", None) is None or label_of(key) in self._subjects)
        )

    async def _sync(self) -> None:
        """Compare everything once. While documents are unsettled it polls, and translates only after a change."""
        triggers, unsettled, self._unsettled = self._job.triggers, self._unsettled, None
        follow_up, self._follow_up = self._follow_up, None
        entries = await self._read_entries()
        if not self._documents.is_synced:  # A kind changed its version: its documents were not deleted.
            await self._documents.wait_until_synced()
            self._job.trigger()
            return
        now = asyncio.get_running_loop().time()
        is_recent = now < self._translated_at + RESYNC_INTERVAL
        if unsettled is not None and is_recent and unsettled == (triggers, self._list_versions(entries)):
            self._unsettled = unsettled
        else:
            inputs = select_inputs(entries)
            if follow_up is not None and follow_up[0] == triggers and follow_up[1].inputs == inputs:
                draft = follow_up[1]
            else:
                draft = await self._compose_draft(entries, inputs, now)
            if not await self._apply(draft, entries, triggers):
                self._unsettled, self._translated_at = (triggers, self._list_versions(entries)), now
        if self._unsettled is not None:
            self._job.add_after(None, POLL_INTERVAL)

    async def _compose_draft(self, entries: dict[EntryKey, Any], inputs: dict[EntryKey, Any], now: float) -> "_Draft":
        informers, settings = self._context.informers, self._context.settings
        self._deleted = {key: item for key, item in self._deleted.items() if now < item[0] + DELETED_GRACE_PERIOD}
        deleted = [service for _, service in self._deleted.values()]
        present = list(self._documents)
        # Policies select Pods, and routes may be for the callers in a namespace. Only Consul's documents do neither.
        self._depends_on_pods = any(not item.api_version.startswith(f"{GROUP}/") for _, item in present)
        pods = [next(iter(self._templates.get(key))) for key in self._templates] if self._depends_on_pods else []
        cluster = ClusterState(
            informers.services,
            self._services.mesh_services,
            self._keeper.map,
            self._context.home,
            self._identities.owner_of,
            self._identities.grants(),
            inputs,
            pods,
            deleted,
            has_acls=bool(settings.auth_method),
            has_accounts=settings.has_accounts,
            former_owner=self._moves.owner,
            pinned=frozenset(self._protocols.refused),
            namespace_objects=list(informers.namespaces),
            replaced=settings.injection.replaces,
            trust=Trust(list_trusted(self._context), await self._find_inherited(entries)),
        )
        ingresses = self._gateways.list_ingresses() if self._gateways is not None else []
        draft = await asyncio.to_thread(self._translate, cluster, present, ingresses)
        self._subjects = draft.translation.subjects.union(cluster.pinned)
        return draft

    async def _apply(self, draft: "_Draft", entries: dict[EntryKey, Any], triggers: int) -> bool:
        """Submit the documents and report on them; returns whether all are settled."""
        resources, translation, binding = draft.resources, draft.translation, draft.binding
        await self._services.require(translation.needs)
        obstacles = {name: await self._keeper.ensure(name) for name in sorted(translation.namespaces)}
        problems = [
            item._replace(reason=f"{item.reason}: {obstacle}")
            if item.code == NO_NAMESPACE and (obstacle := obstacles.get(item.document.namespace))
            else item
            for item in await self._submit(draft, entries, triggers)
        ]
        is_refused = any(problem.refused for problem in problems)
        if is_refused and self._context.settings.auth_method:
            await self._withdraw_foreign(draft)
        await self._assign_addresses(translation.addresses)
        self._services.set_needs(translation.needs)
        problems += [*translation.foreign, *(problem for _, problem in self._withdrawn.values())]
        problems += binding.problems if binding is not None else ()
        problems += self._gateways.problems if self._gateways is not None else ()
        problems += await self._statuses.list_remarks(resources)
        unbound = list(list_unbound(translation.routes, entries, problems))
        problems += unbound
        await self._statuses.report(resources, problems, translation.effective)
        if self._gateways is not None and binding is not None:
            await self._gateways.apply(binding, problems)
        if self._job.triggers == triggers:  # The entries are all that documents generate.
            for namespace, text in await copy_intentions(self._cluster, entries, self._moves):
                await self._keeper.warn(namespace, text)
        return not (is_refused or unbound or awaits_binding(translation.routes, entries))

    def _translate(
        self, cluster: ClusterState, present: list[tuple[str, Resource]], ingresses: list[Resource]
    ) -> "_Draft":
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
            binding = self._gateways.binder.bind([*live, *ingresses], is_experimental)
            cluster = cluster._replace(gateways=(binding, self._gateways.backends))
        translation = translate_cluster(cluster, live, self._translators)
        migrated = {reference for reference, (_, resource) in resources.items() if may_take_over(resource)}
        source = f"kubernetes/{self._context.cluster_id}"
        submission = encode_submission(source, translation.documents, migrated, translation.names)
        return _Draft(resources, translation, submission, binding, cluster.entries)

    async def _submit(self, draft: "_Draft", entries: dict[EntryKey, Any], triggers: int) -> list[Problem]:
        """Send the documents to the servers, unless they, entries and namespaces are unchanged; returns problems."""
        submission = draft.submission
        digest = submission.digest, self._list_versions(entries), self._keeper.list_versions()
        if self._submitted[0] == digest:
            return self._submitted[1]
        body, acknowledged, self._acknowledged = submission.body, self._acknowledged, None
        if acknowledged is not None:
            before, troubled = acknowledged
            body = submission.with_delta(Delta(troubled, await _list_changed(before, entries)))
        reply = await self._cluster.put("/v1/config-documents", msgspec.Raw(body))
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
        self._acknowledged = entries, {problem.document for problem in problems}
        if reply["Changes"]:
            self._job.trigger()  # Service protocols determine where other routes may lead.
            self._follow_up = triggers + 1, draft
            return problems
        self._is_submitted = True
        if any(map(is_outdated, entries.values())):  # The next resync may find the servers upgraded.
            self._acknowledged = None
        elif all(problem.code != NO_NAMESPACE for problem in problems):
            self._submitted = digest, problems
        return problems

    async def _list_stored(self) -> dict[Reference, list[str]]:
        """Return this cluster's documents that the servers have stored, each with its entries."""
        documents = {}
        for row in await self._cluster.get_items("/v1/config-documents"):
            await checkpoint()
            stored = msgspec.json.decode(row)
            if stored["Source"] == f"kubernetes/{self._context.cluster_id}":
                reference = Reference(stored["Group"], stored["Kind"], stored["Namespace"], stored["Name"])
                documents[reference] = stored.get("Entries") or []
        return documents

    async def _find_inherited(self, entries: dict[EntryKey, Any]) -> frozenset[Reference]:
        """Return the documents for the whole mesh that an earlier release accepted from any namespace."""
        if self._inherited is None:
            stored: list[Reference] = []
            if self._context.settings.auth_method and not self._keeper.map.mirroring.is_enabled:
                # The earliest releases stored no documents. What the servers derive from entries has no metadata.
                marks = (getattr(entry, "meta", None) or {} for entry in entries.values())
                marked = {meta.get(MADE_OF) for meta in marks if meta.get(MADE_IN) == self._context.cluster_id}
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
                if problem := draft.translation.owners.check(reference, EntryKey(kind, name, stored(namespace))):
                    self._withdrawn[reference] = draft.resources[reference][1].spec, problem
                    self._job.trigger()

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


async def _list_changed(before: dict[EntryKey, Any], after: dict[EntryKey, Any]) -> list[EntryKey]:
    """Return the entries that differ in more than their status."""
    changed = list(before.keys() ^ after.keys())
    for key in (key for key in before.keys() & after.keys() if before[key] is not after[key]):
        await checkpoint()
        is_status = key.kind == EntryKind.BOUND_API_GATEWAY
        if not is_status and strip_server_fields(before[key]) != strip_server_fields(after[key]):
            changed.append(key)
    return changed


class _Draft(NamedTuple):
    """The result of a translation, before it is submitted."""

    resources: dict[Reference, tuple[str, Resource]]
    """The documents that are about the mesh, with the paths of their kinds."""
    translation: ClusterTranslation
    submission: EncodedSubmission
    binding: GatewayBinding | None
    inputs: Mapping[EntryKey, Any]
    """The entries that the translation could read."""
