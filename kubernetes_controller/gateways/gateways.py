"""Runs Gateways, and writes the statuses of Gateways and their routes.

`ConfigEntrySync` translates all documents together. It first passes those of the Gateway API to `bind`, so that the
translation sees only what is in force, and then passes back the problems that it found.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.informer import Informer, Objects
from kubernetes_controller.client.objects import Resource, Service, ServiceAccount, timestamp
from kubernetes_controller.client.reconciler import ReconcileError, Singleton
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.gateways import deployments, statuses, translation
from kubernetes_controller.gateways.attachment import (
    GATEWAY,
    LISTENER_SET,
    AttachedGateway,
    ParentAttachment,
    attach,
    parse_gateway,
)
from kubernetes_controller.gateways.certificates import CertificateChecks
from kubernetes_controller.gateways.exposure import ExposureDecision, decide_exposure
from kubernetes_controller.gateways.istio import IstioGateway, is_istio_gateway, parse_istio_gateway, running_key
from kubernetes_controller.gateways.objects import (
    BACKEND_POLICY,
    CONTROLLER,
    GROUP,
    ROUTES,
    BackendPolicySpec,
    ConfigMap,
    GatewayClassSpec,
    Key,
    ListenerSetSpec,
    Secret,
    gateway_object_name,
    plural,
)
from kubernetes_controller.gateways.policies import AttachedPolicy, attach_policies, gateways_by_backend
from kubernetes_controller.gateways.references import ReferenceGrants
from kubernetes_controller.ownership import owned_by
from kubernetes_controller.pods.workloads import RunningGateway
from kubernetes_controller.services.backends import GATEWAY_ANNOTATION, Backends, Ports, gateway_service_name
from mesh.documents.document import Problem, Reference
from mesh.documents.istio.services import GROUP as ISTIO_GROUP
from mesh.documents.names import (
    GATEWAY_CLASS_LABEL,
    GATEWAY_LABEL,
    INGRESS_LABELS,
    INGRESS_NAMESPACES,
    ISTIO_ROOT,
    Place,
)

log = logging.getLogger("lictor.kubernetes")
T = TypeVar("T")
_ISTIO_GATEWAY = ISTIO_GROUP, GATEWAY


class GatewayBinding(NamedTuple):
    """Our documents of the Gateway API, and those that are to be translated."""

    classes: tuple[tuple[Resource, GatewayClassSpec], ...]
    gateways: Mapping[Key, AttachedGateway]
    routes: tuple[tuple[Resource, tuple[ParentAttachment, ...]], ...]
    policies: tuple[AttachedPolicy, ...]
    istio: Mapping[Key, IstioGateway]
    documents: tuple[dict[str, Any], ...]
    live_objects: frozenset[str]
    """The objects of all Gateways, including currently invalid ones: these keep running."""
    is_experimental: bool
    exposures: Mapping[Reference, ExposureDecision]
    """For the Gateways that are taken over from Istio."""

    @property
    def running(self) -> list[RunningGateway]:
        """The gateways as Istio's policies see them."""
        ingress = [
            RunningGateway(
                gateway_service_name(*running_key(key)),
                (key[0], ISTIO_ROOT, "istio-ingress"),
                INGRESS_LABELS,
                (ISTIO_ROOT, "istio-ingressgateway-service-account"),
            )
            for key in self.istio
        ]
        return ingress + [
            RunningGateway(
                gateway_service_name(namespace, name),
                (namespace,),
                {
                    (GATEWAY_LABEL, name),
                    ("istio.io/gateway-name", name),
                    (GATEWAY_CLASS_LABEL, gateway.spec.gateway_class_name),
                },
                (namespace, f"{name}-istio"),
            )
            for (namespace, name), gateway in self.gateways.items()
        ]

    @property
    def problems(self) -> list[Problem]:
        """The problems of Istio's Gateways that the translation cannot detect."""
        return [
            Problem(Reference(*_ISTIO_GATEWAY, *key), "", text)
            for key, item in self.istio.items()
            for text in item.problems
        ] + [Problem(reference, "", item.problem) for reference, item in self.exposures.items() if item.problem]


