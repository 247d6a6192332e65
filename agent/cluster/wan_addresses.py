"""`translate_wan_addrs`: show nodes and services of other datacenters at their WAN addresses.

Replies are translated only when the agent returns them to clients; replies that are cached or forwarded between
agents stay unchanged.
"""

from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from model.structs.catalog import (
    CheckServiceNode,
    Node,
    NodeService,
    NodeServiceList,
    NodeServices,
    ServiceAddress,
    ServiceNode,
)
from model.structs.catalog_rpc import (
    IndexedCheckServiceNodes,
    IndexedNodes,
    IndexedNodeServiceList,
    IndexedNodeServices,
    IndexedServiceNodes,
)
from model.structs.queries import PreparedQueryExecuteResponse

replace = msgspec.structs.replace
T = TypeVar("T")

TRANSLATED_TAG = "lictor-translated"
"""The tag of the address that DNS uses for a translated node, unless that has one for the requested family."""
_WAN_TAGS = ("wan", "wan_ipv6", "wan_ipv4")


def wan_address(address: str, tagged: Mapping[str, str] | None) -> str:
    """Return the address of a node or service for other datacenters."""
    return next(filter(None, map((tagged or {}).get, _WAN_TAGS)), address)


def _wan_endpoint(address: str, port: int, tagged: Mapping[str, ServiceAddress] | None) -> tuple[str, int]:
    """Return a service's address and port for other datacenters."""
    if not tagged:
        return address, port
    address = wan_address(address, {tag: item.address for tag, item in tagged.items()})
    return address, tagged.get("wan", ServiceAddress()).port or port


def _wan_as_lan(tagged: Mapping[str, T]) -> dict[str, T]:
    """Return tagged addresses for DNS, which answers by address family, and only reads the `lan_` tags."""
    if not any(tag in tagged for tag in _WAN_TAGS):
        return dict(tagged)
    return {f"lan_{family}": tagged[f"wan_{family}"] for family in ("ipv4", "ipv6") if f"wan_{family}" in tagged}


def _is_near(row: Node | ServiceNode, own: str, for_dns: bool) -> bool:
    """Return whether a row keeps its addresses. A peer's datacenter may have any name; only DNS translates its rows."""
    return not for_dns if row.peer_name else row.datacenter == own


def _translate_node(node: Node, own: str, for_dns: bool) -> Node:
    if _is_near(node, own, for_dns) or not node.tagged_addresses:
        return node
    if not for_dns:
        return replace(node, address=wan_address(node.address, node.tagged_addresses))
    # The node keeps its address, so that DNS can tell whether an answer has another one.
    default = {TRANSLATED_TAG: node.tagged_addresses.get("wan", "")}
    return replace(node, tagged_addresses=default | _wan_as_lan(node.tagged_addresses))


def _translate_service(service: NodeService, for_dns: bool) -> NodeService:
    tagged = service.tagged_addresses
    address, port = _wan_endpoint(service.address, service.port, tagged)
    if for_dns and tagged:
        address, tagged = tagged.get("wan", ServiceAddress()).address or service.address, _wan_as_lan(tagged)
    return replace(service, address=address, port=port, tagged_addresses=tagged)


def _translate_instance(row: CheckServiceNode, own: str, for_dns: bool) -> CheckServiceNode:
    if row.node is None or row.service is None or _is_near(row.node, own, for_dns):
        return row
    return replace(row, node=_translate_node(row.node, own, for_dns), service=_translate_service(row.service, for_dns))


def _translate_service_node(row: ServiceNode, own: str) -> ServiceNode:
    if _is_near(row, own, for_dns=False):
        return row
    address, port = _wan_endpoint(row.service_address, row.service_port, row.service_tagged_addresses)
    node_address = wan_address(row.address, row.tagged_addresses)
    return replace(row, address=node_address, service_address=address, service_port=port)


def _translate_node_services(found: NodeServices, own: str, for_dns: bool) -> NodeServices:
    if found.node is None or _is_near(found.node, own, for_dns):
        return found
    services = {key: _translate_service(service, for_dns) for key, service in (found.services or {}).items()}
    return replace(found, node=_translate_node(found.node, own, for_dns), services=services)


def _translate_service_list(found: NodeServiceList, own: str, for_dns: bool) -> NodeServiceList:
    if found.node is None or _is_near(found.node, own, for_dns):
        return found
    services = found.services and [_translate_service(service, for_dns) for service in found.services]
    return replace(found, node=_translate_node(found.node, own, for_dns), services=services)


def translate_addresses(reply: Any, own: str, for_dns: bool = False) -> Any:
    """Return a reply with WAN addresses for rows outside the datacenter `own`; other replies are returned unchanged."""
    if isinstance(reply, IndexedNodes):
        return replace(reply, nodes=[_translate_node(row, own, for_dns) for row in reply.nodes or ()])
    if isinstance(reply, IndexedNodeServices):
        node_services = reply.node_services
        return (
            replace(reply, node_services=_translate_node_services(node_services, own, for_dns))
            if node_services is not None
            else reply
        )
    if isinstance(reply, IndexedNodeServiceList):
        return replace(reply, node_services=_translate_service_list(reply.node_services, own, for_dns))
    if isinstance(reply, IndexedServiceNodes):
        return replace(reply, service_nodes=[_translate_service_node(row, own) for row in reply.service_nodes or ()])
    if isinstance(reply, IndexedCheckServiceNodes | PreparedQueryExecuteResponse):
        return replace(reply, nodes=[_translate_instance(row, own, for_dns) for row in reply.nodes or ()])
    return reply
