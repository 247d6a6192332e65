"""The mesh's certificate authority for clients without an agent: its roots, and signing."""

from model.codec.protobuf import TIMESTAMP, Message
from model.errors import ConnectDisabled, RpcError
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CARoot, CASignRequest, IndexedCARoots, IssuedCert
from rpc.grpc.server import Call, Method
from rpc.grpc.status import Code
from rpc.grpc.unary import EMPTY, Empty, call_error, unary
from server.endpoints.grpc.public import stream
from server.endpoints.mesh.connect_ca import roots
from server.query.context import Context

SERVICE = "/hashicorp.consul.connectca.ConnectCAService/"
_ROOT = Message(
    CARoot,
    id=1,
    name=2,
    serial_number=3,
    signing_key_id=4,
    root_cert=5,
    intermediate_certs=6,
    active=7,
    rotated_out_at=(8, TIMESTAMP),
)
_ROOTS = Message(IndexedCARoots, active_root_id=1, trust_domain=2, roots=(3, _ROOT))
_SIGN_REQUEST = Message(CASignRequest, csr=1)
_SIGN_RESPONSE = Message(IssuedCert, cert_pem=2)


def connect_ca_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""

    def watch_roots(_: Empty, watch: Watch) -> IndexedCARoots:
        if not context.connect_enabled:
            raise ConnectDisabled()
        return roots(context, DCSpecificRequest(), watch)

    async def sign(request: CASignRequest, call: Call) -> IssuedCert:
        args = CASignRequest(csr=request.csr, datacenter=context.datacenter, token=call.token)
        try:
            issued: IssuedCert = await context.call("ConnectCA.Sign", args)
        except RpcError as error:
            raise call_error(error, Code.INVALID_ARGUMENT) from None
        return issued

    return {
        f"{SERVICE}WatchRoots": stream(context, "ConnectCAService.WatchRoots", EMPTY, _ROOTS, watch_roots),
        f"{SERVICE}Sign": unary(_SIGN_REQUEST, _SIGN_RESPONSE, sign),
    }
