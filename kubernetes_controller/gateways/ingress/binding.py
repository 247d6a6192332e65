"""Finds the gateways and the documents that serve a cluster's Ingresses."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.exposure import Exposure, decide_exposure, prefer_record
from kubernetes_controller.gateways.ingress.documents import compose_gateway, compose_routes
from kubernetes_controller.gateways.ingress.hosts import IngressHosts
from kubernetes_controller.gateways.ingress.objects import GROUP, INGRESS, group_by_class
from kubernetes_controller.gateways.ingress.tolerance import TOLERATED, find_tolerated
from kubernetes_controller.gateways.objects import GROUP as GATEWAY_API
from kubernetes_controller.gateways.objects import Key, gateway_object_name
from kubernetes_controller.gateways.references import ProblemOf
from kubernetes_controller.gateways.shared_gateways import SharedGateway, listening_gateway
from kubernetes_controller.gateways.workloads import IstioWorkloads
from kubernetes_controller.pods.workloads import RunningGateway
from kubernetes_controller.services.backends import gateway_service_name
from mesh.documents.document import Problem, Reference
from mesh.documents.istio.topology import PROXY_CONFIG
from mesh.documents.names import GATEWAY_LABEL, ISTIO_ROOT


class IngressBinding(NamedTuple):
    """The gateways of IngressClasses, and what they serve."""

    gateways: list[SharedGateway]
    ingresses: list[tuple[Resource, Key]]
    """Each with its gateway."""
    documents: list[dict[str, Any]]
    secrets: set[Key]
    origins: dict[Reference, list[Reference]]
    """The Ingresses behind each of the `documents`."""
    problems: list[Problem]

    def attribute(self, problems: Iterable[Problem]) -> Iterator[Problem]:
        """Yield problems with those of the generated documents as their Ingresses'."""
        for problem in problems:
            if problem.document not in self.origins:
                yield problem
            for ingress in self.origins.get(problem.document, ()):
                yield problem._replace(document=ingress, field=f"its {problem.document.kind}")


def bind_ingresses(
    resources: Sequence[Resource],
    services: Objects[Service],
    home: str,
    certificate_problem: ProblemOf,
    inherited: Collection[str],
) -> IngressBinding:
    """Translate the Ingresses among `resources`, which are given oldest first; see `group_by_class`."""
    result = IngressBinding([], [], [], set(), {}, [])
    for ingress_class, is_istios, ingresses in group_by_class(resources, inherited):
        annotations = ingress_class.metadata.annotations
        key = ISTIO_ROOT if is_istios else home, f"ingress.{ingress_class.metadata.name}"
        present = services.get((home, gateway_object_name(*key)))
        if not ingresses and present is None:  # Once it has an address, it keeps that without Ingresses.
            continue
        members = [Reference(GROUP, INGRESS, *item.metadata.key) for item in ingresses]
        copied, running = (
            Exposure(),
            [RunningGateway(gateway_service_name(*key), key[:1], {(GATEWAY_LABEL, key[1])}, key)],
        )
        if is_istios:  # Istio serves them at its usual ingress gateway.
            workload = IstioWorkloads(services, home).find({"istio": "ingressgateway"}, ISTIO_ROOT)
            copied, running = prefer_record(workload.exposure, present), workload.describe(key)
        ports = [dict(copied.targets).get(port, port) for port in (80, 443)]
        gateway = listening_gateway(key, annotations, ports)
        decision = decide_exposure(gateway, copied, present, has_selector=is_istios)
        tolerated = find_tolerated(ingresses, present)
        decision = decision._replace(records={TOLERATED: " ".join(sorted(tolerated))})
        result.gateways.append(SharedGateway(gateway, decision, members, running))
        result.ingresses.extend((item, key) for item in ingresses)
        hosts = IngressHosts(services, certificate_problem, annotations, tolerated, is_istios)
        for item in ingresses:
            if decision.problem:
                hosts.note(item.metadata.key, "its IngressClass", decision.problem)
            if ingress_class.spec.get("parameters"):
                hosts.note(item.metadata.key, "its IngressClass", "has parameters, which have no effect")
            hosts.add(item)
        settings = {name: annotations[name] for name in annotations.keys() & {PROXY_CONFIG}}
        result.documents.extend(compose_gateway(key, ports, hosts.certificates, settings))
        result.origins[Reference(GATEWAY_API, "Gateway", *key)] = members
        for ingress, route in compose_routes(key, hosts.finish(), hosts.certificates):
            result.documents.append(route)
            reference = Reference(GATEWAY_API, "HTTPRoute", ingress[0], route["metadata"]["name"])
            result.origins[reference] = [Reference(GROUP, INGRESS, *ingress)]
        result.secrets.update(hosts.certificates.values())
        result.problems.extend(hosts.problems)
    return result
