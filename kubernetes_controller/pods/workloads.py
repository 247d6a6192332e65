"""The Pods of the mesh as policies see them: their labels, accounts and services."""

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from kubernetes_controller.annotation_names import OPEN_PORTS, PREFIX
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Pod, Service
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.annotations import Defaults, parse_annotations
from kubernetes_controller.pods.container_names import uses_node_proxy
from kubernetes_controller.pods.identities import OwnerLookup, ServiceGrant
from mesh.documents.names import ACCOUNT_PATTERN, GATEWAY_PREFIX, INGRESS_NAMESPACES, Callers
from mesh.naming import service_label
from model.wildcards import matches_wildcards


def template_key(pod: Pod) -> Hashable | None:
    """Return a key that is equal for Pods that no document can tell apart; None for a Pod outside the mesh."""
    if not standalone.is_in_mesh(pod):
        return None
    return (
        pod.metadata.namespace,
        pod.spec.service_account_name,
        frozenset(pod.metadata.labels.items()),
        frozenset(item for item in pod.metadata.annotations.items() if item[0].startswith(PREFIX)),
        tuple(port for container in pod.spec.containers for port in container.ports),
        uses_node_proxy(pod),
        OPEN_PORTS in pod.metadata.annotations,
    )


class PodWorkload(NamedTuple):
    """A set of Pods as one of their services."""

    service: str
    pod: Pod

    @property
    def labels(self) -> Mapping[str, str]:
        """The labels of the Pods."""
        return self.pod.metadata.labels


class RunningGateway(NamedTuple):
    """A gateway with the attributes that its Pods would have in Istio; policies in `namespaces` may select it."""

    service: str
    namespaces: Collection[str]
    labels: Collection[tuple[str, str]]
    identity: tuple[str, str]
    """The namespace and name of its account."""


class Workloads:
    """The workloads of a cluster at one moment. They are computed when first needed."""

    def __init__(
        self,
        pods: Sequence[Pod] = (),
        services: Sequence[Service] = (),
        grants: Collection[ServiceGrant] | None = None,
        owner_of: OwnerLookup = lambda service, namespace: "",
        gateways: Sequence[RunningGateway] = (),
        namespaces: NamespaceMap | None = None,
        has_accounts: bool = True,
    ) -> None:
        """No certificate names an account without `has_accounts`, or without `grants`, that is without ACLs."""
        self._has_accounts = has_accounts and grants is not None
        self._pods = pods
        self._services = {service.metadata.key: service for service in services}
        self._grants = grants
        self._owner_of = owner_of
        self._namespaces = namespaces or NamespaceMap()
        self.gateways = gateways

    @cached_property
    def by_namespace(self) -> dict[str, list[PodWorkload]]:
        """The workloads, except those whose service belongs to another namespace."""
        selectors = standalone.Selectors()
        for service in self._services.values():
            selectors.update(None, service)
        result: dict[str, list[PodWorkload]] = {}
        for pod in self._pods:
            result.setdefault(pod.metadata.namespace, []).extend(self._describe(pod, selectors.selecting(pod)))
        return result

    def _describe(self, pod: Pod, selecting: Iterable[str]) -> Iterator[PodWorkload]:
        settings = parse_annotations(pod, Defaults())
        namespace, account = pod.metadata.namespace, pod.spec.service_account_name
        services = [self._services[namespace, name] for name in selecting]
        if (own := self._services.get((namespace, account))) is not None and not own.spec.selector:
            services.append(own)  # Its endpoints are written by hand.
        names = [item.metadata.name for item in services if settings.kubernetes_service in ("", item.metadata.name)]
        for name in dict.fromkeys(
            item if item in settings.additional_services else settings.service or item for item in names or [account]
        ):
            if not self._owner_of(name, namespace):
                yield PodWorkload(name, pod)

    def _may_lack_accounts(self, namespace: str) -> bool:
        """Return whether a namespace's services may have certificates without accounts: from hosts, or older Pods."""
        is_shared = self._namespaces.is_shared(self._namespaces.target(namespace))
        return is_shared or not self._has_accounts or namespace in self._namespaces.steps

    @cached_property
    def _accounts(self) -> dict[str, dict[str, set[str]]]:
        """The accounts of the Pods of services that may lack them in certificates, by namespace and service."""
        result: dict[str, dict[str, set[str]]] = {}
        for namespace, workloads in self.by_namespace.items():
            for service, pod in workloads:
                result.setdefault(namespace, {}).setdefault(service, set()).add(pod.spec.service_account_name)
        granted: dict[Key, set[str]] = {key: set() for key, item in self._services.items() if item.spec.selector}
        for grant in self._grants or ():
            granted.setdefault((grant.namespace, grant.service), set()).add(grant.account)
        for (namespace, name), accounts in granted.items():
            if not self._owner_of(name, namespace):
                result.setdefault(namespace, {}).setdefault(name, accounts or {name})
        return {namespace: services for namespace, services in result.items() if self._may_lack_accounts(namespace)}

    @cached_property
    def _services_by_account(self) -> dict[str, dict[str, set[str]]]:
        """The reverse of `_accounts`, in which each service also has the account of its own name."""
        result: dict[str, dict[str, set[str]]] = {}
        for namespace, services in self._accounts.items():
            for service, accounts in services.items():
                for account in (service, *accounts):
                    result.setdefault(namespace, {}).setdefault(account, set()).add(service)
        return result

    def find_callers(self, patterns: Sequence[str]) -> Callers:
        """Return the gateways and the services without accounts whose identities match any pattern.

        A service also counts as the account of its own name, which a host's service is allowed by.
        """
        matching: dict[Key, set[str]] = {}
        for pattern in patterns:
            match = ACCOUNT_PATTERN.fullmatch(pattern)
            for namespace in [match[1]] if match else self._accounts:
                services = self._services_by_account.get(namespace, {})
                for account in [match[2]] if match and match[2] != "*" else services:
                    for service in services.get(account, ()) if _matches_account(pattern, namespace, account) else ():
                        matching.setdefault((namespace, service), set()).add(account)
            is_named = match and match[2] != "*" and not match[2].startswith(GATEWAY_PREFIX)
            if match and is_named and self._may_lack_accounts(match[1]) and not self._owner_of(match[2], match[1]):
                matching.setdefault((match[1], match[2]), set()).add(match[2])
        certain, possible = set[str](), set[str]()
        for (namespace, service), accounts in matching.items():
            labels = {service_label(service, target) for target in self._namespaces.targets(namespace)}
            possible |= labels
            if service in accounts or accounts >= self._accounts[namespace][service]:
                certain |= labels
        for gateway in self.gateways:
            own = gateway.service.split(".")[1]
            is_istios, is_own = (
                any(_matches_account(pattern, namespace, account) for pattern in patterns)
                for namespace, account in (gateway.identity, (own, gateway.service))
            )
            # Istio's ingress gateway belongs to no application's namespace, and no such namespace may pass for it.
            is_own = is_own and (own == gateway.identity[0] or f"/ns/{own}/sa/{gateway.service}" in patterns)
            possible |= {gateway.service} if is_istios or is_own else set()
            certain |= {gateway.service} if is_own or (is_istios and own in INGRESS_NAMESPACES) else set()
        return Callers(sorted(certain), sorted(possible), self._has_accounts)


def _matches_account(pattern: str, namespace: str, account: str) -> bool:
    return matches_wildcards(pattern.split("*"), f"/ns/{namespace}/sa/{account}")