class GatewayBinder:
    """Finds out which documents of gateways are in force."""

    def __init__(
        self,
        services: Objects[Service],
        labels_of: Callable[[str], Mapping[str, str]],
        certificates: CertificateChecks,
        inherited_classes: Callable[[], Sequence[str]],
        home: str,
    ) -> None:
        """`labels_of` returns a namespace's labels, and `inherited_classes` the classes that need no GatewayClass."""
        self._home = home
        self._services = services
        self._labels_of = labels_of
        self._certificates = certificates
        self._inherited_classes = inherited_classes

    def bind(self, resources: Sequence[Resource], is_experimental: bool = False) -> GatewayBinding:
        """Attach routes to Gateways. Invalid documents are left out, and so are those of other controllers.

        It verifies certificates, which takes a while: call it in a thread. `is_experimental` is the channel of the
        installed definitions.
        """
        check_certificate, check_authority = (
            self._certificates.certificate_problem,
            self._certificates.authority_problem,
        )
        by_kind: dict[str, list[Resource]] = {}
        for resource in resources:
            if resource.api_version.startswith(f"{GROUP}/"):
                by_kind.setdefault(resource.kind, []).append(resource)
        classes = {
            resource.metadata.name: (resource, spec)
            for resource in by_kind.get("GatewayClass", ())
            for spec in _parse_or_skip(resource, lambda resource: msgspec.convert(resource.spec, GatewayClassSpec))
            if spec.controller_name == CONTROLLER
        }
        grants = ReferenceGrants(by_kind.get("ReferenceGrant", ()))
        class_names = (*classes, *self._inherited_classes())
        own_gateways = [
            resource for resource in by_kind.get("Gateway", ()) if resource.spec.get("gatewayClassName") in class_names
        ]
        listener_sets: dict[Key, list[tuple[Resource, ListenerSetSpec]]] = {}
        for resource in by_kind.get(LISTENER_SET, ()):
            for spec in _parse_or_skip(resource, lambda resource: msgspec.convert(resource.spec, ListenerSetSpec)):
                parent = spec.parent_ref
                if (parent.group, parent.kind) == (GROUP, GATEWAY):
                    key = parent.namespace or resource.metadata.namespace, parent.name
                    listener_sets.setdefault(key, []).append((resource, spec))

        def parse(resource: Resource) -> AttachedGateway:
            sets = listener_sets.get(resource.metadata.key, ())
            return parse_gateway(resource, grants, check_certificate, sets, self._labels_of, check_authority)

        gateways = {
            resource.metadata.key: gateway for resource in own_gateways for gateway in _parse_or_skip(resource, parse)
        }
        routes = [
            (resource, attachments)
            for kind in ROUTES
            for resource in by_kind.get(kind, ())
            for attachments in _parse_or_skip(
                resource, lambda resource: tuple(attach(resource, gateways, self._labels_of, self._is_service))
            )
        ]
        specs = (
            (resource, spec)
            for resource in by_kind.get(BACKEND_POLICY, ())
            for spec in _parse_or_skip(resource, lambda resource: msgspec.convert(resource.spec, BackendPolicySpec))
        )
        policies = tuple(attach_policies(specs, gateways_by_backend(routes), self._services.get, check_authority))
        of_istio = {
            resource.metadata.key: parsed
            for resource in filter(is_istio_gateway, resources)
            for parsed in _parse_or_skip(resource, lambda resource: parse_istio_gateway(resource, check_certificate))
            if parsed is not None
        }
        taken_over = {Reference(*_ISTIO_GATEWAY, *key): item.gateway for key, item in of_istio.items()} | {
            Reference(GROUP, GATEWAY, *key): gateway
            for key, gateway in gateways.items()
            if gateway.spec.gateway_class_name not in classes
        }
        binding = GatewayBinding(
            tuple(classes.values()),
            gateways,
            # Routes that have lost all their parents must no longer report being accepted by one.
            tuple(
                (resource, attachments)
                for resource, attachments in routes
                if attachments or statuses.has_own_parent(resource)
            ),
            policies,
            of_istio,
            tuple(msgspec.to_builtins(resource) for resource in by_kind.get("ReferenceGrant", ())),
            frozenset(
                gateway_object_name(*key)
                for key in (*(resource.metadata.key for resource in own_gateways), *map(running_key, of_istio))
            ),
            is_experimental,
            dict(self._decide_exposures(taken_over)),
        )
        return binding._replace(documents=(*binding.documents, *self._list_documents(binding)))

    def _decide_exposures(
        self, gateways: Mapping[Reference, AttachedGateway]
    ) -> Iterator[tuple[Reference, ExposureDecision]]:
        by_namespace: dict[str, list[Service]] = {}
        for service in self._services if gateways else ():
            by_namespace.setdefault(service.metadata.namespace, []).append(service)
        for reference, gateway in gateways.items():
            namespaces = sorted({*INGRESS_NAMESPACES, reference.namespace})
            services = [service for name in namespaces for service in by_namespace.get(name, ())]
            present = self._services.get((self._home, gateway_object_name(*gateway.key)))
            yield reference, decide_exposure(gateway, services, present)

    def _is_service(self, key: Key) -> bool:
        return self._services.get(key) is not None

    def _list_documents(self, binding: GatewayBinding) -> Iterator[dict[str, Any]]:
        """Yield the effective Gateways, routes and policies, with the certificates that these need."""
        secrets = {key: source for item in binding.istio.values() for key, source in item.certificates.items()}
        authorities = set[Key]()
        for gateway in binding.gateways.values():
            yield translation.gateway_document(gateway)
            yield from translation.certificate_grants(gateway)
            own = [gateway.client_certificate] if gateway.client_certificate is not None else []
            secrets |= {key: key for key in (*own, *(key for item in gateway.listeners for key in item.certificates))}
            authorities.update(key for item in gateway.listeners for key in item.authorities)
        for policy in (item for item in binding.policies if item.gateways):
            yield translation.policy_document(policy)
            authorities.update(policy.authorities)
        yield from (self._certificates.secret_document(key, source) for key, source in secrets.items())
        yield from map(self._certificates.config_map_document, sorted(authorities))
        for resource, attachments in binding.routes:
            if any(attachment.listeners for attachment in attachments):
                yield translation.route_document(resource, attachments)


