"""The process of `lictor kubernetes controller`: serves the webhooks, and keeps the cluster and the catalog in sync.

Every replica serves webhooks; only the one that holds the lease writes.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar

import msgspec

from eventloop import memory
from eventloop.tasks import Tasks
from eventloop.watchdog import WATCHDOG
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.leader_election import LeaderElector
from kubernetes_controller.client.objects import (
    EndpointSlice,
    Metadata,
    Namespace,
    Pod,
    Service,
    ServiceAccount,
    WebhookConfiguration,
)
from kubernetes_controller.documents.owners import parse_trusted
from kubernetes_controller.documents.protocols import ProtocolSync
from kubernetes_controller.documents.sync import ConfigEntrySync
from kubernetes_controller.documents.watches import Documents
from kubernetes_controller.gateways.access import allow_gateways
from kubernetes_controller.gateways.gateways import GatewayController
from kubernetes_controller.namespace_keeper import NamespaceKeeper, list_namespaces, mirrored_from
from kubernetes_controller.namespaces import Mirroring, NamespaceMap, can_default_to_mirroring
from kubernetes_controller.on_demand_switch import OnDemandSwitch
from kubernetes_controller.other_meshes.coverage import Coverage
from kubernetes_controller.other_meshes.defaults import keep_defaults, write_defaults
from kubernetes_controller.other_meshes.switches import running_meshes
from kubernetes_controller.ownership import ClusterRoleOwner, owned_by
from kubernetes_controller.peering.sync import PeeringSync
from kubernetes_controller.pods.access_control import Reviewer, allow_logins, extend_anonymous_dns, is_acl_enabled
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.injection import NATIVE_SIDECARS, Injection, admit
from kubernetes_controller.pods.tokens import PodTokens
from kubernetes_controller.pods.transparency import can_default_to_transparent
from kubernetes_controller.secrets import ensure_secret
from kubernetes_controller.services.external import Options
from kubernetes_controller.services.importer import ServiceImporter
from kubernetes_controller.services.installed_gateways import InstalledGateways
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.pods import Informers
from kubernetes_controller.services.startup_monitor import StartupMonitor
from kubernetes_controller.services.sync import ServiceSync
from kubernetes_controller.services.unproxied_pods import UnproxiedPods
from kubernetes_controller.switch_monitor import SwitchMonitor
from kubernetes_controller.webhook import (
    AUTHORITY,
    KEY,
    WebhookServer,
    generate_authority,
    publish_authority,
    webhook_context,
)
from mesh.documents.names import ISTIO_ROOT

log = logging.getLogger("lictor.kubernetes")

NAME = "lictor-controller"
"""The name of the Lease, the Secret, the Service and the webhook configuration."""
TRANSPARENT_BY_DEFAULT = "transparent-by-default"
MIRRORING_BY_DEFAULT = "mirroring-by-default"
"""Keys of that Secret."""
T = TypeVar("T")

PUBLISH_INTERVAL = 60.0
"""Seconds between two updates of the webhooks' CA."""
NAMESPACE_TIMEOUT = 2.0
"""Seconds after which the webhook uses its own copy of a namespace."""
_INJECTORS = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
RETRY_INTERVAL = 2.0
"""Seconds between attempts; the controller's dependencies may be applied with the same manifests."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a controller."""

    injection: Injection
    options: Options
    listen: tuple[str, int] = ("", 8443)
    auto_transparency: bool = False
    """True if no flag sets transparency; proxies are then transparent unless the installation predates that default."""
    mirroring: Mirroring = Mirroring()
    auto_mirroring: bool = False
    """True if no flag sets mirroring; namespaces are then mirrored unless the installation predates that default."""
    show_in: str = ""
    """The namespace into which the cluster's other services are imported; "" disables this."""
    gateways: bool = False
    """Whether Gateways of the Gateway API are run."""
    peering: bool = False
    """Whether PeeringAcceptors and PeeringDialers take effect."""
    account_identities: bool = True
    """Whether certificates name service accounts, where namespaces are mirrored or a mesh is replaced."""
    reviewer: Reviewer | None = None
    """How the servers verify Pods' accounts; None if the injection's auth method is managed externally."""


