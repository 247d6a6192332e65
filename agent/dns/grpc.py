"""Serves DNS over gRPC, for the lookups that `consul-dataplane` forwards from its services."""

from collections.abc import Callable
from typing import NamedTuple

from agent.cluster.delegate import Delegate
from agent.config.settings import Config
from agent.dns.answer import Resolver
from model.codec.protobuf import Message
from model.errors import InvalidNamespace
from model.namespaces import check_name, partition_problem, spelled
from rpc.grpc.server import Call, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import unary

METHOD = "/hashicorp.consul.dns.DNSService/Query"
TCP, UDP = 1, 2


class _Packet(NamedTuple):
    data: bytes = b""
    protocol: int = 0


_QUERY = Message(_Packet, data=1, protocol=2)
_RESPONSE = Message(_Packet, data=1)


def _find_namespace(call: Call) -> str:
    """Return the spelled namespace for names without one: that of the caller's Pod. Raises CallError."""
    if problem := partition_problem(call.metadata.get("x-consul-partition")):
        raise CallError(Code.INVALID_ARGUMENT, f"x-consul-partition: {problem}")
    namespace = call.metadata.get("x-consul-namespace", "")
    try:
        check_name(namespace)
    except InvalidNamespace as error:
        raise CallError(Code.INVALID_ARGUMENT, f"x-consul-namespace: {error.text}") from None
    return spelled(namespace)


def dns_calls(server: Delegate, config: Callable[[], Config], default_token: Callable[[], str]) -> dict[str, Method]:
    """Return the gRPC method, keyed by name. Lookups use the caller's token, or else the DNS port's token."""

    async def query(args: _Packet, call: Call) -> _Packet:
        packet, protocol = args
        if protocol not in (TCP, UDP):
            raise CallError(Code.INVALID_ARGUMENT, "error protocol type not set: PROTOCOL_UNSET_UNSPECIFIED")
        namespace = _find_namespace(call) if server.has_namespaces else ""
        resolver = Resolver(server, config(), token=call.token or default_token(), namespace=namespace)
        response = (await resolver.resolve(packet, protocol == UDP, call.host)).packet
        if response is None:
            raise CallError(Code.INTERNAL, "failure decoding dns request")
        return _Packet(response)

    return {METHOD: unary(_QUERY, _RESPONSE, query)}
