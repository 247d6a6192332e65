"""Mesh, ingress and terminating gateways that the manifests install: their registrations and their permissions.

Their Pods are identified by consul-k8s annotations, which are honoured only in our own namespace. Each gateway is in
`default`, and has the policy of its service account, like any Pod, and a role for what it needs beyond that.
"""

import asyncio
import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Endpoint, EndpointSlice, Pod, Service
from kubernetes_controller.client.reconciler import Work
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.pods.access_control import grant_role
from kubernetes_controller.pods.account_policies import AccountPolicies
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.services.registrations import (
    RegistrationProblem,
    Registrations,
    node_registrations,
    origin_metadata,
    pod_address,
)
from mesh.naming import service_label, split_label
from model.kinds import EntryKind, ServiceKind
from model.namespaces import Stored

KIND = f"{PREFIX}gateway-kind"
PORT = f"{PREFIX}mesh-gateway-container-port"
WAN_SOURCE, WAN_STATIC, WAN_PORT = (
    f"{PREFIX}gateway-wan-{name}" for name in ("address-source", "address-static", "port")
)
WAN_SOURCES = ("Service", "NodeIP", "NodeName", "Static")
DEFAULT_PORT = 8443
RESYNC_INTERVAL = "20s"
_ENTRIES = f"/v1/config/{EntryKind.TERMINATING_GATEWAY}"
_MESH_RULES = 'mesh = "write"\npeering = "read"\n'


class _Gateway(NamedTuple):
    kind: str
    name: str


class InstalledGateways:
    """The gateways in our own namespace."""

    def __init__(
        self, context: ControllerContext, identities: ServiceOwners, policies: AccountPolicies, registered: Work
    ) -> None:
        """`registered` waits until all Services have been; until then, no role counts as unused."""
        self._cluster = context.cluster
        self._identities = identities
        self._policies = policies
        self._home = context.home
        self._gateways: dict[Key, _Gateway] = {}
        """The gateways whose roles have been written, by Service."""
        self._lock = asyncio.Lock()
        if identities.method:
            context.watch_query(_ENTRIES, lambda _: self._sync_roles(), RESYNC_INTERVAL, after=[registered])

    async def compose_registrations(
        self, key: Key, service: Service | None, slices: Iterable[EndpointSlice], pod_of: Callable[[Key], Pod | None]
    ) -> tuple[Registrations, list[RegistrationProblem]]:
        """Return the registrations of the gateways behind a Service. Raises ApiError.

        Their roles are written first, since a Pod keeps the login that it makes once it is registered.
        """
        registrations: Registrations = {}
        problems: list[RegistrationProblem] = []
        if service is None:
            self._gateways.pop(key, None)
        elif key[0] == self._home:
            for pod, endpoint in _gateway_pods(key[0], slices, pod_of):
                gateway = _Gateway(pod.metadata.annotations[KIND], pod.spec.service_account_name)
                if reason := self._identities.claim_problem(self._home, gateway.name):
                    problems.append(RegistrationProblem(pod, f"it cannot be the gateway {gateway.name!r}: {reason}"))
                    continue
                self._policies.set_needs(pod, frozenset([("", gateway.name)]))
                await self._identities.write_grants()
                await self._policies.grant(pod)
                if self._gateways.get(key) != gateway:
                    async with self._lock:
                        await self._write_role(gateway)
                        self._gateways[key] = gateway
                try:
                    registrations |= node_registrations(pod, endpoint, compose_instance(service, pod, endpoint))
                except LookupError as error:
                    problems.append(RegistrationProblem(pod, f"other clusters could not reach it: {error}"))
        return registrations, problems

    async def _sync_roles(self) -> None:
        async with self._lock:
            for gateway in list(self._gateways.values()):
                await self._write_role(gateway)
            await self._delete_unused_roles()

    @property
    def _description(self) -> str:
        return f"A gateway of the auth method {self._identities.method}, kept by lictor's controller"

    def _role_name(self, gateway: _Gateway) -> str:
        return f"{self._identities.method}-gateway-{gateway.name}"

    async def _write_role(self, gateway: _Gateway) -> None:
        method = self._identities.method
        if not method or gateway.kind == ServiceKind.INGRESS_GATEWAY:
            return
        rules = _MESH_RULES
        if gateway.kind == ServiceKind.TERMINATING_GATEWAY:
            entry = await self._cluster.get(f"{_ENTRIES}/{gateway.name}") or {}
            rules = terminating_rules(
                service_label(link["Name"], link.get("Namespace", "")) for link in entry.get("Services") or ()
            )
        account = self._home, gateway.name
        await grant_role(self._cluster, method, account, self._role_name(gateway), self._description, rules)

    async def _delete_unused_roles(self) -> None:
        used = {self._role_name(gateway) for gateway in self._gateways.values()}
        for kind, path, name in (
            ("binding-rule", "binding-rules", "BindName"),
            ("role", "roles", "Name"),
            ("policy", "policies", "Name"),
        ):
            for row in await self._cluster.get(f"/v1/acl/{path}") or ():
                if row.get("Description") == self._description and row[name] not in used:
                    await self._cluster.call("DELETE", f"/v1/acl/{kind}/{row['ID']}")


