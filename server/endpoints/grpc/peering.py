"""The peering gRPC calls that Consul's client agents make: for their proxies, and for `/v1/peering`.

Each is an ordinary call. A read has its query options in the call's metadata, and returns its index there, so it can
block for a change like any other.
"""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

import msgspec

from model.codec.protobuf import Message
from model.errors import AccessDenied, PeeringDisabled, RpcError, SecretExchangeFailed, WrongPeeringSecret
from model.go.durations import parse_duration
from model.kinds import ServiceKind
from model.structs.base import Meta
from model.structs.messages.peering_messages import BUNDLE, PEERING
from model.structs.peering import (
    IndexedPeerings,
    IndexedTrustBundles,
    PeeringDeleteRequest,
    PeeringEstablishRequest,
    PeeringQuery,
    PeeringTokenRequest,
    PeeringTokenResponse,
    StreamStatus,
)
from rpc.grpc.server import Call, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import EMPTY, Empty, call_error, unary
from server.query.context import Context

SERVICE = "/hashicorp.consul.internal.peering.PeeringService/"

R = TypeVar("R", bound=Meta)


class _Subject(NamedTuple):
    """What a call asks about: a peer, or a service with its kind and namespace."""

    name: str = ""
    kind: str = ""
    namespace: str = ""


_SUBJECT = Message(_Subject, name=1, kind=4)
_SERVICE = _SUBJECT.extend(namespace=2)  # In the calls about a peer, that number is the partition.
# A reply with a single bundle or peering has the same bytes as a list of one.
_BUNDLES = Message(IndexedTrustBundles, index=1, bundles=(2, BUNDLE))
_STREAM = Message(StreamStatus, imported_services=1, exported_services=2, last_heartbeat=3, last_receive=4, last_send=5)
_PEERINGS = Message(IndexedPeerings, peerings=(1, PEERING.extend(deleted_at=4, stream_status=(13, _STREAM))), index=2)
_GENERATE = Message(PeeringTokenRequest, peer_name=1, partition=2, meta=5, server_external_addresses=6)
_TOKEN = Message(PeeringTokenResponse, peering_token=1)
_ESTABLISH = Message(PeeringEstablishRequest, peer_name=1, peering_token=2, partition=3, meta=4)
_DELETE = Message(PeeringDeleteRequest, name=1)


async def _list_bundles(context: Context, service: _Subject, options: dict[str, Any]) -> IndexedTrustBundles:
    """Return the roots of the peers that may call a service; for a mesh gateway, those of all peers."""
    is_gateway = service.kind == ServiceKind.MESH_GATEWAY
    if not service.name and not is_gateway:
        raise CallError(Code.UNKNOWN, "missing service name")
    args = PeeringQuery(name="" if is_gateway else service.name, namespace=service.namespace, **options)
    reply: IndexedTrustBundles = await context.call("Peering.TrustBundles", args)
    bundles = {bundle.peer_name: bundle for bundle in (*(reply.bundles or ()), *(reply.relayed or ()))}
    return IndexedTrustBundles(index=reply.index, bundles=list(bundles.values()))


async def _read_bundle(context: Context, peer: _Subject, options: dict[str, Any]) -> IndexedTrustBundles:
    """Return the roots of one peer."""
    reply = await context.call("Peering.TrustBundles", PeeringQuery(**options))
    bundles = [bundle for bundle in reply.bundles or () if bundle.peer_name == peer.name]
    return IndexedTrustBundles(index=reply.index, bundles=bundles)


async def _list_peerings(context: Context, _: _Subject, options: dict[str, Any]) -> IndexedPeerings:
    """Return all peers."""
    reply: IndexedPeerings = await context.call("Peering.List", PeeringQuery(**options))
    return reply


async def _read_peering(context: Context, peer: _Subject, options: dict[str, Any]) -> IndexedPeerings:
    """Return one peer."""
    reply: IndexedPeerings = await context.call("Peering.Read", PeeringQuery(name=peer.name, **options))
    return reply


def peering_calls(context: Context) -> dict[str, Method]:
    """Return the handlers of the calls about peers, by method."""

    def method(reply: Message[R], read: Callable[[Context, _Subject, dict[str, Any]], Awaitable[R]]) -> Method:
        async def answer(subject: _Subject, call: Call) -> R:
            try:
                result = await read(context, subject, _query_options(call))
            except RpcError as error:
                if isinstance(error, PeeringDisabled):  # Client agents treat this code as an empty result.
                    raise CallError(Code.FAILED_PRECONDITION, error.text) from None
                raise CallError(
                    Code.UNKNOWN if isinstance(error, AccessDenied) else Code.UNAVAILABLE, error.text
                ) from None
            call.send_metadata({"index": str(result.index), "knownleader": str(result.known_leader).lower()})
            return result

        return unary(_SERVICE if read is _list_bundles else _SUBJECT, reply, answer)

    def write(name: str, request: Message[Any], reply: Message[Any] = EMPTY) -> Method:
        async def answer(args: Any, call: Call) -> Any:
            try:
                return await context.call(name, msgspec.structs.replace(args, token=call.token)) or Empty()
            except WrongPeeringSecret as error:
                raise call_error(error, Code.PERMISSION_DENIED) from None
            except SecretExchangeFailed as error:
                raise call_error(error, Code.UNAVAILABLE) from None

        return unary(request, reply, answer)

    return {
        f"{SERVICE}TrustBundleListByService": method(_BUNDLES, _list_bundles),
        f"{SERVICE}TrustBundleRead": method(_BUNDLES, _read_bundle),
        f"{SERVICE}PeeringList": method(_PEERINGS, _list_peerings),
        f"{SERVICE}PeeringRead": method(_PEERINGS.select("peerings"), _read_peering),
        f"{SERVICE}GenerateToken": write("Peering.GenerateToken", _GENERATE, _TOKEN),
        f"{SERVICE}Establish": write("Peering.Establish", _ESTABLISH),
        f"{SERVICE}PeeringDelete": write("Peering.Delete", _DELETE),
    }


def _query_options(call: Call) -> dict[str, Any]:
    """Decode the query options in a call's metadata. Raises CallError."""
    metadata = call.metadata
    try:
        return {
            "token": call.token,
            "min_query_index": int(metadata.get("min-query-index", "0")),
            "max_query_time": parse_duration(metadata.get("max-query-time", "0s")),
            "allow_stale": metadata.get("allow-stale") == "true",
            "datacenter": "",
        }
    except ValueError as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the options cannot be read: {error}") from None
