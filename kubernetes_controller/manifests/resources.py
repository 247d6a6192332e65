"""Custom resource definitions for configuration entries and peerings, with the names that consul-k8s gave them."""

from collections.abc import Iterator
from typing import Any

from kubernetes_controller.documents.definitions import PEERING_KINDS
from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.schemas import spec_schema
from kubernetes_controller.manifests.yaml_text import document
from mesh.documents.consul import GROUP

_KINDS = {
    "ExportedServices": ("exportedservices", "exported-services"),
    "GatewayPolicy": ("gatewaypolicies", ""),
    "IngressGateway": ("ingressgateways", "ingress-gateway"),
    "JWTProvider": ("jwtproviders", "jwt-provider"),
    "Mesh": ("meshes", ""),
    "PeeringAcceptor": ("peeringacceptors", "peering-acceptor"),
    "PeeringDialer": ("peeringdialers", "peering-dialer"),
    "ProxyDefaults": ("proxydefaults", "proxy-defaults"),
    "RouteAuthFilter": ("routeauthfilters", ""),
    "ServiceDefaults": ("servicedefaults", "service-defaults"),
    "ServiceIntentions": ("serviceintentions", "service-intentions"),
    "ServiceResolver": ("serviceresolvers", "service-resolver"),
    "ServiceRouter": ("servicerouters", "service-router"),
    "ServiceSplitter": ("servicesplitters", "service-splitter"),
    "TerminatingGateway": ("terminatinggateways", "terminating-gateway"),
}
"""By kind: its plural, and its short name."""
PLURALS = tuple(plural for plural, _ in _KINDS.values())
_COLUMNS = (
    ("Synced", "string", '.status.conditions[?(@.type=="Synced")].status'),
    ("Last Synced", "date", ".status.lastSyncedTime"),
    ("Age", "date", ".metadata.creationTimestamp"),
)
_STATE = ("State", "string", ".status.state")


def documents() -> Iterator[str]:
    """Yield a definition for each kind."""
    comment = (
        "Configuration entries and peerings as documents. Their condition `Synced` says whether they are in effect."
    )
    for kind, (plural, short) in _KINDS.items():
        names = {
            "kind": kind,
            "listKind": f"{kind}List",
            "plural": plural,
            "singular": kind.lower(),
            **({"shortNames": [short]} if short else {}),
        }
        yield document(
            comment,
            {
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "CustomResourceDefinition",
                "metadata": parts.kept_metadata(f"{plural}.{GROUP}"),
                "spec": {"group": GROUP, "names": names, "scope": "Namespaced", "versions": [_version(kind)]},
            },
        )
        comment = ""


def _version(kind: str) -> dict[str, Any]:
    anything = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    columns = (*_COLUMNS, _STATE) if kind in PEERING_KINDS else _COLUMNS
    return {
        "name": "v1alpha1",
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": name, "type": form, "jsonPath": path} for name, form, path in columns],
        "schema": {
            "openAPIV3Schema": {"type": "object", "properties": {"spec": spec_schema(kind), "status": anything}}
        },
    }
