"""The gRPC call with which Consul's client agents transfer leadership."""

from model.codec.protobuf import Message
from model.structs.operator import TransferLeaderRequest, TransferLeaderResponse
from rpc.grpc.server import Call, Method
from rpc.grpc.unary import unary
from server.query.context import Context

METHOD = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"
_REQUEST = Message(TransferLeaderRequest, id=1)
_RESPONSE = Message(TransferLeaderResponse, success=1)


def operator_calls(context: Context) -> dict[str, Method]:
    """Return the method by its name."""

    async def transfer(request: TransferLeaderRequest, call: Call) -> TransferLeaderResponse:
        args = TransferLeaderRequest(id=request.id, token=call.token)
        reply: TransferLeaderResponse = await context.call("Operator.TransferLeader", args)
        return reply

    return {METHOD: unary(_REQUEST, _RESPONSE, transfer)}
