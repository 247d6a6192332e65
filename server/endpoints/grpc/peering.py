"""The peering gRPC calls that Consul's client agents make: for their proxies, and for `consul peering list`.

Each call is the ordinary read with the query options in the call's metadata, so it can block for a change like any
other.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from model.codec.protobuf import ProtobufError, bytes_field, decode_fields, int_field
from model.errors import PEERING_DISABLED, RpcError
from model.go.durations import parse_duration
from model.kinds import ServiceKind
from model.structs.peering import PeeringQuery
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code
from server.query.context import Context
from server.state.peering_records import BUNDLE, PEERING

SERVICE = "/hashicorp.consul.internal.peering.PeeringService/"
ReadHandler = Callable[[Context, dict[int, str], dict[str, Any]], Awaitable[bytes]]


async def _list_bundles(context: Context, request_fields: dict[int, str], options: dict[str, Any]) -> bytes:
    """Return the roots of the peers that may call a service; for a mesh gateway, those of all peers."""
    name = "" if request_fields.get(4) == ServiceKind.MESH_GATEWAY else request_fields.get(1, "")
    if not name and request_fields.get(4) != ServiceKind.MESH_GATEWAY:
        raise CallError(Code.UNKNOWN, "missing service name")
    reply = await context.call("Peering.TrustBundles", PeeringQuery(name=name, **options))
    return int_field(1, reply.index) + b"".join(bytes_field(2, BUNDLE.encode(bundle)) for bundle in reply.bundles or ())


async def _read_bundle(context: Context, request_fields: dict[int, str], options: dict[str, Any]) -> bytes:
    """Return the roots of one peer."""
    reply = await context.call("Peering.TrustBundles", PeeringQuery(**options))
    bundle = next(
        (candidate for candidate in reply.bundles or () if candidate.peer_name == request_fields.get(1)), None
    )
    return int_field(1, reply.index) + (bytes_field(2, BUNDLE.encode(bundle)) if bundle is not None else b"")


async def _list_peerings(context: Context, request_fields: dict[int, str], options: dict[str, Any]) -> bytes:
    """Return all peers."""
    reply = await context.call("Peering.List", PeeringQuery(**options))
    return b"".join(bytes_field(1, PEERING.encode(peering)) for peering in reply.peerings or ()) + int_field(
        2, reply.index
    )


async def _read_peering(context: Context, request_fields: dict[int, str], options: dict[str, Any]) -> bytes:
    """Return one peer."""
    reply = await context.call("Peering.Read", PeeringQuery(name=request_fields.get(1, ""), **options))
    return b"".join(bytes_field(1, PEERING.encode(peering)) for peering in reply.peerings or ())


_HANDLERS: dict[str, ReadHandler] = {
    "TrustBundleListByService": _list_bundles,
    "TrustBundleRead": _read_bundle,
    "PeeringList": _list_peerings,
    "PeeringRead": _read_peering,
}


def peering_calls(context: Context) -> dict[str, Method]:
    """Return the handlers of the calls about peers, by method."""

    def method(handler: ReadHandler) -> Method:
        async def handle(message: bytes, call: Call) -> None:
            try:
                call.send(await handler(context, _decode_fields(message), _query_options(call)))
            except RpcError as error:
                if error.contains(PEERING_DISABLED):  # Client agents treat this code as an empty result.
                    raise CallError(Code.FAILED_PRECONDITION, error.text) from None
                raise CallError(Code.UNKNOWN if error.is_denied else Code.UNAVAILABLE, error.text) from None

        return coroutine(handle)

    return {SERVICE + name: method(handler) for name, handler in _HANDLERS.items()}


def _decode_fields(message: bytes) -> dict[int, str]:
    """Decode the fields of a request, all of which are strings. Raises CallError."""
    try:
        return {number: value.decode() for number, value in decode_fields(message) if isinstance(value, bytes)}
    except (ProtobufError, UnicodeDecodeError) as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None


def _query_options(call: Call) -> dict[str, Any]:
    """Decode the query options in a call's metadata. Raises CallError."""
    metadata = call.metadata
    try:
        return {
            "token": metadata.get("x-consul-token", ""),
            "min_query_index": int(metadata.get("min-query-index", "0")),
            "max_query_time": parse_duration(metadata.get("max-query-time", "0s")),
            "allow_stale": metadata.get("allow-stale") == "true",
            "datacenter": "",
        }
    except ValueError as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the options cannot be read: {error}") from None
