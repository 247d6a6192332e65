"""A gRPC server's connection with an h2 client, without sockets."""

from h2.config import H2Configuration
from h2.connection import H2Connection

from rpc.grpc.connection import Connection

HEAD = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/a.B/C"),
    (":authority", "a"),
    ("content-type", "application/grpc"),
    ("x-consul-token", "t"),
]


def connected() -> tuple[H2Connection, Connection]:
    client, server = H2Connection(H2Configuration(client_side=True)), Connection()
    client.initiate_connection()
    assert server.receive(client.data_to_send()) == []
    client.receive_data(server.output())
    return client, server
