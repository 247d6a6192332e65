"""Creates the delegate of a client agent from its configuration; a server's is in `server_role`."""

from collections.abc import Callable

from agent.cluster.client import Client, ClientConfig
from agent.config.settings import Config
from agent.config.version import CONSUL_VERSION, VERSION
from agent.host.data_dir import DataDir
from gossip.consul import RELEASE_PREFIX
from model.scrapes import METRICS_PORT_TAG
from rpc.security import Security

BUILD = f"{CONSUL_VERSION}:{RELEASE_PREFIX}{VERSION}"
"""The compatible Consul version, with lictor's own version as the revision."""


def create_client(config: Config, data: DataDir, security: Security, token: Callable[[], str]) -> Client:
    """Create a client; `token` returns the agent's own."""
    return Client(
        ClientConfig(
            node_name=config.node_name,
            node_id=data.node_id,
            datacenter=config.datacenter,
            build=BUILD,
            bind=config.bind_addr,
            advertise=config.advertise_addr,
            gossip_port=config.ports.serf_lan,
            lan=config.gossip.lan,
            segment=config.gossip.segment,
            has_gossip=config.gossip.is_enabled,
            server_port=config.ports.server,
            token=token,
            reconnect=config.gossip.advertise_reconnect,
            data_dir=data.path,
            fast=config.dev,
            hold_timeout=config.rpc_hold_timeout,
            rate=config.rpc_limit.rate,
            burst=config.rpc_limit.burst,
            remember=not config.acl.enabled or config.acl.down_policy != "deny",
            has_views=config.use_streaming_backend,
            security=security,
            extra_tags={METRICS_PORT_TAG: str(config.ports.metrics)} if config.ports.metrics > 0 else {},
        )
    )
