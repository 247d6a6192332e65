"""/v1/agent/monitor: streams the agent's log."""

from collections.abc import Awaitable, Callable

from agent.http.descriptions import Operation, Param, Raw
from agent.http.routing import TEXT, ApiRequest, ApiResponse, HttpError, route
from agent.telemetry.logs import LEVELS, subscribe_logs

CLIENT_CHECK_INTERVAL = 5.0
"""Seconds without a log line after which the client's connection is checked."""
MONITORS = 64
"""Maximum number of concurrent monitors."""
_open = 0


@route(
    "GET",
    "/v1/agent/monitor",
    Operation(
        query=(Param("loglevel", "Lowest level to show."), Param("logjson", "Lines of JSON.", "flag")),
        answer=Raw("text/plain", "Log lines, as an endless stream."),
    ),
)
async def monitor(request: ApiRequest) -> ApiResponse:
    """Stream log lines of `?loglevel=` (info) and above, with `?logjson` as JSON."""
    await request.require("agent", "read", request.agent.config.node_name)
    level = request.param("loglevel") or "INFO"
    if level.upper() not in LEVELS:
        raise HttpError(400, f"Unknown log level: {level}")
    _check_limit()
    as_json = request.has("logjson")

    async def send(write: Callable[[bytes], Awaitable[None]]) -> None:
        global _open
        _open += 1
        try:
            with subscribe_logs(level, as_json) as subscription:
                while True:
                    lines = await subscription.read_lines(CLIENT_CHECK_INTERVAL)
                    await write("".join(f"{line}\n" for line in lines).encode("utf-8", "replace"))
        finally:
            _open -= 1

    response = ApiResponse(b"", 200, TEXT)
    response.stream = send
    return response


def _check_limit() -> None:
    if _open >= MONITORS:
        raise HttpError(429, f"{MONITORS} clients are already monitoring the log")
