"""The kinds of Istio's networking group, and the order in which their documents are translated."""

from mesh.documents.document import Document
from mesh.documents.istio import service_entries
from mesh.documents.istio.gateways import translate_gateway
from mesh.documents.istio.sidecars import translate_sidecar
from mesh.documents.istio.traffic.destinations import rule_order, translate_destination_rule
from mesh.documents.istio.traffic.virtual_services import is_delegate, translate_virtual_service

GROUP = "networking.istio.io"
KINDS = {
    **service_entries.KINDS,
    (GROUP, "Sidecar"): translate_sidecar,
    (GROUP, "DestinationRule"): translate_destination_rule,
    (GROUP, "Gateway"): translate_gateway,
    (GROUP, "VirtualService"): translate_virtual_service,
}


def order_within_kind(document: Document) -> tuple[int, ...]:
    """Return a key that sorts the documents that others of their kind depend on first."""
    kind = document.reference[:2]
    if kind == (GROUP, "DestinationRule"):
        return rule_order(document)
    return (not is_delegate(document),) if kind == (GROUP, "VirtualService") else ()
