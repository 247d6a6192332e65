"""Resolves references of documents to services of the catalog."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

INVALID_KIND, NOT_PERMITTED, NOT_FOUND = "InvalidKind", "RefNotPermitted", "BackendNotFound"
WRONG_PROTOCOL, INVALID_TLS = "UnsupportedProtocol", "InvalidBackendTLS"
"""The reasons of invalid references, in the words of the Gateway API."""


class Place(NamedTuple):
    """The service of a reference, and its named `port` if that is not the default one.

    One `outside` the mesh is called without it; `protocol` is the service's, if known. `section` is the name of
    the Kubernetes Service's port.
    """

    service: str
    outside: bool = False
    protocol: str = ""
    port: str = ""
    section: str = ""


class Port(NamedTuple):
    """What a port of a Kubernetes Service is in the mesh: the port of some `name`, or else the default one.

    Several may lead to the default port. Then the first lists the numbers of the others as `aliases`, and each of
    those has its own as `dialed`. `is_sole`: the Service has no other port. The default one knows the `named` ones.
    """

    name: str = ""
    dialed: int = 0
    aliases: tuple[int, ...] = ()
    is_sole: bool = False
    named: tuple[str, ...] = ()


class Part(NamedTuple):
    """Some instances of a service: those with these labels, all without any."""

    service: str
    labels: Mapping[str, str]
    like: tuple[str, str] = ("", "")
    """The namespace and name of a Kubernetes Service that stands for all of them."""


class Unresolved(Exception):
    """An invalid reference; `code` is one of the words above."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code = code


ISTIO_ROOT = "istio-system"
"""The namespace whose Istio documents apply to all others."""
_APP_LABELS = ("app.kubernetes.io/name", "app", "k8s-app")
_CONSUMER = re.compile(r"[^.]+\.([^.]+)\.consumer(?:-route-[0-9]+)?")
_ACCOUNT = re.compile(r"(?:spiffe://)?[^/*]+/ns/([^/*]+)/sa/([^/*]+)")


class Names:
    """Resolves names without knowledge of the cluster.

    A service is called as its Kubernetes Service, its account and its label `app` are. Subclasses that know the
    cluster return better results.
    """

    in_kubernetes = False
    """Whether the documents are those of a Kubernetes cluster, whose controller runs gateways."""

    def service(self, namespace: str, name: str) -> str:
        """Return the service of a Kubernetes Service."""
        return name

    def part(self, namespace: str, name: str) -> Part | None:
        """Return the service and labels that a Kubernetes Service stands for, if it is no mesh service itself."""
        return None

    def backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Return the target for a port of a Kubernetes Service at a gateway. Raises Unresolved."""
        return Place(self.service(namespace, name))

    def udp_backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Return the same for a UDP port, which gateways call outside the mesh. Raises Unresolved."""
        return Place(self.service(namespace, name), outside=True)

    def port(self, namespace: str, name: str, port: int | str) -> Port | None:
        """Return a port of a Kubernetes Service, by its number or name; None when that is unknown.

        Raises Unresolved if the Service has no such port.
        """
        return None

    def istio_gateway(self, namespace: str, name: str) -> str:
        """Return the name of an Istio Gateway's entry if Kubernetes' controller runs it; else ""."""
        return ""

    def resource(self, namespace: str, name: str) -> str:
        """Return the name of the entry for a gateway, a route or a certificate."""
        return name

    def entry(self, kind: str, namespace: str, name: str) -> str:
        """Return the name of a Gateway API document's entry; `kind` is Gateway, HTTPRoute or Secret, say."""
        return self.resource(namespace, name)

    def host(self, namespace: str, host: str) -> str | None:
        """Return the service of a host name, as seen from a namespace; None for one outside the cluster."""
        if (key := service_key(namespace, host)) is not None:
            return self.service(*key)
        labels = host.rstrip(".").lower().split(".")
        if labels[-1] == "consul" and labels[1] in ("service", "connect", "virtual"):
            return labels[0]
        return None

    def selected(self, namespace: str, labels: Mapping[str, str]) -> Sequence[str] | None:
        """Return the services whose instances have some labels; None when that is unknown."""
        for label in _APP_LABELS:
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

    def principal(self, text: str) -> str | None:
        """Return the service of an identity such as cluster.local/ns/default/sa/web; None for any other pattern."""
        match = _ACCOUNT.fullmatch(text)
        return self.account(match[1], match[2]) if match else None


def service_key(namespace: str, host: str) -> tuple[str, str] | None:
    """Return the namespace and name of the Kubernetes Service that a host name stands for, if it has that form."""
    labels = host.rstrip(".").lower().split(".")
    if len(labels) == 1:
        return namespace, labels[0]
    return (labels[1], labels[0]) if len(labels) >= 3 and labels[2] == "svc" else None


def consumer_router(service: str, namespace: str) -> str:
    """Return the name of the service with the routes that a namespace has for its own calls to another one."""
    return f"{service}.{namespace}.consumer"


def consumer_namespace(service: str) -> str:
    """Return the namespace whose own routes such a service has, or one of its splitters; "" for any other."""
    match = _CONSUMER.fullmatch(service)
    return match[1] if match else ""


def external_service_name(host: str) -> str:
    """Return the service name for a host outside the mesh."""
    return re.sub(r"[^a-z0-9]+", "-", host.lower()).strip("-")


def label_filter(labels: Mapping[str, str]) -> str:
    """Return the filter for instances whose metadata has some labels."""

    def quote(text: str) -> str:
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'

    return " and ".join(f"Service.Meta[{quote(name)}] == {quote(value)}" for name, value in sorted(labels.items()))


def subset_name(name: str) -> str:
    """Return the name of a subset in the form that service-resolvers allow."""
    return re.sub(r"[^a-z0-9-]", "-", name.lower()).strip("-")
