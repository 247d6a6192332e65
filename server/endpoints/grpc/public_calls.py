"""The gRPC methods of a server for clients without an agent, except DNS, which the agent serves."""

from rpc.grpc.server import Method
from server.endpoints.grpc.connect_ca import connect_ca_calls
from server.endpoints.grpc.dataplane import dataplane_calls
from server.endpoints.grpc.login import login_calls
from server.query.context import Context


def public_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""
    return {**dataplane_calls(context), **login_calls(context), **connect_ca_calls(context)}
