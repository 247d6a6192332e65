"""The server name by which a sidecar requests an address of a `Destination` at its terminating gateways.

A gateway that Consul configures knows only the name of the sidecar's cluster, and one of lictor before 0.9 only that
name without its prefix. Later ones accept both.
"""

from mesh import naming
from mesh.snapshot.draft import Draft
from mesh.snapshot.proxy_agents import find_agents
from model.structs.catalog import ServiceRef


def choose_server_name(draft: Draft, service: ServiceRef, server_name: str) -> str:
    """Return the form of a name from `naming.destination_sni` that the gateways of a service accept."""
    agents = find_agents(draft, service)
    return naming.destination_cluster(server_name) if agents is not None and agents.has_consul else server_name
