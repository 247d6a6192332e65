"""Finds the BackendTLSPolicy that applies to each Service behind a Gateway, and the problems of policies. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.attachment import ParentAttachment
from kubernetes_controller.gateways.objects import BackendPolicySpec, Key, PolicyTarget, list_objects
from kubernetes_controller.gateways.references import (
    NO_AUTHORITY,
    ProblemOf,
    ReferenceGrants,
    StatusCondition,
    resolve_authorities,
)


class AttachedPolicy(NamedTuple):
    """A policy with the `targets` that no older policy covers, and its valid `authorities`.

    `gateways` are those that have a route to one of its Services.
    """

    document: Resource
    targets: tuple[PolicyTarget, ...]
    authorities: tuple[Key, ...]
    accepted: StatusCondition
    resolved: StatusCondition
    gateways: tuple[Key, ...]


def backend_references(route: Resource) -> Iterator[tuple[Key, Any]]:
    """Yield the Services that the rules of a route forward or mirror requests to, each with its port."""
    for rule in list_objects(route.spec.get("rules")):
        mirrors = list_objects([item.get("requestMirror") for item in list_objects(rule.get("filters"))])
        mirrored = list_objects([mirror.get("backendRef") for mirror in mirrors])
        for reference in (*list_objects(rule.get("backendRefs")), *mirrored):
            namespace = reference.get("namespace") or route.metadata.namespace
            yield (str(namespace), str(reference.get("name"))), reference.get("port")


def gateways_by_backend(routes: Iterable[tuple[Resource, Iterable[ParentAttachment]]]) -> dict[Key, set[Key]]:
    """Return the Gateways that send requests to each Service."""
    result: dict[Key, set[Key]] = {}
    for route, attachments in routes:
        if route.kind in ("HTTPRoute", "GRPCRoute"):
            gateways = {attachment.gateway for attachment in attachments if attachment.listeners}
            for key, _ in backend_references(route):
                result.setdefault(key, set()).update(gateways)
    return result


def attach_policies(
    policies: Iterable[tuple[Resource, BackendPolicySpec]],
    gateways_of: Mapping[Key, set[Key]],
    service_of: Callable[[Key], Service | None],
    authority_problem: ProblemOf,
) -> Iterator[AttachedPolicy]:
    """Yield the policies, which must be given oldest first, with their conditions."""
    winners: dict[tuple[Key, str], Resource] = {}
    for document, spec in policies:
        namespace, validation = document.metadata.namespace, spec.validation
        references = validation.ca_certificate_refs
        authorities, problem = resolve_authorities(references, document, ReferenceGrants(()), authority_problem)
        accepted = StatusCondition("Accepted", True, "Accepted")
        if references and not authorities:
            accepted = NO_AUTHORITY
        elif not references and validation.well_known != "System":
            accepted = StatusCondition("Accepted", False, "Invalid", "wellKnownCACertificates must be System")
        targets, gateways = [], set[Key]()
        for target in (item for item in spec.target_refs if (item.group, item.kind) == ("", "Service")):
            key = namespace, target.name
            service = service_of(key)
            gateways |= gateways_of.get(key, set())
            if (winner := winners.setdefault((key, target.section_name), document)) is not document:
                text = f"the older BackendTLSPolicy {winner.metadata.name} also applies to {target.name}"
                accepted = StatusCondition("Accepted", False, "Conflicted", text)
                continue
            if service is None or target.section_name not in ("", *(port.name for port in service.spec.ports)):
                accepted = StatusCondition(
                    "Accepted", False, "TargetNotFound", f"{target.name} has no such Service or port"
                )
            targets.append(target)
        if targets and any(item.kind == "ServiceEntry" for item in spec.target_refs):
            accepted = StatusCondition("Accepted", False, "Invalid", "a ServiceEntry needs a policy without Services")
        resolved = problem or StatusCondition("ResolvedRefs", True, "ResolvedRefs")
        yield AttachedPolicy(document, tuple(targets), authorities, accepted, resolved, tuple(sorted(gateways)))