class GatewaySync:
    """Runs the Gateways of a cluster."""

    def __init__(self, context: ControllerContext, backends: Backends, job: Singleton) -> None:
        """`job` translates the documents, and is triggered by all else that Gateways depend on."""
        self._api = context.api
        self._injection = context.settings.injection
        self._services = context.informers.services
        self._accounts = context.informers.accounts
        self._home = context.home
        self.backends = backends
        # Only TLS Secrets are read, and only if Gateways are enabled.
        secrets = Informer(context.api, "/api/v1/secrets", Secret, fieldSelector="type=kubernetes.io/tls")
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
        job.trigger_on(secrets)
        job.trigger_on(config_maps, when=_has_other_authorities)
        job.trigger_on(self._services)
        job.trigger_on(self._accounts, when=self._is_own_account)
        job.trigger_on(backends.readiness_changed)

    def _is_own_account(self, before: ServiceAccount | None, after: ServiceAccount | None) -> bool:
        return after is not None and after.metadata.key == (self._home, deployments.ACCOUNT)

    async def apply(self, binding: GatewayBinding, problems: Sequence[Problem]) -> None:
        """Deploy Gateways and update all statuses. Raises KubernetesError, ReconcileError."""
        accepted = {gateway_object_name(*key): item for key, item in binding.gateways.items() if item.accepted.holds}
        errors = {
            name: await self._deploy(name, gateway, binding.exposures.get(Reference(GROUP, GATEWAY, *gateway.key)))
            for name, gateway in accepted.items()
        }
        refused = {
            (item.document.namespace, item.document.name)
            for item in problems
            if item.refused and item.document[:2] == _ISTIO_GATEWAY
        }
        for key, item in binding.istio.items():
            name, decision = gateway_object_name(*item.gateway.key), binding.exposures[Reference(*_ISTIO_GATEWAY, *key)]
            if key not in refused and (error := await self._deploy(name, item.gateway, decision)):
                log.warning("cannot run a Gateway of Istio: name=%s/%s error=%s", *key, error)
        for gateway in (gateway for name, gateway in accepted.items() if not errors[name]):
            await self._apply_alias(gateway)
        await self._remove_unused(binding.live_objects)
        failures = [await self._update_status(*item) for item in self._compose_statuses(binding, problems, errors)]
        if failure := next(filter(None, failures), ""):
            raise ReconcileError(failure)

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

        for policy in binding.policies:
            reference = Reference(GROUP, BACKEND_POLICY, *policy.document.metadata.key)
            yield policy.document, statuses.policy_status(policy, by_document.get(reference, ()), now)

    async def _remove_unused(self, live_objects: frozenset[str]) -> None:
        """Remove the objects of Gateways that are gone, or now belong to another controller."""
        for service in self._services:
            key, annotations = service.metadata.key, service.metadata.annotations
            if key[0] == self._home and GATEWAY_ANNOTATION in annotations and key[1] not in live_objects:
                log.info("removing a gateway: %s", annotations[GATEWAY_ANNOTATION])
                for path in deployments.object_paths(service):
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
        """Apply the Deployment and the Service of a Gateway; returns the reason if they cannot be applied."""
        owners = owned_by(self._accounts.get((self._home, deployments.ACCOUNT)))
        if not owners:
            return f"the service account {self._home}/{deployments.ACCOUNT} is missing: apply lictor's manifests again"
        documents = deployments.compose_objects(
            gateway, self._injection, self._home, owners, decision or ExposureDecision()
        )
        present = self._services.get((self._home, name))
        digest = documents[-1]["metadata"]["annotations"][deployments.APPLIED]
        if present is not None and present.metadata.annotations.get(deployments.APPLIED) == digest:
            return ""
        deployment, service = documents
        service_path = f"/api/v1/namespaces/{self._home}/services/{name}"
        try:
            if present is None:  # Cleanup finds a Gateway by its Service, so create that first.
                annotations = {
                    key: value
                    for key, value in service["metadata"]["annotations"].items()
                    if key != deployments.APPLIED
                }
                await self._api.apply(
                    service_path, {**service, "metadata": {**service["metadata"], "annotations": annotations}}
                )
            await self._api.apply(f"/apis/apps/v1/namespaces/{self._home}/deployments/{name}", deployment)
            await self._api.apply(service_path, service)
        except KubernetesError as error:
            if not 400 <= error.status < 500:
                raise
            return str(error)  # E.g. an invalid label: it must not block other gateways.
        log.info("applied a gateway: %s/%s", *gateway.key)
        return ""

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


