"""The process of `lictor kubernetes controller`: serves the webhooks, and keeps the cluster and the catalog in sync.

Every replica serves webhooks; only the one that holds the lease writes.
"""

import logging
import os
from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from eventloop import memory
from eventloop.tasks import Tasks
from eventloop.watchdog import WATCHDOG
from http_client.api.client import AsyncApiClient
from kubernetes_controller.client.api import KubernetesApi
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.leader_election import LeaderElector
from kubernetes_controller.client.reconciler import KubernetesReconciler, retry
from kubernetes_controller.context import ControllerContext, Informers
from kubernetes_controller.documents.protocols import ProtocolSync
from kubernetes_controller.documents.sync import ConfigEntrySync
from kubernetes_controller.documents.watches import Documents
from kubernetes_controller.gateways.access import allow_gateways
from kubernetes_controller.manual_rules import ManualRules
from kubernetes_controller.namespace_keeper import NamespaceKeeper, list_namespaces, mirrored_from
from kubernetes_controller.namespaces import can_default_to_mirroring
from kubernetes_controller.on_demand.planner import Planner
from kubernetes_controller.on_demand.scaler import Scaler
from kubernetes_controller.other_meshes.defaults import write_defaults
from kubernetes_controller.ownership import ClusterRoleOwner, owned_by
from kubernetes_controller.peering.sync import PeeringSync
from kubernetes_controller.pods.access_control import allow_logins, extend_anonymous_dns, is_acl_enabled, open_metrics
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.injection import NATIVE_SIDECARS
from kubernetes_controller.pods.transparency import can_default_to_transparent
from kubernetes_controller.recovery import HoldKeeper, keep_trust
from kubernetes_controller.secrets import CA, CA_KEY, ensure_secret
from kubernetes_controller.services.importer import ServiceImporter
from kubernetes_controller.services.proxy_events import ProxyEvents
from kubernetes_controller.services.startup_monitor import StartupMonitor
from kubernetes_controller.services.sync import ServiceSync
from kubernetes_controller.settings import ControllerSettings
from kubernetes_controller.switch_monitor import SwitchMonitor
from kubernetes_controller.webhook import WebhookAuthority, WebhookServer, generate_authority

log = logging.getLogger("lictor.kubernetes")

NAME = "lictor-controller"
"""The name of the Lease, the Secret, the Service and the webhook configuration."""
TRANSPARENT_BY_DEFAULT = "transparent-by-default"
MIRRORING_BY_DEFAULT = "mirroring-by-default"
SHORT_TAGS_BY_DEFAULT = "short-stats-tags-by-default"
"""Keys of that Secret."""
PREPARE_INTERVAL = 10.0
"""Seconds after which the servers are prepared again: they may have been restored from a snapshot, or be empty."""
SERVER_TIMEOUT = 30.0
"""Seconds after which a server counts as hanging. Blocking queries must be shorter."""


async def run_controller(api: KubernetesApi, cluster: AsyncApiClient, settings: ControllerSettings) -> None:
    """Run until cancelled, and then close both clients."""
    memory.freeze_startup_objects()
    WATCHDOG.start()
    tasks, informers = Tasks(log), Informers(api)
    try:
        tasks.keep("collecting old garbage", memory.collect_all_periodically)
        tasks.keep("dropping old tracebacks", memory.drop_tracebacks_periodically)
        injectors = [informers.injectors] if settings.injection.replaces else []
        required: list[Informer[Any]] = [informers.namespaces, informers.accounts, informers.pods, *injectors]
        for informer in (*required, informers.services, informers.slices, informers.limit_ranges):
            tasks.keep(f"watching {informer.path}", informer.run)
        if not await retry("reaching the servers", partial(is_acl_enabled, cluster)):
            settings = replace(settings, injection=replace(settings.injection, auth_method=""))
        for informer in required:
            await informer.synced.wait()
        read_secret = partial(_read_secret, api, cluster, informers, bool(settings.injection.replaces))
        secret = await retry("reading the controller's Secret", read_secret)
        settings = await retry("reading Kubernetes' version", partial(_complete_settings, api, settings, secret))
        oldest = await retry("identifying the cluster", partial(api.get, "/api/v1/namespaces/kube-system"))
        cluster_id, events, reconciler = oldest["metadata"]["uid"], EventRecorder(api), KubernetesReconciler()
        await _serve(ControllerContext(api, cluster, informers, events, settings, cluster_id, reconciler), secret)
    finally:
        WATCHDOG.stop()
        await tasks.close()
        await cluster.close()
        await api.close()


async def _read_secret(
    api: KubernetesApi, cluster: AsyncApiClient, informers: Informers, replaces_mesh: bool
) -> dict[str, str]:
    is_mirrored = any(map(mirrored_from, (await list_namespaces(cluster)).values()))

    async def begin_installation() -> dict[str, str]:
        """The Secret is empty only before the first start, so an upgrade never gets values that are added here."""
        may_mirror = can_default_to_mirroring(informers.pods, informers.namespaces, is_mirrored)
        return {
            **generate_authority(),
            TRANSPARENT_BY_DEFAULT: str(can_default_to_transparent(informers.pods)).lower(),
            MIRRORING_BY_DEFAULT: str(may_mirror).lower(),
            SHORT_TAGS_BY_DEFAULT: str(replaces_mesh).lower(),  # Their users have no dashboards for Consul's tags.
        }

    return await ensure_secret(api, api.access.namespace, NAME, begin_installation, (CA, CA_KEY))


