"""Resolves references of documents to services of the catalog."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mesh.entries.virtual_services import consumer_name
from mesh.naming import service_label, split_label
from mesh.services.labels import APP_LABELS, metadata_key
from model.namespaces import spelled
from model.structs.workload_policy import LabelRequirement

INVALID_KIND, NOT_PERMITTED, NOT_FOUND = "InvalidKind", "RefNotPermitted", "BackendNotFound"
WRONG_PROTOCOL, INVALID_TLS = "UnsupportedProtocol", "InvalidBackendTLS"
"""The Gateway API's reason codes for invalid references."""


class Place(NamedTuple):
    """The service of a reference, and its named `port` if that is not the default one.

    A service `outside` the mesh is called directly; `protocol` is the service's, if known. `section` is the name of
    the Kubernetes Service's port.
    """

    service: str
    outside: bool = False
    protocol: str = ""
    port: str = ""
    section: str = ""


class Port(NamedTuple):
    """The mesh port for a port of a Kubernetes Service: the port called `name`, or else the default port.

    Several Service ports may map to the default port. The first then lists the others' numbers as `aliases`, and each
    of those has its own number as `dialed`. `is_sole`: the Service has no other port. On the default port, `named`
    lists the named ports.
    """

    name: str = ""
    dialed: int = 0
    aliases: tuple[int, ...] = ()
    is_sole: bool = False
    named: tuple[str, ...] = ()


class Subset(NamedTuple):
    """A subset of a service's instances: those with these labels, or all if there are no labels."""

    service: str
    labels: Mapping[str, str]


class SelectedWorkloads(NamedTuple):
    """The services and gateways of which something selects at least some Pods."""

    services: Sequence[str]
    gateways: Sequence[str] = ()


class GatewayPlacement(NamedTuple):
    """What the cluster knows of an Istio Gateway: first the namespace and labels of the workload that it selects."""

    namespace: str = ""
    labels: Mapping[str, str] = {}
    ports: Sequence[tuple[int, int]] = ()
    """The ports that servers may name, each with the one on which the gateway then listens."""
    credentials: Mapping[str, tuple[str, str]] = {}
    """By `credentialName`, the namespace of its valid Secret, and the CA certificates for clients, if any."""
    closed: Sequence[tuple[int, str, str]] = ()
    """The ports of the gateway and the hosts that it must not serve there, each with the reason."""


def own_gateway_key(key: tuple[str, str]) -> tuple[str, str]:
    """Return the key under which an Istio Gateway runs alone, distinct from that of a Gateway API successor."""
    return key[0], f"istio.{key[1]}"


class Callers(NamedTuple):
    """The services of some identities: `certain` ones have no other identity; `possible` includes those that do."""

    certain: Sequence[str]
    possible: Sequence[str]
    has_accounts: bool = True
    """Whether the certificates of Pods name their accounts, so that only hosts and older Pods depend on this."""


class Unresolved(Exception):
    """An invalid reference; `code` is one of the codes above."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code = code


ISTIO_ROOT = "istio-system"
"""The namespace whose Istio documents apply to all others."""
INGRESS_LABELS = frozenset(
    {("istio", "ingressgateway"), ("istio", "ingress"), ("app", "istio-ingressgateway"), ("app", "istio-ingress")}
)
"""The labels of Istio's usual ingress gateway."""
INGRESS_NAMESPACES = (ISTIO_ROOT, "istio-ingress")
"""The namespaces in which it is usually installed."""
INGRESS_GATEWAY, INGRESS_ACCOUNT = "istio-ingressgateway", "istio-ingressgateway-service-account"
GATEWAY_PREFIX = "gateway."
"""The start of the names of the gateways that Kubernetes' controller runs; their namespace follows."""
GATEWAY_LABEL = "gateway.networking.k8s.io/gateway-name"
GATEWAY_CLASS_LABEL = "gateway.networking.k8s.io/gateway-class-name"
OUTSIDE_PORT = re.compile(r"([^./]+)\.([^.]+)\.[0-9]+(?:-udp)?")
"""The service for a port of a Kubernetes Service that gateways call outside the mesh; with its name and namespace."""
ACCOUNT_PATTERN = re.compile(r"/ns/([^/*]+)/sa/([^/*]+|\*)")
"""A pattern of `Names.callers` for one service account, or for all of one namespace."""


