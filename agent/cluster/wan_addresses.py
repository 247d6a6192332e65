"""`translate_wan_addrs`: show nodes and services of other datacenters at their WAN addresses.

Replies are translated only when the agent returns them to clients; replies that are cached or forwarded between
agents stay unchanged.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from model.structs.catalog import CheckServiceNode, Node, NodeService, NodeServices, ServiceAddress, ServiceNode
from model.structs.catalog_rpc import (
    IndexedCheckServiceNodes,
    IndexedNodes,
    IndexedNodeServices,
    IndexedServiceNodes,
)
from model.structs.queries import PreparedQueryExecuteResponse

replace = msgspec.structs.replace


def wan_address(address: str, tagged: Mapping[str, str] | None) -> str:
    """Return a node's address for other datacenters."""
    return (tagged or {}).get("wan") or address


def _translate_node(node: Node, own: str, for_dns: bool) -> Node:
    if node.datacenter == own:
        return node
    tagged = node.tagged_addresses
    if for_dns and tagged:  # DNS answers by address family, and only reads the `lan_` tags.
        wan_as_lan = {
            f"lan_{family}": tagged[f"wan_{family}"] for family in ("ipv4", "ipv6") if f"wan_{family}" in tagged
        }
        tagged = {**{key: address for key, address in tagged.items() if not key.startswith("lan_")}, **wan_as_lan}
    return replace(node, address=wan_address(node.address, node.tagged_addresses), tagged_addresses=tagged)


def _translate_service(service: NodeService, for_dns: bool) -> NodeService:
    tagged = service.tagged_addresses or {}
    wan = tagged.get("wan")
    if for_dns and tagged:
        wan_as_lan = {
            f"lan_{family}": tagged[f"wan_{family}"] for family in ("ipv4", "ipv6") if f"wan_{family}" in tagged
        }
        tagged = {**{key: address for key, address in tagged.items() if not key.startswith("lan_")}, **wan_as_lan}
        service = replace(service, tagged_addresses=tagged)
    return replace(service, address=wan.address, port=wan.port or service.port) if wan and wan.address else service


def _translate_instance(row: CheckServiceNode, own: str, for_dns: bool) -> CheckServiceNode:
    if row.node is None or row.service is None or row.node.datacenter == own:
        return row
    return replace(row, node=_translate_node(row.node, own, for_dns), service=_translate_service(row.service, for_dns))


def _translate_service_node(row: ServiceNode, own: str) -> ServiceNode:
    if row.datacenter == own:
        return row
    wan: ServiceAddress | None = (row.service_tagged_addresses or {}).get("wan")
    row = replace(row, address=wan_address(row.address, row.tagged_addresses))
    if wan is None or not wan.address:
        return row
    return replace(row, service_address=wan.address, service_port=wan.port or row.service_port)


def _translate_node_services(found: NodeServices, own: str, for_dns: bool) -> NodeServices:
    if found.node is None or found.node.datacenter == own:
        return found
    services = {key: _translate_service(service, for_dns) for key, service in (found.services or {}).items()}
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
    if isinstance(reply, IndexedServiceNodes):
        return replace(reply, service_nodes=[_translate_service_node(row, own) for row in reply.service_nodes or ()])
    if isinstance(reply, IndexedCheckServiceNodes | PreparedQueryExecuteResponse):
        return replace(reply, nodes=[_translate_instance(row, own, for_dns) for row in reply.nodes or ()])
    return reply
