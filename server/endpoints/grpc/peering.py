"""The peering gRPC calls that Consul's client agents make: for their proxies, and for `consul peering list`.

Each call is the ordinary read with the query options in the call's metadata, so it can block for a change like any
other.
"""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from model.codec.protobuf import Message
from model.errors import AccessDenied, PeeringDisabled, RpcError
from model.go.durations import parse_duration
from model.kinds import ServiceKind
from model.structs.messages.peering_messages import BUNDLE, PEERING
from model.structs.peering import IndexedPeerings, IndexedTrustBundles, PeeringQuery
from rpc.grpc.server import Call, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import unary
from server.query.context import Context

SERVICE = "/hashicorp.consul.internal.peering.PeeringService/"

R = TypeVar("R")


class _Subject(NamedTuple):
    """What a call asks about: a peer, or a service with its kind and namespace."""

    name: str = ""
    kind: str = ""
    namespace: str = ""


_SUBJECT = Message(_Subject, name=1, kind=4)
_SERVICE = _SUBJECT.extend(namespace=2)  # In the calls about a peer, that number is the partition.
# A reply with a single bundle or peering has the same bytes as a list of one.
_BUNDLES = Message(IndexedTrustBundles, index=1, bundles=(2, BUNDLE))
_PEERINGS = Message(IndexedPeerings, peerings=(1, PEERING), index=2)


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
                return await read(context, subject, _query_options(call))
            except RpcError as error:
                if isinstance(error, PeeringDisabled):  # Client agents treat this code as an empty result.
                    raise CallError(Code.FAILED_PRECONDITION, error.text) from None
                raise CallError(
                    Code.UNKNOWN if isinstance(error, AccessDenied) else Code.UNAVAILABLE, error.text
                ) from None

        return unary(_SERVICE if read is _list_bundles else _SUBJECT, reply, answer)

    return {
        f"{SERVICE}TrustBundleListByService": method(_BUNDLES, _list_bundles),
        f"{SERVICE}TrustBundleRead": method(_BUNDLES, _read_bundle),
        f"{SERVICE}PeeringList": method(_PEERINGS, _list_peerings),
        f"{SERVICE}PeeringRead": method(_PEERINGS.select("peerings"), _read_peering),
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