class Names:
    """Resolves names without knowledge of the cluster.

    A service is assumed to have the same name as its Kubernetes Service, its account and its `app` label. Subclasses
    with access to the cluster return better results.
    """

    in_kubernetes = False
    """Whether the documents are those of a Kubernetes cluster, whose controller runs gateways."""

    def namespace(self, namespace: str) -> str:
        """Return lictor's namespace for a Kubernetes namespace, in stored form."""
        return ""

    def is_mirrored(self, namespace: str) -> bool:
        """Return whether a Kubernetes namespace has a namespace to itself."""
        return False

    def locate(self, namespace: str, name: str) -> str:
        """Return the namespace of the service that a Kubernetes namespace's documents mean by a name."""
        return self.namespace(namespace)

    def caller_namespaces(self, namespace: str, name: str) -> Sequence[str] | None:
        """Return the namespaces of an intention's source, if moves make them differ from the intention's own."""
        return None

    def owns(self, namespace: str, service: str) -> bool:
        """Return whether the documents of a Kubernetes namespace may write the entries of a service."""
        return not split_label(service)[1]

    def is_root(self, namespace: str) -> bool:
        """Return whether the documents of a Kubernetes namespace may decide for all others."""
        return namespace == ISTIO_ROOT

    def service(self, namespace: str, name: str) -> str:
        """Return the service of a Kubernetes Service."""
        return name

    def part(self, namespace: str, name: str) -> Subset | None:
        """Return the service and labels that a Kubernetes Service stands for; only releases before 0.7 have any."""
        return None

    def backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Return the target for a port of a Kubernetes Service at a gateway. Raises Unresolved."""
        return Place(self.service(namespace, name))

    def udp_backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Like `backend`, for a UDP port, which gateways call outside the mesh. Raises Unresolved."""
        return Place(self.service(namespace, name), outside=True)

    def port(self, namespace: str, name: str, port: int | str) -> Port | None:
        """Return a port of a Kubernetes Service, by its number or name; None when that is unknown.

        Raises Unresolved if the Service has no such port.
        """
        return None

    def port_numbers(self, namespace: str, name: str) -> Sequence[int]:
        """Return the TCP ports of a Kubernetes Service; none when they are unknown."""
        return ()

    def default_port_aliases(self, namespace: str, name: str) -> Sequence[str]:
        """Return the named ports of a Kubernetes Service with the target and the protocol of its default one."""
        return ()

    def services(self, namespace: str) -> Sequence[tuple[str, str]]:
        """Return the namespaces and names of the mesh's Kubernetes Services in a namespace, or in all for ""."""
        return ()

    def is_tcp_port(self, namespace: str, name: str, number: int) -> bool:
        """Return whether a Kubernetes Service declares that a port does not speak HTTP."""
        return False

    def undeclared_ports(self, namespace: str) -> Sequence[tuple[str, str, int]]:
        """Return the namespaces, names and ports of Services that name no protocol, in a namespace or all of them."""
        return ()

    def istio_gateway(self, namespace: str, name: str) -> str:
        """Return the name of an Istio Gateway's entry if Kubernetes' controller runs it; else ""."""
        return ""

    def placement(self, namespace: str, name: str) -> GatewayPlacement | None:
        """Return the details of an Istio Gateway that the controller runs; controllers before 0.8 give none."""
        return None

    def resource(self, namespace: str, name: str) -> str:
        """Return the name of the entry for a gateway, a route or a certificate."""
        return name

    def entry(self, kind: str, namespace: str, name: str) -> str:
        """Return the name of a Gateway API document's entry; `kind` is e.g. Gateway, HTTPRoute or Secret."""
        return self.resource(namespace, name)

    def host(self, namespace: str, host: str) -> str | None:
        """Return the service of a host name, as seen from a namespace; None for one outside the cluster."""
        if (key := service_key(namespace, host)) is not None:
            return self.service(*key)
        if service := catalog_service(host):
            return service if self.in_kubernetes else split_label(service)[0]
        labels = host.rstrip(".").lower().split(".")
        if len(labels) == 2 and self.has_service(labels[1], labels[0]):
            return self.service(labels[1], labels[0])
        return None

    def has_service(self, namespace: str, name: str) -> bool:
        """Return whether a Kubernetes Service is known to exist."""
        return False

    def selected(self, namespace: str, labels: Mapping[str, str]) -> Sequence[str] | None:
        """Return the services with instances that have these labels; None when that is unknown."""
        for label in APP_LABELS:
            if set(labels) == {label}:
                return [self.service(namespace, labels[label])]
        return None

    def account(self, namespace: str, name: str) -> str:
        """Return the service that a service account is the identity of."""
        return self.service(namespace, name)

    def inside(self, namespace: str) -> Sequence[str] | None:
        """Return all services of a namespace, `*` for those of the cluster; None when that is unknown."""
        return ["*"] if namespace == "default" else None

    def protocol(self, service: str, port: str = "") -> str:
        """Return the protocol of a service, at a named port or its default one: http, http2 or grpc.

        Returns "" when it has to be configured for HTTP.
        """
        return ""

    def is_applied(self) -> bool:
        """Return whether documents are in force before they are translated, so that refusing them prevents nothing."""
        return False

    def replaces(self, mesh: str) -> bool:
        """Return whether the cluster's operator has put lictor in the place of another mesh: istio or linkerd."""
        return False

    def selection(
        self, namespace: str, labels: Mapping[str, str], everywhere: bool, expressions: Sequence[LabelRequirement] = ()
    ) -> SelectedWorkloads | None:
        """Return the services and gateways with Pods that have `labels`, in a namespace or `everywhere`.

        Returns None when that is unknown.
        """
        services = self.selected(namespace, labels) if labels and not expressions else None
        return None if services is None else SelectedWorkloads(services)

    def targeted(self, namespace: str, name: str) -> SelectedWorkloads:
        """Return the services that the Pods behind a Kubernetes Service belong to."""
        return SelectedWorkloads([self.service(namespace, name)])

    def served_ports(
        self, namespace: str, labels: Mapping[str, str], expressions: Sequence[LabelRequirement], port: str
    ) -> Sequence[tuple[str, Port]]:
        """Return the services and ports that lead to a port of some Pods, unless their Services declare a protocol."""
        return ()

    def waypoint_users(self, namespace: str, name: str, everywhere: bool) -> Sequence[str]:
        """Return the services that use a namespace's waypoint, or with `*` any waypoint, there or `everywhere`."""
        return ()

    def callers(self, patterns: Sequence[str]) -> Callers | None:
        """Return the services of the identities that match any pattern, such as /ns/shop/sa/web-*; None if unknown."""
        services: list[str] = []
        for match in map(ACCOUNT_PATTERN.fullmatch, patterns):
            found = match and (self.inside(match[1]) if match[2] == "*" else [self.account(match[1], match[2])])
            if found is None:
                return None
            services += found
        return Callers(services, services)

    def is_opaque(self, service: str) -> bool:
        """Return whether a service's Kubernetes Service declares a protocol other than HTTP for its default port."""
        return False

    def provider(self, namespace: str, name: str) -> str:
        """Return the name of the jwt-provider for a rule of a RequestAuthentication."""
        return name

    def jwt_provider(self, namespace: str, name: str) -> str:
        """Return the name of the jwt-provider that consul-k8s' documents of a namespace mean by a name."""
        return name


