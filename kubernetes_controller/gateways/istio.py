"""Runs Istio's Gateways like those of the Gateway API: `mesh.documents` translates them as they are. Pure.

Only those for Istio's usual ingress gateway are run. Others may be for egress or for an internal network, and must not
get a public address.
"""

from typing import NamedTuple

import msgspec

from kubernetes_controller.client.objects import Resource
from kubernetes_controller.gateways.attachment import RESERVED_PORTS, AttachedGateway, AttachedListener
from kubernetes_controller.gateways.objects import GatewaySpec, Key, ListenerSpec
from kubernetes_controller.gateways.references import ProblemOf, StatusCondition
from mesh.documents.istio import services
from mesh.documents.names import INGRESS_LABELS, ISTIO_ROOT

_ACCEPTED = StatusCondition("Accepted", True, "Accepted")


class _Port(msgspec.Struct, frozen=True):
    number: int


class _Tls(msgspec.Struct, rename="camel", frozen=True):
    credential_name: str = ""


class _Server(msgspec.Struct, frozen=True):
    port: _Port
    tls: _Tls = _Tls()


class _Spec(msgspec.Struct, frozen=True):
    selector: dict[str, str] = {}
    servers: list[_Server] = []


class IstioGateway(NamedTuple):
    """A Gateway to run. `certificates` has the valid Secrets that it names; `problems` describes the invalid ones."""

    gateway: AttachedGateway
    certificates: dict[Key, Key]
    problems: tuple[str, ...]


def is_istio_gateway(resource: Resource) -> bool:
    """Return whether a document is a Gateway of Istio."""
    return resource.kind == "Gateway" and resource.api_version.startswith(f"{services.GROUP}/")


def running_key(key: Key) -> Key:
    """Return the key under which it runs, distinct from that of a Gateway API successor with the same name."""
    return key[0], f"istio.{key[1]}"


def parse_istio_gateway(document: Resource, certificate_problem: ProblemOf) -> IstioGateway | None:
    """Parse a Gateway; None for one that is not to be run. Raises msgspec.ValidationError.

    Istio looks for certificates where its gateway runs, so those in Istio's own namespace count too.
    """
    spec = msgspec.convert(document.spec, _Spec)
    if not spec.selector or not spec.selector.items() <= INGRESS_LABELS:
        return None
    namespace, name = running_key(document.metadata.key)
    certificates, problems = dict[Key, Key](), []
    for secret in dict.fromkeys(filter(None, (server.tls.credential_name for server in spec.servers))):
        key = namespace, secret
        if source := next((item for item in (key, (ISTIO_ROOT, secret)) if not certificate_problem(item)), None):
            certificates[key] = source
        else:
            problems.append(f"has a closed port because it lacks the certificate {secret}: {certificate_problem(key)}")
    ports = dict.fromkeys(server.port.number for server in spec.servers)
    problems += [
        f"cannot use the port {port}, which the gateway itself uses" for port in ports if port in RESERVED_PORTS
    ]
    renamed = msgspec.structs.replace(document, metadata=msgspec.structs.replace(document.metadata, name=name))
    listeners = tuple(
        AttachedListener(ListenerSpec(str(port), port, "TCP"), renamed, (), (_ACCEPTED,), (), [])
        for port in ports
        if port not in RESERVED_PORTS
    )
    return IstioGateway(AttachedGateway(renamed, GatewaySpec(""), listeners, _ACCEPTED), certificates, tuple(problems))
