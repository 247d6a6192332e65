"""The stream that a gRPC program's command keeps to its agent."""

import asyncio
import tempfile

import msgspec
import pytest
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest

from connect_proxy.proxyless.directory import ProgramDirectory
from connect_proxy.proxyless.link import AgentAccess, ProgramLink
from connect_proxy.proxyless.resuming_call import ResumingCall
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.proxyless.bootstrap import WRITTEN_ROOTS, ProgramCredentials, Subject
from mesh.services.native import DISCOVERY_METHOD
from rpc.grpc.client import ClientCall, ClientConnection
from rpc.grpc.status import CallError, Code


class Connection:
    def __init__(self, *results):
        self.results, self.requests, self.is_closed = list(results), [], False

    def send(self, message):
        self.requests.append(DiscoveryRequest.FromString(message))

    async def receive(self):
        if not self.results:
            await asyncio.Event().wait()
        if isinstance(result := self.results.pop(0), Code):
            raise CallError(result, "the end")
        return result

    def keep_alive(self):
        pass

    def close(self):
        self.is_closed = True


async def test_a_new_connection_gets_the_last_subscriptions_without_verdicts():
    first, second = connections = [Connection(b"1", Code.UNAVAILABLE), Connection(b"2", Code.RESOURCE_EXHAUSTED)]

    async def connect():
        return connections.pop(0)

    call, node = ResumingCall(connect, pytest.fail), {"id": "web", "user_agent_name": "gRPC Go"}
    listeners = {"type_url": LISTENER, "resource_names": ["a", "b"], "version_info": "7"}
    requests = [
        DiscoveryRequest(type_url=LISTENER, resource_names=["a"], node=node),
        DiscoveryRequest(type_url=CLUSTER),
        DiscoveryRequest(type_url="unknown"),
        DiscoveryRequest(**listeners, response_nonce="8", error_detail={"message": "invalid"}),
    ]
    call.send(requests[0].SerializeToString())
    assert await call.receive() == b"1"
    for request in requests[1:]:
        call.send(request.SerializeToString())
    assert await call.receive() == b"2"
    assert first.requests == requests and first.is_closed
    assert second.requests == [DiscoveryRequest(**listeners, node=node), DiscoveryRequest(type_url=CLUSTER, node=node)]
    with pytest.raises(CallError, match="the end"):
        await call.receive()


async def test_each_connection_learns_of_the_written_roots_after_the_librarys_first_request():
    first, second = connections = [Connection(b"1", Code.UNAVAILABLE), Connection(b"2")]

    async def connect():
        return connections.pop(0)

    call, request = ResumingCall(connect, pytest.fail), DiscoveryRequest(type_url=LISTENER, resource_names=["a"])
    none, one = (DiscoveryRequest(type_url=WRITTEN_ROOTS, version_info=count) for count in "01")
    call.report_roots(0)
    assert await call.receive() == b"1"
    call.send(request.SerializeToString())
    call.report_roots(1)
    assert await call.receive() == b"2"
    assert (first.requests, second.requests) == ([request, none, one], [request, one])


async def test_the_command_reports_each_failure_of_either_stream_once_and_its_end(monkeypatch, capsys):
    credentials = msgspec.json.encode(ProgramCredentials("", "", {}))
    results = ["closed", "reset", "closed", credentials, *[Code.INTERNAL] * 3, b"rules"]

    async def start_call(*_, **__):
        if isinstance(result := results.pop(0), str):
            raise CallError(Code.UNAVAILABLE, result)
        return Connection(result)

    monkeypatch.setattr("connect_proxy.proxyless.link.start_call", start_call)
    with tempfile.TemporaryDirectory() as folder:
        directory = ProgramDirectory(folder)
        link = ProgramLink(AgentAccess(["agent"], None, "", ""), Subject("web"), directory)
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(link.run())
            await link.is_ready.wait()
            streams = await asyncio.open_unix_connection(directory.socket)
            program = ClientCall(*streams, ClientConnection(DISCOVERY_METHOD, "localhost", 100, None))
            assert await program.receive() == b"rules"
            program.close()
            task.cancel()
    assert capsys.readouterr().err.splitlines() == [
        "lictor: no updates from the agent, waiting: closed",
        "lictor: no updates from the agent, waiting: reset",
        "lictor: connected to the agent",
        "lictor: an xDS stream to the agent fails, and the program keeps its last rules: the end",
        "lictor: an xDS stream to the agent works again",
    ]


@pytest.mark.parametrize(("size", "reason"), [(1, "not a DiscoveryRequest"), (1 << 20, "must not exceed")])
def test_an_invalid_request_is_refused(size, reason):
    with pytest.raises(CallError, match=reason):
        ResumingCall(None, None).send(b"\xff" * size)
