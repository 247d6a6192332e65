"""The mesh's certificate authority for clients without an agent: its roots, and signing."""

from model.codec.protobuf import bytes_field, int_field, repeated_string_field, string_field
from model.errors import RpcError
from model.go.time import GoTime
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CARoot, CASignRequest, IndexedCARoots
from rpc.grpc.server import Method
from rpc.grpc.status import Code
from rpc.grpc.unary import Request, call_error, unary
from server.endpoints.grpc.public import stream
from server.endpoints.mesh.connect_ca import roots
from server.query.context import Context

SERVICE = "/hashicorp.consul.connectca.ConnectCAService/"


def connect_ca_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""

    def watch_roots(request: Request, watch: Watch) -> bytes:
        return encode_roots(roots(context, DCSpecificRequest(), watch))

    async def sign(request: Request) -> bytes:
        args = CASignRequest(csr=request.text(1), datacenter=context.datacenter, token=request.token)
        try:
            issued = await context.call("ConnectCA.Sign", args)
        except RpcError as error:
            raise call_error(error, Code.INVALID_ARGUMENT) from None
        return string_field(2, issued.cert_pem)

    return {
        f"{SERVICE}WatchRoots": stream(context, "ConnectCAService.WatchRoots", watch_roots),
        f"{SERVICE}Sign": unary(sign),
    }


def encode_roots(reply: IndexedCARoots) -> bytes:
    """Return a `WatchRootsResponse`."""
    return (
        string_field(1, reply.active_root_id)
        + string_field(2, reply.trust_domain)
        + b"".join(bytes_field(3, _encode_root(root)) for root in reply.roots or ())
    )


def _encode_root(root: CARoot) -> bytes:
    return b"".join(
        (
            string_field(1, root.id),
            string_field(2, root.name),
            int_field(3, root.serial_number),
            string_field(4, root.signing_key_id),
            string_field(5, root.root_cert),
            repeated_string_field(6, root.intermediate_certs),
            int_field(7, root.active),
            bytes_field(8, _encode_time(root.rotated_out_at)),
        )
    )


def _encode_time(time: GoTime) -> bytes:
    """Return a `Timestamp`."""
    return int_field(1, time.seconds) + int_field(2, time.nanoseconds)
