"""From the name in a query to its zone, and to the arguments of the read that it stands for. Pure."""

import functools

from agent.config.settings import Config
from agent.dns import names
from agent.dns.wire import Labels, labels_of
from model.kinds import ServiceKind
from model.structs.catalog_rpc import NodeSpecificRequest, ServiceSpecificRequest


@functools.lru_cache(4)
def _zones(*domains: str) -> list[Labels]:
    """Return the zones of the given domains, longest first, since one may contain another."""
    return sorted(filter(None, map(labels_of, domains)), key=len, reverse=True)


def find_zone(name: Labels, config: Config) -> Labels:
    """Return the zone that a name is in, in lower case; empty if it is outside the agent's zones."""
    for zone in _zones(config.domain, config.alt_domain):
        if tuple(map(bytes.lower, name[-len(zone) :])) == zone:
            return zone
    return ()


def is_reverse(name: Labels) -> bool:
    """Return whether a name stands for an IP address."""
    return len(name) > 1 and name[-1].lower() == b"arpa" and name[-2].lower() in (b"in-addr", b"ip6")


def labels_below(name: Labels, zone: Labels) -> list[str]:
    """Return the labels of a name without those of its zone, as text."""
    return [label.decode("utf-8", "replace") for label in name[: -len(zone)]]


def parse_labels(labels: list[str], config: Config, namespace: str) -> names.ParsedName:
    """Parse the labels below a zone. `namespace` is that of names without one; empty unless namespaces are enabled."""

    def parse_rest(rest: list[str]) -> names.ParsedName:
        if not namespace:
            return names.parse(rest, config.datacenter)
        parsed = names.parse_with_namespaces(rest, config.datacenter, config.dns.prefer_namespace)
        return parsed if parsed.namespace else parsed._replace(namespace=namespace)

    return names.parse_with_group(labels, parse_rest)


def node_args(parsed: names.ParsedName, config: Config, token: str) -> NodeSpecificRequest:
    """Return the arguments of `Catalog.NodeServices` for the name of a node."""
    return NodeSpecificRequest(
        token=token,
        node=parsed.name.lower(),
        datacenter=parsed.datacenter,
        allow_stale=config.dns.allow_stale,
        peer_name=parsed.peer,
    )


def service_args(parsed: names.ParsedName, config: Config, token: str) -> ServiceSpecificRequest:
    """Return the arguments of `Health.ServiceNodes` for the name of a service, or of its proxies or gateways."""
    served_by, name = parsed.kind, parsed.name
    return ServiceSpecificRequest(
        token=token,
        # The catalog ignores case, so all spellings of a name share one read. ACL rules for mesh services are
        # case-sensitive.
        service_name=name.lower() if served_by == "service" else name,
        connect=served_by == "connect",
        # Older servers ignore the kind, and do not support API gateways.
        ingress=served_by in ("ingress", "api-gateway"),
        service_kind=ServiceKind.API_GATEWAY if served_by == "api-gateway" else "",
        service_tags=[parsed.tag.lower()] if parsed.tag else None,
        tag_filter=bool(parsed.tag),
        datacenter=parsed.datacenter,
        allow_stale=config.dns.allow_stale,
        peer_name=parsed.peer,
        namespace=parsed.namespace,
        sameness_group=parsed.sameness_group,
        only_passing=config.dns.only_passing and bool(parsed.sameness_group),
    )
