"""How reads of the catalog choose and shape their rows; servers and the views of client agents must agree on it."""

from collections.abc import Iterable, Mapping, Sequence

from model.kinds import PASSING
from model.structs.catalog import CheckServiceNode, Node, NodeService, ServiceNode, Weights
from model.structs.catalog_rpc import ServiceSpecificRequest


def matches_meta(meta: Mapping[str, str] | None, criteria: Mapping[str, str] | None) -> bool:
    """Return whether metadata has all the given pairs."""
    return not criteria or all((meta or {}).get(key) == value for key, value in criteria.items())


def matches_tags(tags: Iterable[str] | None, criteria: Sequence[str]) -> bool:
    """Return whether all the given tags are present, ignoring case."""
    if not criteria:
        return True
    present = {tag.lower() for tag in tags or ()}
    return all(tag.lower() in present for tag in criteria)


def requested_tags(args: ServiceSpecificRequest) -> list[str]:
    """Return the requested tags, whether sent by a new or an old client."""
    if not args.tag_filter:
        return []
    if args.service_tags:
        return list(args.service_tags)
    return [args.service_tag]


def is_passing(instance: CheckServiceNode) -> bool:
    """Return whether all checks of an instance and of its node pass."""
    return all(check.status == PASSING for check in instance.checks or ())


def flatten(node: Node, service: NodeService) -> ServiceNode:
    """Return a node and one of its services as one row, the form of the catalog's results."""
    return ServiceNode(
        id=node.id,
        node=node.node,
        address=node.address,
        datacenter=node.datacenter,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        service_kind=service.kind,
        service_id=service.id,
        service_name=service.service,
        service_address=service.address,
        service_tagged_addresses=service.tagged_addresses,
        service_tags=service.tags,
        service_meta=service.meta or {},
        service_port=service.port,
        service_ports=service.ports,
        service_socket_path=service.socket_path,
        service_weights=service.weights or Weights(passing=1, warning=1),
        service_enable_tag_override=service.enable_tag_override,
        service_proxy=service.proxy,
        service_connect=service.connect,
        service_locality=service.locality,
        create_index=service.create_index,
        modify_index=service.modify_index,
        namespace=service.namespace,
    )
