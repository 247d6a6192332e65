"""Runs Gateways, and writes the statuses of Gateways and their routes.

`ConfigEntrySync` translates all documents together. It first passes those of the Gateway API to `bind`, so that the
translation sees only what is in force, and then passes back the problems that it found.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Resource, Service, ServiceAccount, timestamp
from kubernetes_controller.client.reconciler import ReconcileError, Singleton
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.gateways import deployments, statuses
from kubernetes_controller.gateways.attachment import GATEWAY, AttachedGateway
from kubernetes_controller.gateways.binding import GatewayBinder, GatewayBinding
from kubernetes_controller.gateways.certificates import CertificateChecks
from kubernetes_controller.gateways.exposure import ExposureDecision
from kubernetes_controller.gateways.ingress import objects as ingress
from kubernetes_controller.gateways.objects import (
    BACKEND_POLICY,
    GROUP,
    SECRET_SELECTOR,
    ConfigMap,
    Secret,
    gateway_object_name,
    plural,
)
from kubernetes_controller.gateways.shared_gateways import SharedGateway
from kubernetes_controller.ownership import owned_by
from kubernetes_controller.services.backends import GATEWAY_ANNOTATION, Backends
from mesh.documents.document import NO_EFFECT, Problem, Reference
from mesh.documents.names import own_gateway_key

log = logging.getLogger("lictor.kubernetes")


class GatewaySync:
    """Runs the Gateways of a cluster."""

    def __init__(self, context: ControllerContext, backends: Backends, job: Singleton) -> None:
        """`job` translates the documents, and is triggered by all else that Gateways depend on."""
        self._api = context.api
        self._injection = context.settings.injection
        self._pods = context.settings.gateway_pods
        self._services = context.informers.services
        self._accounts = context.informers.accounts
        self._home = context.home
        self.backends = backends
        self._job = job
        self._events = context.events
        self._ingresses = {
            kind: Informer(context.api, f"/apis/{ingress.GROUP}/v1/{plural(kind)}", Resource)
            for kind in (ingress.INGRESS_CLASS, ingress.INGRESS)
        }
        self.problems: list[Problem] = []
        """Why the gateways of some documents could not be deployed the last time."""
        self._retired: set[str] = set()
        """The names under which Istio's Gateways would run alone, and under which nothing is left."""
        secrets = Informer(context.api, "/api/v1/secrets", Secret, fieldSelector=SECRET_SELECTOR)
        config_maps = Informer(context.api, "/api/v1/configmaps", ConfigMap)
        self.binder = GatewayBinder(
            self._services,
            lambda namespace: context.get_namespace(namespace).labels,
            CertificateChecks(secrets, config_maps),
            lambda: context.injection.replacement.gateway_classes,
            self._home,
        )
        context.reconciler.keep("watching certificates", secrets.run)
        context.reconciler.keep("watching CA certificates", config_maps.run)
        self._informers: list[Informer[Any]] = [secrets, config_maps, *self._ingresses.values()]
        for informer in self._ingresses.values():
            context.reconciler.keep(f"watching {informer.path}", informer.run)
            job.trigger_on(informer)
        job.trigger_on(secrets, when=_may_have_other_certificates)
        job.trigger_on(config_maps, when=_has_other_authorities)
        job.trigger_on(self._services)
        job.trigger_on(self._accounts, when=self._is_own_account)
        job.trigger_on(backends.readiness_changed)

    async def wait_until_synced(self) -> None:
        """Wait until all objects are known: one that is missing would close or remove a gateway."""
        for informer in self._informers:
            await informer.wait_until_synced()

    def list_ingresses(self) -> list[Resource]:
        """Return all Ingresses and IngressClasses, the oldest first."""
        found = (
            msgspec.structs.replace(item, kind=kind, api_version=f"{ingress.GROUP}/v1")  # Lists omit both.
            for kind, informer in self._ingresses.items()
            for item in informer
            if item.metadata.deletion_timestamp is None
        )
        return sorted(found, key=lambda item: (item.metadata.creation_timestamp, item.metadata.key))

    def _is_own_account(self, before: ServiceAccount | None, after: ServiceAccount | None) -> bool:
        return after is not None and after.metadata.key == (self._home, deployments.ACCOUNT)

    async def apply(self, binding: GatewayBinding, problems: Sequence[Problem]) -> None:
        """Deploy Gateways and update all statuses. Raises KubernetesError, ReconcileError."""
        accepted = {gateway_object_name(*key): item for key, item in binding.gateways.items() if item.accepted.holds}
        errors = {
            name: await self._deploy(name, gateway, binding.exposures.get(Reference(GROUP, GATEWAY, *gateway.key)))
            for name, gateway in accepted.items()
        }
        await self._deploy_shared(binding.shared, problems)
        for gateway in (gateway for name, gateway in accepted.items() if not errors[name]):
            await self._apply_alias(gateway)
        live_objects = binding.live_objects.union(gateway_object_name(*item.gateway.key) for item in binding.shared)
        await self._remove_unused(live_objects)
        await self._remove_retired(
            {gateway_object_name(*own_gateway_key(key)) for key in binding.istio.placements} - live_objects
        )
        await self._warn_ingresses(binding, problems)
        failures = [await self._update_status(*item) for item in self._compose_statuses(binding, problems, errors)]
        if failure := next(filter(None, failures), ""):
            raise ReconcileError(failure)

    async def _deploy_shared(self, gateways: Sequence[SharedGateway], problems: Sequence[Problem]) -> None:
        refused, failures = {item.document for item in problems if item.refused}, list[Problem]()
        for item in gateways:
            name = gateway_object_name(*item.gateway.key)
            is_deleted = item.is_inherited and self._services.get((self._home, name)) is None
            is_wanted = (
                item.gateway.listeners and not is_deleted and not (item.members and refused.issuperset(item.members))
            )
            if is_wanted and (error := await self._deploy(name, item.gateway, item.decision)):
                failures += [Problem(member, "", f"cannot be run: {error}", code=NO_EFFECT) for member in item.members]
        if failures != self.problems:
            self.problems = failures
            self._job.trigger()

    async def _remove_retired(self, names: set[str]) -> None:
        """Remove the Pods of Gateways that have stopped running alone because their Service was deleted."""
        for name in sorted(names - self._retired):
            for path in list(deployments.object_paths(self._home, name))[:-1]:
                await self._api.delete(path)
        self._retired = names

    async def _warn_ingresses(self, binding: GatewayBinding, problems: Sequence[Problem]) -> None:
        """Report the problems of Ingresses in events: their status has no conditions."""
        ingresses = {
            Reference(ingress.GROUP, item.kind, *item.metadata.key): item for item, _ in binding.ingress.ingresses
        }
        for problem in binding.ingress.attribute(problems):
            if (item := ingresses.get(problem.document)) is not None:
                text = f"{problem.field} {problem.reason}".strip()
                await self._events.warn(
                    item.kind, item.api_version, item.metadata, "NotTranslated", text, is_lasting=True
                )

    def _compose_statuses(
        self, binding: GatewayBinding, problems: Sequence[Problem], errors: Mapping[str, str]
    ) -> Iterator[tuple[Resource, dict[str, Any]]]:
        now = timestamp()
        for document, spec in binding.classes:
            yield document, statuses.gateway_class_status(document, spec, now, binding.is_experimental)
        by_document: dict[Reference, list[Problem]] = {}
        for problem in problems:
            by_document.setdefault(problem.document, []).append(problem)
        for key, gateway in binding.gateways.items():
            service_key = self._home, gateway_object_name(*key)
            addresses = deployments.addresses(self._services.get(service_key))
            ready = service_key in self.backends.ready_gateways
            reference = Reference(GROUP, "Gateway", *key)
            reasons = [
                errors.get(service_key[1], ""),
                *(item.reason for item in by_document.get(reference, ()) if item.refused),
            ]
            status = statuses.gateway_status(gateway, addresses, ready, now, "; ".join(filter(None, reasons)))
            yield gateway.document, status
            served = any((item["type"], item["status"]) == ("Programmed", "True") for item in status["conditions"])
            for listener_set in gateway.listener_sets:
                set_status = statuses.listener_set_status(gateway, listener_set, served, now)
                yield listener_set.document, set_status
        for route, attachments in binding.routes:
            reference = Reference(GROUP, route.kind, *route.metadata.key)
            yield route, statuses.route_status(route, attachments, by_document.get(reference, ()), now)
        for item, key in binding.ingress.ingresses:
            service = self._services.get((self._home, gateway_object_name(*key)))
            yield item, statuses.ingress_status(deployments.addresses(service))
        for policy in binding.policies:
            reference = Reference(GROUP, BACKEND_POLICY, *policy.document.metadata.key)
            yield policy.document, statuses.policy_status(policy, by_document.get(reference, ()), now)

    async def _remove_unused(self, live_objects: frozenset[str]) -> None:
        """Remove the objects of Gateways that are gone, or now belong to another controller."""
        for service in self._services:
            key, annotations = service.metadata.key, service.metadata.annotations
            if key[0] == self._home and GATEWAY_ANNOTATION in annotations and key[1] not in live_objects:
                log.info("removing a gateway: %s", annotations[GATEWAY_ANNOTATION])
                for path in deployments.object_paths(*key):
                    await self._api.delete(path)
            elif deployments.ALIAS in annotations and annotations[deployments.ALIAS] not in live_objects:
                await self._api.delete(f"/api/v1/namespaces/{key[0]}/services/{key[1]}")

    async def _apply_alias(self, gateway: AttachedGateway) -> None:
        """Apply the Service in a Gateway's own namespace, unless an unrelated Service has that name."""
        alias = deployments.compose_alias(gateway, self._home)
        metadata = alias["metadata"]
        present = self._services.get((metadata["namespace"], metadata["name"]))
        wanted, found = metadata["annotations"], present.metadata.annotations if present is not None else {}
        if present is not None and (
            found.get(deployments.ALIAS) != wanted[deployments.ALIAS]
            or found.get(deployments.APPLIED) == wanted[deployments.APPLIED]
        ):
            return
        try:
            await self._api.apply(f"/api/v1/namespaces/{metadata['namespace']}/services/{metadata['name']}", alias)
        except KubernetesError as error:
            if not 400 <= error.status < 500:
                raise
            log.warning("cannot apply the alias of a gateway: name=%s/%s error=%s", *gateway.key, error)

    async def _deploy(self, name: str, gateway: AttachedGateway, decision: ExposureDecision | None) -> str:
        """Apply the objects of a gateway; returns the reason if they cannot be applied."""
        owners = owned_by(self._accounts.get((self._home, deployments.ACCOUNT)))
        if not owners:
            return f"the service account {self._home}/{deployments.ACCOUNT} is missing: apply lictor's manifests again"
        documents = deployments.compose_objects(
            gateway, self._injection, self._home, owners, decision or ExposureDecision(), self._pods
        )
        present = self._services.get((self._home, name))
        digest = documents[-1]["metadata"]["annotations"][deployments.APPLIED]
        if present is not None and present.metadata.annotations.get(deployments.APPLIED) == digest:
            return ""
        service, paths = documents[-1], list(deployments.object_paths(self._home, name))
        try:
            if present is None:  # Cleanup finds a Gateway by its Service, so create that first.
                annotations = {
                    key: value
                    for key, value in service["metadata"]["annotations"].items()
                    if key not in (deployments.APPLIED, deployments.REPLICAS)
                }
                await self._api.apply(
                    paths[-1], {**service, "metadata": {**service["metadata"], "annotations": annotations}}
                )
            for path, document in zip(paths, documents, strict=True):
                await self._api.apply(path, document)
                if document["kind"] == "Deployment":
                    await self._scale(path, present)
        except KubernetesError as error:
            if not 400 <= error.status < 500:
                raise
            return str(error)  # E.g. an invalid label: it must not block other gateways.
        log.info("applied a gateway: %s/%s", *gateway.key)
        return ""

    async def _scale(self, deployment: str, service: Service | None) -> None:
        """Give a Deployment the configured number of Pods, unless an operator or an autoscaler has chosen another."""
        configured = service.metadata.annotations.get(deployments.REPLICAS, "1") if service is not None else "1"
        if configured != str(self._pods.replicas):
            scale = await self._api.get(f"{deployment}/scale")
            if str(scale["spec"].get("replicas", 0)) == configured:
                await self._api.merge(f"{deployment}/scale", {"spec": {"replicas": self._pods.replicas}})

    async def _update_status(self, resource: Resource, status: dict[str, Any]) -> str:
        """Update a document's status if it has changed; returns the reason of a failure that is worth a retry."""
        if all(
            resource.status.get(key) == value or not (value or resource.status.get(key))
            for key, value in status.items()
        ):
            return ""
        namespace, name = resource.metadata.key
        collection = f"namespaces/{namespace}/{plural(resource.kind)}" if namespace else plural(resource.kind)
        # Fail on a version conflict: the changed document will be processed again.
        body = {"metadata": {"resourceVersion": resource.metadata.resource_version}, "status": status}
        path = f"/apis/{resource.api_version}/{collection}/{name}/status"
        try:
            await self._api.merge(path, body)
        except KubernetesError as error:
            if error.status == 429 or not 400 <= error.status < 500:
                return f"cannot update {path}: {error}"
            if error.status not in (404, 409):
                log.warning("cannot update a document: path=%s error=%s", path, error)
        return ""


def _may_have_other_certificates(before: Secret | None, after: Secret | None) -> bool:
    return any(item is not None and (item.data or item.metadata.name.endswith("-cacert")) for item in (before, after))


def _has_other_authorities(before: ConfigMap | None, after: ConfigMap | None) -> bool:
    return (before and before.data.certificates) != (after and after.data.certificates)
