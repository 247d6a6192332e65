"""Replaces the ports of 0 in a configuration with free ones."""

import msgspec

from agent.config.settings import Config, ConfigError, Ports
from eventloop.reserved_ports import reserve
from model.go.errors import system_text
from rpc.addresses import listen_hosts


def pick_free_ports(config: Config) -> Config:
    """Return the configuration with real ports, which stay bound until their listeners start. Raises ConfigError."""
    if config.ports.server != 0:
        return config
    lan, wan, bind, advertise = config.gossip.lan, config.gossip.wan, config.bind_addr, config.advertise_addr
    for_clients = {
        "dns": config.dns_addrs,
        "http": config.http_addrs,
        "https": config.https_addrs,
        "grpc": config.grpc_addrs,
        "grpc_tls": config.grpc_tls_addrs,
    }
    for_agents = {"serf_lan": listen_hosts(lan.bind or bind, lan.advertise or advertise)}
    picked = {}
    if config.server:
        for_agents["server"] = listen_hosts(bind, advertise, wan.advertise)
        for_agents["serf_wan"] = listen_hosts(wan.bind or bind, wan.advertise or advertise)
    else:  # A client listens at neither, and expects its servers at the usual port.
        picked = {"server": Ports().server, "serf_wan": -1}
        if not config.gossip.is_enabled:
            for_agents, picked["serf_lan"] = {}, Ports().serf_lan
    for name, addresses in {**for_clients, **for_agents}.items():
        if getattr(config.ports, name) == 0:
            hosts = [host for host in addresses if not host.startswith("unix://")] or ["127.0.0.1"]
            try:
                picked[name] = reserve(hosts, name in ("dns", "serf_lan", "serf_wan"), name in for_clients)
            except OSError as error:
                place = ", ".join(hosts)
                raise ConfigError(f"ports.{name}: cannot pick a free port at {place}: {system_text(error)}") from None
    return msgspec.structs.replace(config, ports=msgspec.structs.replace(config.ports, **picked))