def terminating_rules(services: Iterable[str]) -> str:
    """Return the rules of a terminating gateway, which presents the certificates of the services with these labels."""
    write = {"policy": "write"}
    by_namespace: dict[Stored, list[str]] = {}
    for name, namespace in sorted(set(map(split_label, services))):
        by_namespace.setdefault(namespace, []).append(name)
    rules: dict[str, Any] = {}
    for namespace, names in by_namespace.items():
        block = rules.setdefault("namespace", {}).setdefault(namespace, {}) if namespace else rules
        block |= {"service_prefix": {"": write}} if "*" in names else {"service": dict.fromkeys(names, write)}
    return json.dumps(rules) if rules else ""


def _gateway_pods(
    namespace: str, slices: Iterable[EndpointSlice], pod_of: Callable[[Key], Pod | None]
) -> Iterator[tuple[Pod, Endpoint]]:
    for endpoint in (item for endpoint_slice in slices for item in endpoint_slice.endpoints or ()):
        target = endpoint.target_ref
        pod = pod_of((namespace, target.name)) if target is not None and target.kind == "Pod" else None
        if pod is None or pod.metadata.annotations.get(KIND) not in (
            ServiceKind.MESH_GATEWAY,
            ServiceKind.INGRESS_GATEWAY,
            ServiceKind.TERMINATING_GATEWAY,
        ):
            continue
        if pod.spec.node_name and pod.status.host_ip and endpoint.addresses:
            yield pod, endpoint


def compose_instance(service: Service, pod: Pod, endpoint: Endpoint) -> dict[str, Any]:
    """Return a gateway's Pod as an instance. Raises LookupError while a mesh gateway has no WAN address."""
    annotations, address = pod.metadata.annotations, pod_address(pod, endpoint)
    port = pod.resolve_port(annotations.get(PORT, "")) or DEFAULT_PORT
    instance = {
        "Kind": annotations[KIND],
        "ID": pod.metadata.name,
        "Service": pod.spec.service_account_name,
        "Address": address,
        "Port": port,
        "Meta": origin_metadata(service.metadata.name, pod),
    }
    if annotations[KIND] == ServiceKind.MESH_GATEWAY:
        wan_address, wan_port = _wan_address(service, pod)
        tagged = {"lan": {"Address": address, "Port": port}, "wan": {"Address": wan_address, "Port": wan_port}}
        instance["TaggedAddresses"] = tagged
    return instance


def _wan_address(service: Service, pod: Pod) -> tuple[str, int]:
    """Return where other clusters reach a mesh gateway. Raises LookupError."""
    annotations, spec = pod.metadata.annotations, service.spec
    source, port = annotations.get(WAN_SOURCE, "Service"), pod.resolve_port(annotations.get(WAN_PORT, ""))
    hosts = {"NodeIP": pod.status.host_ip, "NodeName": pod.spec.node_name, "Static": annotations.get(WAN_STATIC, "")}
    if source != "Service":
        if not (hosts.get(source) and port):
            raise LookupError(f"its annotations {PREFIX}gateway-wan-… do not specify an address and a port")
        return hosts[source], port
    if not spec.ports:
        raise LookupError(f"the Service {service.metadata.name} has no port")
    if spec.type == "NodePort":
        return pod.status.host_ip, spec.ports[0].node_port
    if spec.type != "LoadBalancer":
        return spec.cluster_ip, spec.ports[0].port
    for ingress in service.status.load_balancer.ingress:
        if ingress.ip or ingress.hostname:
            return ingress.ip or ingress.hostname, spec.ports[0].port
    raise LookupError(f"the load balancer of the Service {service.metadata.name} has no address yet")
