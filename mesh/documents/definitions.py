"""Definitions, other than entries, that documents share with others of the same source."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from mesh.documents.document import Document
from mesh.documents.linkerd.server_routes import Match
from mesh.documents.names import GatewayPlacement
from mesh.documents.policies.scope import PolicyTargets
from mesh.documents.selectors import LabelSelector
from model.structs.api_gateway import APIGatewayConfigEntry, APIGatewayPolicy
from model.structs.intentions import IntentionJWTRequirement
from model.structs.routing import BackendTLS
from model.structs.workload_policy import LabelRequirement, PolicyCondition

Clients = Sequence[Sequence[PolicyCondition]]
"""The clients that meet all conditions of any one item."""
Key = tuple[str, str]
"""Namespace and name."""
Section = tuple[str, str, str]
"""Namespace, name, and the name of a listener or port; "" for all."""


class BackendPolicy(NamedTuple):
    """The TLS settings for a Service; None if the policy is invalid, in which case it must not be called."""

    tls: BackendTLS | None
    document: Document


class ListenerPolicy(NamedTuple):
    """The tokens that listeners require."""

    default: APIGatewayPolicy | None
    override: APIGatewayPolicy | None
    document: Document


class IstioListener(NamedTuple):
    """A listener of an Istio Gateway, and the namespaces whose VirtualServices it accepts: `*` for all."""

    name: str
    hostname: str
    namespaces: frozenset[str]
    port: int
    """The port that its server names; the gateway may listen on another."""


class ExtensionProvider(NamedTuple):
    """A provider in Istio's settings for the mesh: its type, such as envoyExtAuthzHttp, and its settings."""

    kind: str
    settings: Mapping[str, Any]


@dataclass
class LinkerdSettings:
    """The trust domain of Linkerd's identities, and the condition on the cluster's networks; empty where unknown."""

    domain: str = ""
    networks: PolicyCondition | None = None


@dataclass
class LinkerdServer:
    """A port of some Pods, with its routes, oldest first; an empty `port` stands for all.

    Each of its `grants` has the documents that make it, its clients, and the route that it is limited to, if any.
    """

    document: Document
    scope: PolicyTargets
    labels: Mapping[str, str] = field(default_factory=dict)
    expressions: Sequence[LabelRequirement] = ()
    port: str = ""
    protocol: str = ""
    access_policy: str = "deny"
    is_closed: bool = True
    routes: dict[Document, Sequence[Match]] = field(default_factory=dict)
    grants: list[tuple[Sequence[Document], Clients, Document | None]] = field(default_factory=list)


@dataclass(frozen=True)
class Definitions:
    """The definitions so far."""

    linkerd: LinkerdSettings = field(default_factory=LinkerdSettings)
    servers: dict[Key, LinkerdServer] = field(default_factory=dict)
    server_routes: dict[tuple[str, str, str], tuple[Document, list[LinkerdServer]]] = field(default_factory=dict)
    """By kind, namespace and name, as are Linkerd's `authentications`."""
    authentications: dict[tuple[str, str, str], tuple[Document, Clients]] = field(default_factory=dict)
    extension_providers: dict[str, ExtensionProvider] = field(default_factory=dict)
    default_providers: dict[str, list[str]] = field(default_factory=dict)
    """The names of Istio's default providers for tracing, metrics and accessLogging."""
    telemetry_defaults: list[tuple[Document, float | None]] = field(default_factory=list)
    """The documents that name default providers or a share of traced requests, each with that share in percent."""
    trust_domains: set[str] = field(default_factory=set)
    """The names that Istio's settings give the mesh's own trust domain."""
    authorities: dict[Key, str] = field(default_factory=dict)
    """The certificates in ConfigMaps."""
    gateways: dict[Key, APIGatewayConfigEntry] = field(default_factory=dict)
    """Gateways of the Gateway API, without their policies."""
    route_namespaces: dict[Section, LabelSelector | None] = field(default_factory=dict)
    """The namespaces whose routes their listeners accept; None for only their own."""
    namespace_labels: dict[str, Mapping[str, str]] = field(default_factory=dict)
    listener_policies: dict[Section, ListenerPolicy] = field(default_factory=dict)
    backend_policies: dict[Section, BackendPolicy] = field(default_factory=dict)
    auth_filters: dict[Key, IntentionJWTRequirement] = field(default_factory=dict)
    gateway_selectors: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    """The labels of the Pods that Istio would run each of its Gateways in, by the name of the entry."""
    istio_gateways: dict[Key, list[IstioListener]] = field(default_factory=dict)
    placements: dict[Key, GatewayPlacement] = field(default_factory=dict)
    redirecting: set[tuple[str, str]] = field(default_factory=set)
    """The gateways and listeners that redirect to HTTPS."""
