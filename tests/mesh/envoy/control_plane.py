"""A small ADS server for tests of the resources themselves: every Envoy gets what is set for its node, whole."""

import queue
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.resource import ORDER, Resources

_METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"


class _Stream:
    """One Envoy's subscriptions."""

    def __init__(self, plane: "ControlPlane", requests: Iterator[Any]) -> None:
        self._plane = plane
        self.events: queue.Queue[Any] = queue.Queue()
        self.names: dict[str, list[str]] = {}
        self.sent: dict[str, dict[str, str]] = {}
        self.answered: dict[str, dict[str, str]] = {}
        """By type: the versions in the last response that the Envoy has accepted or rejected."""
        self._unanswered: dict[str, dict[str, str]] = {}
        self.node = ""
        threading.Thread(target=self._read, args=(requests,), daemon=True).start()

    def _read(self, requests: Iterator[Any]) -> None:
        try:
            for request in requests:
                self.events.put(request)
        except grpc.RpcError:
            pass
        self.events.put(None)

    def answers(self) -> Iterator[Any]:
        number = 0
        while (event := self.events.get()) is not None:
            kinds = list(ORDER)
            if event != "changed":
                self.node = self.node or event.node.id
                self._plane.streams[self.node] = self
                if event.HasField("error_detail"):
                    self._plane.refused.append(event.error_detail.message)
                kind, names = event.type_url, list(event.resource_names)
                if event.response_nonce in self._unanswered:
                    self.answered[kind] = self._unanswered.pop(event.response_nonce)
                if self.names.get(kind) != names:
                    self.sent.pop(kind, None)
                self.names[kind] = names
                kinds = [kind]
            for kind in kinds:
                found = self._plane.resources.get(self.node, {}).get(kind, {})
                wanted = {
                    name: one for name, one in found.items() if not self.names.get(kind) or name in self.names[kind]
                }
                versions = {name: one.version for name, one in wanted.items()}
                if kind not in self.names or self.sent.get(kind) == versions:
                    continue
                self.sent[kind] = versions
                number += 1
                self._unanswered[str(number)] = versions
                bodies = [discovery_pb2.Resource.FromString(one.encoded).resource for one in wanted.values()]
                yield discovery_pb2.DiscoveryResponse(
                    type_url=kind, version_info=str(number), nonce=str(number), resources=bodies
                )


class ControlPlane:
    """Serves `resources` by node ID; `refused` has the reasons that Envoys gave for rejecting some."""

    def __init__(self) -> None:
        self.resources: dict[str, Resources] = {}
        self.streams: dict[str, _Stream] = {}
        self.refused: list[str] = []
        self._server = grpc.server(ThreadPoolExecutor(32))
        self._server.add_generic_rpc_handlers((_Handler(self),))
        self.port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()

    def set(self, node: str, resources: Resources) -> None:
        """Give a node other resources from now on."""
        self.resources[node] = resources
        if node in self.streams:
            self.streams[node].events.put("changed")

    def has_answered(self, node: str, kind: str, names: Iterable[str]) -> bool:
        """Return whether a node has accepted or rejected the current versions of some resources."""
        answered = self.streams[node].answered.get(kind, {}) if node in self.streams else {}
        return all(answered.get(name) == self.resources[node][kind][name].version for name in names)

    def stop(self) -> None:
        """End all streams."""
        self._server.stop(None)


class _Handler(grpc.GenericRpcHandler):  # type: ignore[misc]
    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane

    def service(self, details: Any) -> Any:
        if details.method != _METHOD:
            return None
        return grpc.stream_stream_rpc_method_handler(
            lambda requests, _: _Stream(self._plane, requests).answers(),
            request_deserializer=discovery_pb2.DiscoveryRequest.FromString,
            response_serializer=discovery_pb2.DiscoveryResponse.SerializeToString,
        )
