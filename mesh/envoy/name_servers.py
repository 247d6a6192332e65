"""DNS servers: UDP listeners with Envoy's DNS filter."""

from typing import Any

from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.udp.dns_filter.v3 import dns_filter_pb2
from envoy.extensions.network.dns_resolver.cares.v3 import cares_dns_resolver_pb2

from mesh import naming
from mesh.envoy.clusters import address_message
from mesh.envoy.messages import Message, duration, named_config
from mesh.snapshot.parts import NameServer

ANSWER_TTL = 30.0
"""Seconds for which callers may cache an address; this is Envoy's minimum."""
LOOKUP_TIMEOUT = 2.0
"""Timeout in seconds for a recursor."""
MAX_PENDING_LOOKUPS = 256


def name_server_message(server: NameServer) -> Message:
    """Translate a DNS server."""
    config: dict[str, Any] = {
        "stat_prefix": naming.name_server_stats(server.name),
        "server_config": {"inline_dns_table": {}},
    }
    if server.names:
        config["server_config"]["inline_dns_table"] = {
            "virtual_domains": [
                {
                    "name": name,
                    "endpoint": {"address_list": {"address": addresses}},
                    "answer_ttl": duration(ANSWER_TTL),
                }
                for name, addresses in server.names
            ],
            "known_suffixes": [{"suffix": server.domain}],
        }
    if server.recursors:
        resolver = cares_dns_resolver_pb2.CaresDnsResolverConfig(
            resolvers=[address_message(item.address, item.port) for item in server.recursors],
            dns_resolver_options={"no_default_search_domain": True},
        )
        config["client_config"] = {
            "resolver_timeout": duration(LOOKUP_TIMEOUT),
            "max_pending_lookups": MAX_PENDING_LOOKUPS,
            "typed_dns_resolver_config": named_config("envoy.network.dns_resolver.cares", resolver),
        }
    dns_filter = dns_filter_pb2.DnsFilterConfig(**config)
    return listener_pb2.Listener(
        name=server.name,
        address={"socket_address": {"protocol": "UDP", "address": "127.0.0.1", "port_value": server.port}},
        listener_filters=[named_config("envoy.filters.udp.dns_filter", dns_filter)],
        traffic_direction="OUTBOUND",
    )
