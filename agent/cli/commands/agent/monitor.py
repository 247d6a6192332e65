"""`monitor`: streams the agent's log."""

from agent.cli.child_process import StopRequested, handle_stop_signals
from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from http_client.api.protocol import ApiError


def monitor(flags: Flags) -> int:
    """Print the log until a signal arrives; returns 1 when the agent ends the stream."""
    limit_arguments(flags)
    params = {"loglevel": flags["log-level"], "logjson": flags["log-json"] or flags["format"] == "json"}
    api = create_client(flags, timeout=None)  # A log can be silent for days.
    has_started = False
    try:
        with handle_stop_signals(), api.stream("/v1/agent/monitor", params) as response:
            has_started = True
            while line := response.readline():
                print(line.decode("utf-8", "replace"), end="", flush=True)
    except StopRequested:
        return 0
    except ApiError:
        if not has_started:
            raise
    return fail("Remote side ended the monitor! The agent has stopped, or the connection was lost.")
