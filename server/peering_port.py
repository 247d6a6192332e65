"""The part of a server's gRPC port that peered clusters connect to."""

import ssl

from rpc.grpc.server import Call, Handler, Method
from rpc.grpc.status import CallError, Code

EXCHANGE = "/hashicorp.consul.internal.peerstream.PeerStreamService/ExchangeSecret"
STREAM = "/hashicorp.consul.internal.peerstream.PeerStreamService/StreamResources"
"""The calls that peers make."""


class PeerPort:
    """The methods and the certificate of the gRPC port for other clusters.

    Clients that request `server_name` get the certificate of `tls`. Only the leader accepts streams.
    """

    def __init__(self) -> None:
        self.server_name = ""
        self.tls: ssl.SSLContext | None = None
        self.methods: dict[str, Method] = {}

    @property
    def handlers(self) -> dict[str, Method]:
        """The methods of the port; each is forwarded to its current handler."""
        return {name: self._handler(name) for name in (EXCHANGE, STREAM)}

    def _handler(self, name: str) -> Method:
        def method(call: Call) -> Handler:
            handler_method = self.methods.get(name)
            if handler_method is None:
                # This code tells clients to try another server at once.
                raise CallError(Code.FAILED_PRECONDITION, "this server does not lead its cluster")
            return handler_method(call)

        return method
