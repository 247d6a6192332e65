"""The stream that a gRPC program's command keeps to its agent."""

import pytest
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest

from connect_proxy.proxyless.resuming_call import ResumingCall
from mesh.envoy.resource import CLUSTER, LISTENER
from rpc.grpc.status import CallError, Code


class Connection:
    def __init__(self, *results):
        self.results, self.requests, self.is_closed = list(results), [], False

    def send(self, message):
        self.requests.append(DiscoveryRequest.FromString(message))

    async def receive(self):
        if isinstance(result := self.results.pop(0), Code):
            raise CallError(result, "the end")
        return result

    def close(self):
        self.is_closed = True


async def test_a_new_connection_gets_the_last_subscriptions_without_verdicts():
    first, second = connections = [Connection(b"1", Code.UNAVAILABLE), Connection(b"2", Code.RESOURCE_EXHAUSTED)]

    async def connect():
        return connections.pop(0)

    call, node = ResumingCall(connect), {"id": "web", "user_agent_name": "gRPC Go"}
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


@pytest.mark.parametrize(("size", "reason"), [(1, "not a DiscoveryRequest"), (1 << 20, "must not exceed")])
def test_an_invalid_request_is_refused(size, reason):
    with pytest.raises(CallError, match=reason):
        ResumingCall(None).send(b"\xff" * size)
