"""The relay between a node's Envoy and the servers."""

import asyncio
import contextlib
import socket
import uuid

import pytest

from kubernetes_controller.nodes import relay
from mesh import pod_proxies
from rpc.grpc import client
from rpc.grpc.server import GrpcServer, coroutine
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


async def test_notices_do_not_reach_envoy():
    async def respond(request, call):
        assert pod_proxies.NOTICES_HEADER in call.metadata
        for response in (pod_proxies.encode_refusals(["web"]), b"\0{", b"for Envoy"):
            call.send(response)

    server, refused, path = GrpcServer({pod_proxies.METHOD: coroutine(respond)}), [], f"\0{uuid.uuid4()}"
    listener = await asyncio.get_running_loop().create_server(server.make_protocol, "127.0.0.1", 0)
    await relay.XdsRelay([f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"], None, "", refused.extend).listen(path)
    streams = await asyncio.open_unix_connection(path)
    envoy = client.ClientCall(*streams, client.ClientConnection(relay.XDS_METHOD, "localhost"))
    with contextlib.closing(envoy), contextlib.closing(listener), contextlib.closing(server):
        assert (await envoy.receive(), refused) == (b"for Envoy", ["web"])
