"""The documents of the Gateway API as `mesh.documents` translates them: only what is in force. Pure."""

from collections.abc import Iterable, Iterator
from typing import Any

from kubernetes_controller.client.objects import Resource
from kubernetes_controller.gateways.attachment import GATEWAY, LISTENER_SET, AttachedGateway, ParentAttachment
from kubernetes_controller.gateways.objects import GROUP, Key
from kubernetes_controller.gateways.policies import AttachedPolicy
from mesh.documents.istio.topology import PROXY_CONFIG


def _references(keys: Iterable[Key]) -> list[dict[str, str]]:
    return [{"namespace": namespace, "name": name} for namespace, name in keys]


def gateway_document(gateway: AttachedGateway) -> dict[str, Any]:
    """Return the Gateway as `mesh.documents` translates it, with the listeners that accept routes."""
    resource = gateway.document
    listeners = []
    for attached in gateway.listeners:
        if not attached.is_accepted:
            continue
        listener: dict[str, Any] = {
            "name": attached.name,
            "port": attached.spec.port,
            "protocol": attached.spec.protocol,
            "hostname": attached.spec.hostname,
            "allowedRoutes": {"namespaces": {"from": "All"}},  # Already decided here.
        }
        if attached.spec.terminates_tls:
            # A listener whose certificates are missing is closed; no Secret can be named `-`.
            certificates = attached.certificates or ((resource.metadata.namespace, "-"),)
            listener["tls"] = {"certificateRefs": _references(certificates)}
        listeners.append(listener)
    annotations = {**resource.metadata.annotations, **gateway.spec.infrastructure.annotations}
    settings = {"annotations": {PROXY_CONFIG: annotations[PROXY_CONFIG]}} if PROXY_CONFIG in annotations else {}
    return {
        "apiVersion": resource.api_version,
        "kind": resource.kind,
        "metadata": {**_identifying_metadata(resource), **settings},
        "spec": {"listeners": listeners, **({"tls": tls} if (tls := _gateway_tls(gateway)) else {})},
    }


def _gateway_tls(gateway: AttachedGateway) -> dict[str, Any]:
    per_port = {}
    for listener in gateway.listeners:
        validation = gateway.spec.tls.frontend.validation_at(listener.spec.port)
        if validation is not None and listener.authorities:
            valid = {"caCertificateRefs": _references(listener.authorities), "mode": validation.mode}
            per_port[listener.spec.port] = {"port": listener.spec.port, "tls": {"validation": valid}}
    tls: dict[str, Any] = {"frontend": {"perPort": [*per_port.values()]}} if per_port else {}
    if gateway.client_certificate is not None:
        tls["backend"] = {"clientCertificateRef": _references([gateway.client_certificate])[0]}
    return tls


def policy_document(policy: AttachedPolicy) -> dict[str, Any]:
    """Return a BackendTLSPolicy with the targets at which it wins, and with its valid CAs."""
    resource = policy.document
    validation = {**(resource.spec.get("validation") or {}), "caCertificateRefs": _references(policy.authorities)}
    targets = [{"name": target.name, "sectionName": target.section_name} for target in policy.targets]
    return {
        "apiVersion": resource.api_version,
        "kind": resource.kind,
        "metadata": _identifying_metadata(resource),
        "spec": {**resource.spec, "targetRefs": targets, "validation": validation},
    }


def certificate_grants(gateway: AttachedGateway) -> Iterator[dict[str, Any]]:
    """Yield the grants that let a Gateway use the certificates of its ListenerSets, as already decided here."""
    source = {"group": GROUP, "kind": GATEWAY, "namespace": gateway.key[0]}
    foreign = [item for item in gateway.listeners if item.source.kind == LISTENER_SET]
    for namespace, name in dict.fromkeys(key for item in foreign for key in item.certificates):
        yield {
            "apiVersion": gateway.document.api_version,
            "kind": "ReferenceGrant",
            "metadata": {"namespace": namespace, "name": f"{'/'.join(gateway.key)}/{name}"},
            "spec": {"from": [source], "to": [{"group": "", "kind": "Secret", "name": name}]},
        }


def _identifying_metadata(resource: Resource) -> dict[str, str]:
    """Return the metadata that identifies a document and decides which of two is the older one."""
    metadata = resource.metadata
    return {"name": metadata.name, "namespace": metadata.namespace, "creationTimestamp": metadata.creation_timestamp}


def route_document(route: Resource, attachments: Iterable[ParentAttachment]) -> dict[str, Any]:
    """Return the route as `mesh.documents` translates it: attached to the listeners that accept it, and to
    Services.
    """
    targets = dict.fromkeys((*item.gateway, name) for item in attachments for name in item.listeners)
    parents = [{"namespace": namespace, "name": name, "sectionName": section} for namespace, name, section in targets]
    parents += [item for item in route.spec.get("parentRefs") or () if item.get("kind") == "Service"]
    return {
        "apiVersion": route.api_version,
        "kind": route.kind,
        "metadata": _identifying_metadata(route),
        "spec": {**route.spec, "parentRefs": parents},
    }
