"""Serves DNS over gRPC, for the lookups that `consul-dataplane` forwards from its services."""

from collections.abc import Callable

from agent.config.settings import Config
from agent.dns.answer import Resolver
from model.codec.protobuf import bytes_field
from rpc.caller import Caller
from rpc.grpc.server import Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import Request, unary

METHOD = "/hashicorp.consul.dns.DNSService/Query"
TCP, UDP = 1, 2


def dns_calls(caller: Caller, config: Callable[[], Config], default_token: Callable[[], str]) -> dict[str, Method]:
    """Return the gRPC method, keyed by name. Lookups use the caller's token, or else the DNS port's token."""

    async def query(request: Request) -> bytes:
        protocol, packet = request.number(2), request.data(1)
        if protocol not in (TCP, UDP):
            raise CallError(Code.INVALID_ARGUMENT, "error protocol type not set: PROTOCOL_UNSET_UNSPECIFIED")
        resolver = Resolver(caller, config(), token=request.token or default_token())
        response = await resolver.respond(packet, protocol == UDP, request.client)
        if response is None:
            raise CallError(Code.INTERNAL, "failure decoding dns request")
        return bytes_field(1, response)

    return {METHOD: unary(query)}