def service_key(namespace: str, host: str) -> tuple[str, str] | None:
    """Return the namespace and name of the Kubernetes Service that a host name stands for, if it has that form."""
    labels = host.rstrip(".").lower().split(".")
    if len(labels) == 1:
        return namespace, labels[0]
    return (labels[1], labels[0]) if len(labels) >= 3 and labels[2] == "svc" else None


def catalog_service(host: str) -> str:
    """Return the service of a name in the agents' DNS, such as `db.service.prod.ns.consul`; "" for other hosts."""
    labels = host.rstrip(".").lower().split(".")
    if len(labels) < 3 or labels[-1] != "consul" or labels[1] not in ("service", "connect", "virtual"):
        return ""
    return service_label(labels[0], labels[2] if labels[3:4] == ["ns"] else "")


def consumer_router(service: str, namespace: str, target: str = "") -> str:
    """Return the virtual service in `target` that holds a Kubernetes namespace's routes for its calls to `service`."""
    name, own = split_label(service)
    name = name if own == target else f"{name}.{spelled(own)}"
    return service_label(consumer_name(name, namespace), target)


def external_service_name(host: str) -> str:
    """Return the service name for a host outside the mesh."""
    return re.sub(r"[^a-z0-9]+", "-", host.lower().replace("*", "wildcard")).strip("-")


def label_filter(labels: Mapping[str, str]) -> str:
    """Return the filter for instances whose metadata has these labels."""

    def quote(text: str) -> str:
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'

    pairs = sorted((metadata_key(name), value) for name, value in labels.items())
    return " and ".join(f"Service.Meta[{quote(key)}] == {quote(value)}" for key, value in pairs)


def subset_name(name: str) -> str:
    """Return the name of a subset in the form that service-resolvers allow."""
    return re.sub(r"[^a-z0-9-]", "-", name.lower()).strip("-")
