"""Joins a gRPC program with its record in the monitor, and closes the servers of one whose token is refused."""

import asyncio
import random
from collections.abc import Mapping, Sequence

from agent.proxies.monitoring.links import UP_TO_DATE, Observation, Progress, observe_refusal, observe_snapshot
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.states import Delivery
from agent.proxyless.listeners import ListenerKey, plan_listener
from agent.proxyless.program import OUTDATED, GrpcProgram
from agent.proxyless.streams import decode_request
from mesh.envoy.retention.excess import ListenerRules
from mesh.proxyless.bootstrap import SERVER_PREFIX
from mesh.proxyless.resources import ListenerResources
from mesh.proxyless.stream import WorldStream
from rpc.grpc.server import Call
from rpc.grpc.status import CallError

CLOSING_TIME = 2.0
"""Seconds for which a refused stream stays open to deliver the denials."""


class ProgramLink:
    """Implements `agent.proxies.monitoring.links.ProxyLink`."""

    def __init__(self, program: GrpcProgram) -> None:
        self._program = program
        self._progress = Progress()
        self.refusal = ""

    @property
    def handles(self) -> Sequence[ProxySnapshotHandle]:
        return list(self._program.handles)

    def observe(self, now: float) -> Observation:
        if self.refusal:
            return observe_refusal(self.refusal)
        program = self._program
        observations = [observe_snapshot(handle, now) for handle in program.handles]
        stalled = [item for item in observations if item.delivery is Delivery.STALLED]
        composed = next((item for item in (*stalled, *observations) if item is not UP_TO_DATE), UP_TO_DATE)
        rejection = next((reason for stream in program.streams for reason in stream.rejections.values()), "")
        if rejection and not stalled:
            return Observation(composed.standing, Delivery.REJECTED, f"gRPC rejects a resource: {rejection}")
        return self._progress.observe(composed, program.is_delivered, program.answers, now)

    def list_rules(self) -> ListenerRules | None:
        return self._program.acknowledged_rules

    def close_listeners(self, ports: Mapping[str, int]) -> None:
        self._program.close_servers(frozenset(ports.values()))


class ClosingStream:
    """The xDS stream of a refused program. It gets nothing but rules that deny all calls to some servers."""

    def __init__(self, call: Call, monitor: ProxyMonitor, record: ProxyRecord, error: CallError) -> None:
        self._call, self._monitor, self._record, self._error = call, monitor, record, error
        self._world = WorldStream(random.getrandbits(48))
        self._library = ""
        self._ports: set[int] = set()
        self._timer = asyncio.get_running_loop().call_later(CLOSING_TIME, call.finish, error.code, error.text)

    def on_message(self, message: bytes) -> None:
        """Handle a request."""
        request = decode_request(message)
        self._library = self._library or request.node.user_agent_name
        self._world.receive(request)
        if self._ports and self._world.is_acknowledged:
            self._monitor.note_refusal(self._record, observe_refusal(self._error.text).reason, self._ports)
        closed = {name: resources for name in self._world.listeners if (resources := self._close(name)) is not None}
        # Node's library has the rules in the listener. A response with that takes the stream's other listeners away.
        others = {} if "Node" in self._library and closed else dict.fromkeys(self._world.listeners)
        for response in self._world.responses(others | closed):
            self._call.send(response)

    def _close(self, name: str) -> ListenerResources | None:
        try:
            plan = (
                plan_listener(ListenerKey(name, library=self._library), ()) if name.startswith(SERVER_PREFIX) else None
            )
        except ValueError:
            return None
        if plan is None or plan.port is None or plan.port not in self._record.closed.values():
            return None
        self._ports.add(plan.port)
        return plan.close(OUTDATED)

    def on_half_close(self) -> None:
        """End the stream, as the program has."""
        self._call.finish()

    def on_close(self) -> None:
        """Stop the timer."""
        self._timer.cancel()
