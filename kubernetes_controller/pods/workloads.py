"""The Pods of the mesh as policies see them: their labels, accounts, services and ports."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import cached_property
from typing import NamedTuple

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Pod, Service
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.annotations import PREFIX, Defaults, parse_annotations
from kubernetes_controller.pods.identities import Grant, OwnerLookup
from mesh.documents.names import ACCOUNT_PATTERN, Callers


class PodTemplates:
    """One Pod for each set of Pods that no policy can tell apart."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        """`on_change` is called when the first Pod of a set appears, or its last one terminates."""
        self._on_change = on_change
        self._pods: dict[object, dict[Key, Pod]] = {}

    def __iter__(self) -> Iterator[Pod]:
        return (next(iter(pods.values())) for pods in self._pods.values())

    def update(self, before: Pod | None, after: Pod | None) -> None:
        """Update the sets after a Pod changed."""
        old, new = _template_key(before), _template_key(after)
        if after is not None and new is not None:
            if new not in self._pods:
                self._on_change()
            self._pods.setdefault(new, {})[after.metadata.key] = after
        if before is not None and old != new and old in self._pods:
            self._pods[old].pop(before.metadata.key, None)
            if not self._pods[old]:
                del self._pods[old]
                self._on_change()


def _template_key(pod: Pod | None) -> object:
    if pod is None or not standalone.is_in_mesh(pod):
        return None
    return (
        pod.metadata.namespace,
        pod.spec.service_account_name,
        frozenset(pod.metadata.labels.items()),
        frozenset(item for item in pod.metadata.annotations.items() if item[0].startswith(PREFIX)),
        tuple(port for container in pod.spec.containers for port in container.ports),
    )


class Workload(NamedTuple):
    """A set of Pods as one of their services; `ports` includes at least those on which they accept calls."""

    service: str
    account: str
    labels: Mapping[str, str]
    ports: frozenset[int]
    is_permitted: bool
    """Whether their account may act as that service."""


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
        grants: Collection[Grant] | None = None,
        owner_of: OwnerLookup = lambda service, namespace: "",
        gateways: Sequence[RunningGateway] = (),
    ) -> None:
        """Without `grants` there is no access control, and every account may act as any service."""
        self._pods = pods
        self._services = {service.metadata.key: service for service in services}
        self._grants = grants
        self._owner_of = owner_of
        self.gateways = gateways

    @cached_property
    def by_namespace(self) -> dict[str, list[Workload]]:
        """The workloads, except those whose service belongs to another namespace."""
        selectors = standalone.Selectors()
        for service in self._services.values():
            selectors.update(None, service)
        result: dict[str, list[Workload]] = {}
        for pod in self._pods:
            result.setdefault(pod.metadata.namespace, []).extend(self._describe(pod, selectors.selecting(pod)))
        return result

    def _describe(self, pod: Pod, selecting: Iterable[str]) -> Iterator[Workload]:
        settings = parse_annotations(pod, Defaults())
        namespace, account = pod.metadata.namespace, pod.spec.service_account_name
        services = [self._services[namespace, name] for name in selecting]
        if (own := self._services.get((namespace, account))) is not None and not own.spec.selector:
            services.append(own)  # Its endpoints are written by hand.
        names = [item.metadata.name for item in services if settings.kubernetes_service in ("", item.metadata.name)]
        targets = (str(port.target_port or port.port) for service in services for port in service.spec.ports)
        ports = {
            settings.port,
            *(settings.ports or map(pod.resolve_port, targets)),
            *settings.additional_services.values(),
        } - {0}
        for name in dict.fromkeys(
            item if item in settings.additional_services else settings.service or item for item in names or [account]
        ):
            if not self._owner_of(name, namespace):
                is_permitted = (
                    self._grants is None or name == account or Grant(namespace, account, name) in self._grants
                )
                yield Workload(name, account, pod.metadata.labels, frozenset(ports), is_permitted)

    @cached_property
    def ports(self) -> dict[str, set[int]]:
        """The ports of the services that have Pods."""
        result: dict[str, set[int]] = {}
        for workloads in self.by_namespace.values():
            for workload in workloads:
                result.setdefault(workload.service, set()).update(workload.ports)
        return result

    @cached_property
    def _identities(self) -> dict[str, set[Key]]:
        """The accounts that may act as each service. A service with none is assumed to have an account of its name."""
        result: dict[str, set[Key]] = {}
        for grant in self._grants or ():
            result.setdefault(grant.service, set()).add((grant.namespace, grant.account))
        for namespace, workloads in self.by_namespace.items():
            for workload in workloads:
                if workload.is_permitted:
                    result.setdefault(workload.service, set()).add((namespace, workload.account))
        known = set(result)
        for (namespace, name), service in self._services.items():
            if service.spec.selector and name not in known and not self._owner_of(name, namespace):
                result.setdefault(name, set()).add((namespace, name))
        return result

    @cached_property
    def _services_by_account(self) -> dict[str, dict[str, list[str]]]:
        """By namespace and name."""
        result: dict[str, dict[str, list[str]]] = {}
        for service, accounts in self._identities.items():
            for namespace, account in accounts:
                result.setdefault(namespace, {}).setdefault(account, []).append(service)
        return result

    def find_callers(self, patterns: Sequence[str]) -> Callers:
        """Return the services of the identities that match any pattern; see `Names.callers`."""
        matching: dict[str, set[Key]] = {}
        for pattern in patterns:
            match = ACCOUNT_PATTERN.fullmatch(pattern)
            for namespace in [match[1]] if match else self._services_by_account:
                for account, services in self._services_by_account.get(namespace, {}).items():
                    for service in services if fnmatchcase(f"/ns/{namespace}/sa/{account}", pattern) else ():
                        matching.setdefault(service, set()).add((namespace, account))
            if match and match[2] != "*" and not self._owner_of(match[2], match[1]):
                matching.setdefault(match[2], set()).add((match[1], match[2]))  # It may run on VMs.
        certain = [
            service for service, accounts in matching.items() if accounts >= self._identities.get(service, set())
        ]
        gateways = [
            gateway.service
            for gateway in self.gateways
            if any(fnmatchcase("/ns/{}/sa/{}".format(*gateway.identity), pattern) for pattern in patterns)
        ]
        return Callers(sorted(certain), sorted({*matching, *gateways}))
