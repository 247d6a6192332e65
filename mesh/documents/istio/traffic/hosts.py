"""The services and ports behind the hosts of Istio's documents, and the callers that a document is exported to."""

from collections.abc import Mapping
from typing import NamedTuple

from mesh.chains import L7_PROTOCOLS
from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.routing import CallerSelector


class Host(NamedTuple):
    """A host name, its service, and the namespace and name of its Kubernetes Service if it has one.

    `ports` are by their numbers. They are unknown outside Kubernetes, except for the hosts of a ServiceEntry.
    """

    name: str
    service: str
    key: tuple[str, str] | None
    ports: dict[int, names.Port]

    def port_for(self, number: int) -> str:
        """Return the named port for calls that were made to a number: the same one, unless there is no choice."""
        return self.ports[number].name if number in self.ports else ""


def describe_host(document: Document, draft: Draft, name: str, service: str) -> Host:
    """Return a host that stands for a service."""
    if draft.external.has(service):
        ports = {item.number: draft.external.port(service, item.number) for item in draft.external.ports(service)}
        return Host(name, service, None, {number: port for number, port in ports.items() if port is not None})
    key = names.service_key(document.reference.namespace, name)
    if key is None and len(labels := name.lower().split(".")) == 2:
        key = labels[1], labels[0]
    numbers = draft.names.port_numbers(*key) if key is not None else ()
    ports = {number: draft.names.port(*key, number) for number in numbers if key is not None}
    return Host(name, service, key, {number: port for number, port in ports.items() if port is not None})


def read_host(fields: Fields, draft: Draft) -> Host:
    """Read the field `host`. Raises DocumentRefused for an undefined one."""
    name = fields.required("host")
    return describe_host(
        fields.document, draft, name, draft.resolve_host(fields.document, fields.path_of("host"), name)
    )


def port_protocol(draft: Draft, host: Host, number: int) -> str:
    """Return "http" or "tcp" by what is declared for a port, or "" if nothing is."""
    if draft.external.has(host.service):
        protocol = next(item.protocol for item in draft.external.ports(host.service) if item.number == number)
    else:
        protocol = draft.declared_protocol(host.service, host.port_for(number))
    if host.key is not None and draft.names.is_tcp_port(*host.key, number) and not protocol:
        return "tcp"
    return "http" if protocol in L7_PROTOCOLS else protocol and "tcp"


def require_http(document: Document, draft: Draft, host: Host, port: str, protocol: str = "") -> None:
    """Require a request-based protocol at one port of a host, and leave the others as they are.

    `protocol` is for a port that has none declared.
    """
    protocol = "" if draft.declared_protocol(host.service, port) in L7_PROTOCOLS else protocol
    named = sorted({item.name for item in host.ports.values()} - {""})
    if port or not named:
        draft.require_protocol(document, [host.service], protocol, port)
    else:
        draft.require_default_protocol(document, host.service, protocol, named)


def read_exports(spec: Fields) -> list[str] | None:
    """Read the namespaces that a document is exported to; None for all."""
    document = spec.document
    own = document.reference.namespace
    namespaces = {own if item == "." else item for item in spec.strings("exportTo")}
    if not namespaces or "*" in namespaces:
        return None
    if own in namespaces and not document.names.in_kubernetes:
        namespaces.add(DEFAULT_NAMESPACE)  # The services of files are there.
    return sorted(namespaces)


def select_callers(labels: Mapping[str, str], namespace: str, exports: list[str] | None) -> CallerSelector | None:
    """Return the selector for callers with labels in a namespace, or in any that is exported to; None for all."""
    namespaces = [namespace] if namespace else exports
    return CallerSelector(dict(labels) or None, namespaces) if labels or namespaces else None