def _has_other_authorities(before: ConfigMap | None, after: ConfigMap | None) -> bool:
    return (before and before.data.certificates) != (after and after.data.certificates)


def _parse_or_skip(resource: Resource, parse: Callable[[Resource], T]) -> Iterator[T]:
    """Parse a document; yield nothing for an invalid one, so that it does not affect the others."""
    try:
        yield parse(resource)
    except (msgspec.ValidationError, LookupError, TypeError) as error:
        log.warning("cannot read a document: kind=%s name=%s/%s error=%s", resource.kind, *resource.metadata.key, error)


class Destinations:
    """Resolves the destinations of routes for one translation, and records their ports."""

    def __init__(self, services: Objects[Service], backends: Backends, istio_gateways: Iterable[Key] = ()) -> None:
        self._services = services
        self._backends = backends
        self._istio_gateways = frozenset(istio_gateways)
        self._ports: dict[Key, set[str]] = {}

    def istio_gateway(self, key: Key) -> str:
        """Return the service of an Istio Gateway; "" if it is not run."""
        return gateway_service_name(*running_key(key)) if key in self._istio_gateways else ""

    def resolve(self, namespace: str, name: str, port: int | None, transport: str = "TCP") -> Place:
        """Resolve a port of a Service for gateways. Raises Unresolved."""
        resolved = self._backends.resolve(self._services.get((namespace, name)), port, transport)
        if resolved.outside:
            self._ports.setdefault((namespace, name), set()).add(resolved.service.rpartition(".")[2])
        return resolved

    @property
    def ports(self) -> Ports:
        """The ports that routes lead to, of Services that are not in the mesh."""
        return {key: frozenset(ports) for key, ports in self._ports.items()}


def config_entry_name(kind: str, namespace: str, name: str) -> str:
    """Return the name of the entry that a document of the Gateway API becomes."""
    if kind == "Gateway":
        return gateway_service_name(namespace, name)
    # These produce the same kind of entry as an HTTPRoute or a TCPRoute, which may have the same name.
    return f"{namespace}.{name}{_KIND_SUFFIXES.get(kind, '')}"


_KIND_SUFFIXES = {"GRPCRoute": "_grpc", "TLSRoute": "_tls", "UDPRoute": "_udp", "VirtualService": "_istio"}
