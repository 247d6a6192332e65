"""The port for Prometheus (`ports.metrics`). It is open to the network, so it offers a few reads and nothing else."""

from collections.abc import Awaitable

import msgspec

from agent.config.settings import UnixSockets
from agent.http.routing import TEXT, ApiResponse, find_token
from agent.http.transport.client_limits import ConnectionLimiter
from agent.http.transport.fast_path import Connections, Incoming, Outgoing, Respond
from agent.http.transport.handover import create_fallback
from agent.http.transport.listeners import Listening
from model.acl.authorizer import ANONYMOUS_SECRET
from model.scrapes import AGENT_PATH, ENVOYS_PATH, HOST_TARGETS_PATH, POD_TARGETS_PATH, TARGETS_PATH, TRAFFIC_PATH

MAX_HEAD = 16 << 10
MAX_CONNECTIONS_PER_CLIENT = 16
_API_TARGETS = {
    AGENT_PATH: "/v1/agent/metrics/prometheus",
    TARGETS_PATH: "/v1/agent/metrics/targets",
    TRAFFIC_PATH: "/v1/traffic/metrics?ns=*",
    ENVOYS_PATH: "/v1/agent/metrics/envoys",
    HOST_TARGETS_PATH: "/v1/agent/metrics/targets?of=envoys",
    POD_TARGETS_PATH: "/v1/agent/metrics/targets?of=pods",
}
_NOT_FOUND = f"This port serves only GET {', '.join(_API_TARGETS)}\n".encode()


class MetricsPort:
    """Passes scrapes on to the API's `respond`. Its connections and buffers do not count towards the API's limits."""

    def __init__(self, respond: Respond) -> None:
        self._respond_with_api = respond
        clients = ConnectionLimiter(MAX_CONNECTIONS_PER_CLIENT)
        self._connections = Connections(self._respond, lambda body, _: body, create_fallback, MAX_HEAD, clients)
        self._listening = Listening(self._connections, UnixSockets(), {})

    async def listen(self, address: str, port: int) -> None:
        """Listen at an IP address. Raises OSError."""
        await self._listening.listen(address, port)

    async def stop(self, timeout: float) -> None:
        """Close the port; responses in progress get `timeout` seconds."""
        self._listening.close()
        await self._connections.close(timeout)

    def _respond(self, request: Incoming) -> Awaitable[Outgoing]:
        target = _API_TARGETS.get(request.target)
        if target is None or request.method != "GET":
            return _refuse()
        headers = {
            # The agent's default token is for the programs on its own host.
            "X-Consul-Token": find_token({}, request.headers) or ANONYMOUS_SECRET,
            "Accept-Encoding": request.headers.get("Accept-Encoding", ""),
        }
        return self._respond_with_api(msgspec.structs.replace(request, target=target, headers=headers))


async def _refuse() -> Outgoing:
    return Outgoing(ApiResponse(_NOT_FOUND, 404, TEXT), {"Content-Type": TEXT}, False)
