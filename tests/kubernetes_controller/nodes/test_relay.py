"""The relay between a node's Envoy and the servers."""

import asyncio
import socket
import uuid

import pytest

from kubernetes_controller.nodes import relay
from rpc.grpc import client
from rpc.grpc.status import CallError


async def test_a_server_that_hangs_is_left_for_the_next(monkeypatch):
    monkeypatch.setattr(client, "CONNECT_TIMEOUT", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as hanging:  # Only its kernel answers.
        servers, path = [f"127.0.0.1:{hanging.getsockname()[1]}", "127.0.0.1:0"], f"\0{uuid.uuid4()}"
        node = relay.XdsRelay(servers, None, "server")
        await node.listen(path)
        streams = await asyncio.open_unix_connection(path)
        envoy = client.ClientCall(*streams, client.ClientConnection(relay.XDS_METHOD, "localhost"))
        with pytest.raises(CallError, match="has not answered"):
            await envoy.receive()
        envoy.close()
    assert node.servers == servers[::-1]