async def _complete_settings(
    api: KubernetesApi, settings: ControllerSettings, secret: Mapping[str, str]
) -> ControllerSettings:
    """Return the settings for this version of Kubernetes, and with the installation's defaults."""
    version = await api.get("/version")
    minor = int("".join(filter(str.isdigit, version["minor"])) or 0)  # Some providers write "30+".
    has_short_tags, mirroring = secret.get(SHORT_TAGS_BY_DEFAULT) == "true", settings.mirroring
    injection = replace(settings.injection, minor=minor, has_short_tags=has_short_tags)
    # Without native sidecars, a Pod's own init containers would be redirected to a proxy that is not running yet.
    if settings.auto_transparency and minor >= NATIVE_SIDECARS:
        injection = replace(injection, prefers_transparent=secret.get(TRANSPARENT_BY_DEFAULT) == "true")
    if settings.auto_mirroring:
        mirroring = mirroring._replace(is_enabled=secret.get(MIRRORING_BY_DEFAULT) == "true")
    return replace(settings, injection=injection, mirroring=mirroring)


async def _serve(context: ControllerContext, secret: Mapping[str, str]) -> None:
    """Do the work of every replica, and that of the leader while this one holds the lease."""
    identity = os.environ.get("POD_NAME") or f"{os.uname().nodename}-{os.getpid()}"
    owners = owned_by(context.informers.accounts.get((context.home, NAME)))
    elector = LeaderElector(context.api, context.home, NAME, identity, owners)
    planner, webhook = Planner(context, NAME, elector.find_leader), WebhookServer(context)
    authority = WebhookAuthority(context, NAME, secret)
    try:
        host, port = context.settings.listen
        await webhook.start(host, port, authority.tls)
        is_transparent = context.injection.prefers_transparent or context.injection.defaults.transparent
        log.info("serving the webhook: port=%d transparent=%s", port, str(is_transparent).lower())
        async with Tasks(log) as tasks:
            tasks.run("reconciling", context.reconciler.run())
            await elector.run(lambda: _lead(context, planner))
    finally:
        await planner.close()
        await webhook.stop()


async def _lead(context: ControllerContext, planner: Planner) -> None:
    """Do the work that only one controller may do, in a new term whenever the servers' state has been replaced."""
    while True:
        await _run_term(context._replace(reconciler=KubernetesReconciler()), planner)


async def _run_term(context: ControllerContext, planner: Planner) -> None:
    """Each term has new parts, which add their work to its reconciler."""
    settings, reconciler = context.settings, context.reconciler
    keeper = NamespaceKeeper(context)
    identities = ServiceOwners(context.cluster, settings.auth_method, context.informers.namespaces, context.home)
    services = ServiceSync(context, keeper, identities)
    protocols = ProtocolSync(context, keeper, identities, services)
    documents = Documents(context.api, reads_revisions=settings.gateways)
    reconciler.keep("watching documents", documents.run)
    entries = ConfigEntrySync(context, documents, keeper, identities, services, protocols)
    PeeringSync(context, documents)
    Scaler(context, planner, services.pods)
    StartupMonitor(context, services.pods.registration_obstacle)
    ProxyEvents(context, keeper)
    SwitchMonitor(context)
    if settings.show_in:
        ServiceImporter(context, ClusterRoleOwner(context.api, NAME))
    if settings.own_servers:
        keep_trust(context)
    repairs = {"registrations": services.is_compared, "protocols": protocols.is_idle, "documents": entries.is_submitted}
    if settings.own_servers and settings.auth_method:
        repairs["manual rules"] = ManualRules(context, keeper, entries.is_submitted).is_written
    hold = HoldKeeper(context, repairs)
    await retry("reading the hold on logins", hold.begin)
    prepare = partial(_prepare_servers, context, keeper)
    reconciler.add_singleton("preparing the servers", prepare, resync=PREPARE_INTERVAL).trigger_on(keeper.changed)
    await retry("preparing the servers", prepare)
    await retry("reading the owners of services", identities.refresh)
    async with Tasks(log) as tasks:
        tasks.run("leading", reconciler.run())
        await hold.term_ended.wait()


async def _prepare_servers(context: ControllerContext, keeper: NamespaceKeeper) -> None:
    """Write what Pods and gateways need before they are registered, as far as the servers lack it."""
    settings, method = context.settings, context.settings.auth_method
    await keeper.refresh()
    if method and settings.reviewer is not None:
        reviewer = settings.reviewer.reload()
        await allow_logins(context.cluster, method, context.cluster_id, reviewer, settings.has_accounts)
    if method and settings.own_servers:
        await open_metrics(context.cluster, settings.open_metrics)
    await write_defaults(context.cluster, settings.injection.replacement)
    if method and keeper.is_in_use():
        await extend_anonymous_dns(context.cluster)
    if method and settings.gateways:
        await allow_gateways(context.cluster, method, context.home, keeper.is_in_use())