class Controller:
    """All parts of the controller."""

    def __init__(self, api: KubernetesApi, cluster: AsyncApiClient, settings: Settings) -> None:
        self._api = api
        self._cluster = cluster
        self._settings = settings
        self._injection = settings.injection
        self._tasks = Tasks(log)
        self._namespaces = Informer(api, "/api/v1/namespaces", Namespace)
        self._accounts = Informer(api, "/api/v1/serviceaccounts", ServiceAccount)
        self._sources = Informers(
            Informer(api, "/api/v1/services", Service),
            Informer(api, "/apis/discovery.k8s.io/v1/endpointslices", EndpointSlice),
            Informer(api, "/api/v1/pods", Pod),
            self._accounts,
        )
        self._namespace_map = NamespaceMap(settings.mirroring)
        self._events = EventRecorder(api)
        self._on_demand = OnDemandSwitch(api, self._sources)
        self._ready = False
        self._injectors = Informer(api, _INJECTORS, WebhookConfiguration)
        self._webhook = WebhookServer(lambda: self._injection, self._read_namespace, lambda: self._ready)

    async def _read_namespace(self, name: str) -> Metadata:
        """Return a namespace as it is now: it may have been created or labelled a moment before the Pod."""
        with contextlib.suppress(KubernetesError, TimeoutError, msgspec.ValidationError):
            async with asyncio.timeout(NAMESPACE_TIMEOUT):
                return msgspec.convert(await self._api.get(join_path("/api/v1/namespaces", name)), Namespace).metadata
        resource = self._namespaces.get(("", name))
        return resource.metadata if resource is not None else Metadata(name)

    async def _watch_injectors(self) -> None:
        """Keep track of the other meshes that still inject proxies."""

        def update(before: WebhookConfiguration | None, after: WebhookConfiguration | None) -> None:
            running = running_meshes(item.metadata.name for item in self._injectors)
            self._injection = msgspec.structs.replace(self._injection, running=running)

        with self._injectors.subscribe(update):
            await self._injectors.run()

    def _list_trusted(self) -> list[str]:
        home = self._namespaces.get(("", self._api.access.namespace))
        return parse_trusted(home.metadata.annotations, bool(self._injection.replaces)) if home is not None else []

    def _labels(self, namespace: str) -> Mapping[str, str]:
        resource = self._namespaces.get(("", namespace))
        return resource.metadata.labels if resource is not None else {}

    def _admit(self, pod: dict[str, Any], namespace: str) -> dict[str, Any] | None:
        resource = self._namespaces.get(("", namespace))
        return admit(pod, self._injection, resource.metadata if resource is not None else Metadata(namespace))[0]

    async def _injection_for_version(self) -> Injection:
        """Return the injection's settings for this version of Kubernetes."""
        version = await self._api.get("/version")
        minor = int("".join(filter(str.isdigit, version["minor"])) or 0)  # Some providers write "30+".
        return msgspec.structs.replace(self._settings.injection, minor=minor)

    async def run(self) -> None:
        """Run until cancelled."""
        namespace = self._api.access.namespace
        memory.freeze_startup_objects()
        WATCHDOG.start()
        try:
            self._tasks.keep("collecting old garbage", memory.collect_all_periodically)
            self._tasks.keep("dropping old tracebacks", memory.drop_tracebacks_periodically)
            for informer in (
                self._namespaces,
                self._accounts,
                self._sources.services,
                self._sources.slices,
                self._sources.pods,
            ):
                self._tasks.keep(f"watching {informer.path}", informer.run)
            self._injection = await _retry(self._injection_for_version)
            acl_enabled = await _retry(lambda: is_acl_enabled(self._cluster))
            if not acl_enabled:
                self._injection = msgspec.structs.replace(self._injection, auth_method="")
            if self._injection.replaces:
                self._tasks.keep("watching the webhooks of other meshes", self._watch_injectors)
                await self._injectors.synced.wait()
            await self._sources.pods.synced.wait()
            await self._namespaces.synced.wait()
            stored = await _retry(self._read_secret)
            # Without native sidecars, a Pod's own init containers would be redirected to a proxy that is not running
            # yet.
            if self._settings.auto_transparency and self._injection.minor >= NATIVE_SIDECARS:
                is_preferred = stored.get(TRANSPARENT_BY_DEFAULT) == "true"
                self._injection = msgspec.structs.replace(self._injection, prefers_transparent=is_preferred)
            if self._settings.auto_mirroring:
                is_mirrored = stored.get(MIRRORING_BY_DEFAULT) == "true"
                self._namespace_map.mirroring = self._settings.mirroring._replace(is_enabled=is_mirrored)
            tls, authority = webhook_context(stored, namespace, NAME), stored[AUTHORITY]
            host, port = self._settings.listen
            await self._webhook.start(host, port, tls)
            await self._accounts.synced.wait()
            self._ready = True
            is_transparent = self._injection.prefers_transparent or self._injection.defaults.transparent
            log.info("serving the webhook: port=%d transparent=%s", port, str(is_transparent).lower())
            self._tasks.keep("registering the webhooks with the API server", lambda: self._publish_webhooks(authority))
            identity = os.environ.get("POD_NAME") or f"{os.uname().nodename}-{os.getpid()}"
            owners = owned_by(self._accounts.get((namespace, NAME)))
            elector = LeaderElector(self._api, namespace, NAME, identity, owners)
            self._tasks.keep("holding calls for Deployments", lambda: self._on_demand.run(NAME, elector.find_leader))
            await elector.run(self._run_as_leader)
        finally:
            WATCHDOG.stop()
            await self._tasks.close()
            await self._webhook.stop()
            await self._cluster.close()
            await self._api.close()

    async def _read_secret(self) -> dict[str, str]:
        is_mirrored = any(map(mirrored_from, (await list_namespaces(self._cluster)).values()))
        namespace = self._api.access.namespace
        return await ensure_secret(self._api, namespace, NAME, lambda: self._begin_installation(is_mirrored), KEY)

    def _begin_installation(self, is_mirrored: bool) -> dict[str, str]:
        """Return the initial data of our Secret; `is_mirrored` says whether the servers have mirrored namespaces.

        The Secret is empty only before the first start, so upgraded installations never get values that are added here.
        """
        return {
            **generate_authority(),
            TRANSPARENT_BY_DEFAULT: str(can_default_to_transparent(self._sources.pods)).lower(),
            MIRRORING_BY_DEFAULT: str(
                can_default_to_mirroring(self._sources.pods, self._namespaces, is_mirrored)
            ).lower(),
        }

    async def _publish_webhooks(self, authority: str) -> None:
        """Rewrite the webhooks' CA periodically, since they may be deleted and reapplied."""
        while True:
            await _retry(lambda: publish_authority(self._api, NAME, authority))
            await asyncio.sleep(PUBLISH_INTERVAL)

    async def _cluster_uid(self) -> str:
        """Return this Kubernetes cluster's identifier: the UID of its oldest namespace."""
        namespace = await self._api.get("/api/v1/namespaces/kube-system")
        return str(namespace["metadata"]["uid"])

    async def _extend_rights(self, keeper: NamespaceKeeper) -> None:
        """Let DNS and gateways read all namespaces, once Pods may be in them."""
        is_in_use = asyncio.Event()
        keeper.on_first_use.append(is_in_use.set)
        if not keeper.is_in_use():
            await is_in_use.wait()
        await _retry(lambda: extend_anonymous_dns(self._cluster))
        if self._settings.gateways:
            method, home = self._injection.auth_method, self._api.access.namespace
            await _retry(lambda: allow_gateways(self._cluster, method, home, has_namespaces=True))
        await asyncio.Event().wait()

    async def _run_as_leader(self) -> None:
        """Do the work that only one controller may do."""
        method, reviewer = self._injection.auth_method, self._settings.reviewer
        kubernetes = await _retry(self._cluster_uid)
        # An upgrade alone changes no certificate: Consul's sidecars and older built-in proxies expect one name.
        needs_accounts = self._namespace_map.mirroring.is_enabled or bool(self._injection.replaces)
        has_accounts = needs_accounts and self._settings.account_identities
        if method and reviewer is not None:
            await _retry(lambda: allow_logins(self._cluster, method, kubernetes, reviewer, has_accounts))
        replacement = self._injection.replacement
        await _retry(lambda: write_defaults(self._cluster, replacement.entry, replacement.meshes))
        options, defaults = self._settings.options, self._injection.defaults
        namespace, services = self._api.access.namespace, self._sources.services
        keeper = NamespaceKeeper(
            self._cluster, self._namespace_map, self._namespaces, self._events, kubernetes, has_acls=bool(method)
        )
        await _retry(keeper.refresh)
        identities = ServiceOwners(self._cluster, method, self._namespaces, namespace, lambda: entries.trigger())
        tokens = PodTokens(self._cluster, identities, self._sources.pods)
        policies = AccountPolicies(self._cluster, method, self._accounts, tokens, keeper.is_in_use)
        gateways, meshed = None, MeshServices(lambda: entries.trigger())
        if self._settings.gateways:
            gateways = GatewayController(
                self._api,
                self._injection,
                services,
                self._accounts,
                self._labels,
                meshed,
                lambda: entries.trigger(),
                lambda: self._injection.replacement.gateway_classes,
            )
            if method:
                await _retry(lambda: allow_gateways(self._cluster, method, namespace, keeper.is_in_use()))
        backends = gateways.backends if gateways is not None else None
        installed = InstalledGateways(self._cluster, identities, policies, namespace)
        unproxied = UnproxiedPods(meshed) if replacement.meshes else None
        service_sync = ServiceSync(
            self._sources,
            self._cluster,
            self._events,
            options,
            defaults,
            identities,
            policies,
            keeper,
            meshed,
            backends,
            installed,
            unproxied,
        )
        documents = Documents(self._api, reads_revisions=self._settings.gateways)
        coverage = Coverage(replacement, lambda: entries.trigger())
        protocols = ProtocolSync(
            self._cluster,
            self._events,
            services,
            self._sources.pods,
            self._namespaces,
            self._namespace_map,
            meshed,
            identities.owner_of,
            kubernetes,
            lambda service: entries.protocol_changed(service),
        )
        meshed.on_update.append(lambda key: protocols.trigger(key[0]))
        self._namespace_map.on_change.append(protocols.trigger)
        entries = ConfigEntrySync(
            documents,
            self._cluster,
            self._events,
            services,
            identities.owner_of,
            kubernetes,
            meshed,
            namespace,
            gateways,
            self._sources.pods,
            identities.grants,
            has_acls=bool(method),
            has_accounts=has_accounts and reviewer is not None,
            pinned=protocols.refused,
            namespace_objects=self._namespaces,
            replaced=replacement.meshes,
            list_trusted=self._list_trusted,
            remarks=coverage.describe,
            namespaces=self._namespace_map,
            ensure_namespace=keeper.ensure,
            former_owner=identities.owner,
            warn_move=keeper.warn,
            unproxied=unproxied,
        )
        self._namespace_map.on_change.append(lambda name: entries.trigger())
        await _retry(identities.refresh)
        tasks = Tasks(log)
        tasks.keep("keeping namespaces up to date", keeper.run)
        if method:
            tasks.keep("extending rights to all namespaces", lambda: self._extend_rights(keeper))
        tasks.keep("watching documents", documents.run)
        if gateways is not None:
            tasks.keep("watching certificates of gateways", gateways.run)
        tasks.keep(
            "scaling Deployments on demand",
            lambda: _retry(lambda: self._on_demand.lead(self._cluster, self._events, service_sync.pods, self._admit)),
        )
        tasks.keep("keeping the catalog up to date", lambda: _retry(service_sync.run))
        monitor = StartupMonitor(self._sources.pods, self._events, service_sync.pods.registration_obstacle)
        tasks.keep("watching Pods that wait for their proxies", monitor.run)
        switches = SwitchMonitor(
            self._sources.pods, self._namespaces, self._events, lambda: self._injection.replacement
        )
        tasks.keep("watching the switches of other meshes", switches.run)
        if replacement.meshes:
            tasks.keep(
                "keeping their defaults", lambda: keep_defaults(self._cluster, replacement.entry, replacement.meshes)
            )
        tasks.keep("keeping configuration entries up to date", entries.run)
        tasks.keep("keeping the protocols of services up to date", protocols.run)
        if method:
            tasks.keep("keeping the permissions of gateways up to date", lambda: installed.run(meshed.synced))
        peerings = PeeringSync(
            self._api,
            self._cluster,
            documents,
            kubernetes,
            self._settings.peering,
            lambda name: not method or name in (namespace, ISTIO_ROOT, *self._list_trusted()),
        )
        tasks.keep("keeping peerings up to date", peerings.run)
        if self._settings.show_in:
            owner = ClusterRoleOwner(self._api, NAME)
            importer = ServiceImporter(self._api, self._cluster, services, self._settings.show_in, options.tag, owner)
            tasks.keep("setting the owners of imported Services", importer.adopt_orphans)
            tasks.keep("importing the catalog's services into Kubernetes", importer.run)
        try:
            # Listeners may accept routes by namespace labels, and must react immediately when those change.
            with (
                self._namespaces.subscribe(lambda before, after: entries.trigger()),
                self._injectors.subscribe(lambda before, after: entries.trigger()),
                self._sources.pods.subscribe(coverage.update),
            ):
                await asyncio.Event().wait()
        finally:
            await tasks.close()


async def _retry(work: Callable[[], Awaitable[T]]) -> T:
    """Retry `work` for as long as the API server or the cluster rejects it or is unreachable."""
    last_error = ""
    while True:
        try:
            return await work()
        except (KubernetesError, ApiError) as error:
            if str(error) != last_error:
                last_error = str(error)
                log.warning("waiting for the API server or the cluster: error=%s", last_error)
        await asyncio.sleep(RETRY_INTERVAL)
