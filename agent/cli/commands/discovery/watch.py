"""`watch`: prints a view of the cluster once, or runs a command after each change."""

import json
import signal
import subprocess
import sys
import time
from contextlib import suppress

from agent.cli.child_process import (
    StopRequested,
    build_command,
    describe_exit,
    extend_environment,
    handle_stop_signals,
    has_terminal,
)
from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail, format_go_json
from agent.cli.process_tree import ProcessTree
from agent.config.definitions.watch_types import InvalidWatch, WatchQuery, create_query
from agent.watches.watch import Outcome, Watch
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import go_text

FINISH_TIMEOUT = 5.0
"""Seconds that a handler gets to exit on its own after a stop signal."""
_QUERY_FLAGS = ("filter", "key", "name", "passingonly", "prefix", "service", "state", "tag")


def watch(flags: Flags) -> int:
    """Print the result of a query, or run a command after each change."""
    if flags["type"] in ("agent_service", "connect_leaf", "connect_roots"):
        return fail(f"Type {flags['type']} is not supported in the CLI tool")
    try:
        query = create_query(flags["type"], {name: flags[name] for name in _QUERY_FLAGS if flags[name]})
    except InvalidWatch as error:
        return fail(str(error))
    api = create_client(flags)
    if not flags.arguments:
        outcome = _poll(api, query.path, Watch(query))
        if outcome.error:
            return fail(f"Error querying Consul agent: {outcome.error}")
        print(format_go_json(json.loads(outcome.data), 4))
        return 0
    try:
        with handle_stop_signals():
            api.request("GET", "/v1/status/leader")  # Without this, a wrong address would be retried forever.
            return _run_on_changes(api, query, flags)
    except StopRequested:
        return 0


def _poll(api: ApiClient, path: str, state: Watch) -> Outcome:
    try:
        response = api.request("GET", path, state.params).require(200, 404)
    except ApiError as error:
        return state.on_error(str(error))
    return state.on_response(response.status, response.body, response.last_index)


def _run_on_changes(api: ApiClient, query: WatchQuery, flags: Flags) -> int:
    """Run the command with each new result until it fails."""
    state = Watch(query)
    while True:
        error, data, index, pause = _poll(api, query.path, state)
        if error:
            print(f"Watch (type: {flags['type']}) errored: {error}, retry in {pause:g}s", file=sys.stderr, flush=True)
        if data:
            try:
                code = _run_handler(build_command(flags.arguments, flags["shell"]), index, data)
            except OSError as failure:
                return fail(f"Error executing handler: {go_text(failure, 'fork/exec')}")
            if code:
                return fail(f"Error executing handler: {describe_exit(code)}")
        time.sleep(pause)


def _run_handler(command: list[str], index: int, data: bytes) -> int:
    """Run a command with `data` on its standard input; returns its exit code. Raises OSError, StopRequested."""
    tree = ProcessTree()
    environment = extend_environment({"CONSUL_INDEX": str(index), tree.variable: "true"})
    group = None if has_terminal() else 0  # In another group, it could not prompt, and would miss a hangup.
    process = subprocess.Popen(command, stdin=subprocess.PIPE, env=environment, process_group=group, close_fds=False)
    try:
        if group is not None:
            tree.group = process.pid
        tree.set_root(process.pid)
        process.communicate(data)
    except StopRequested as stop:
        if stop.args[0] == signal.SIGINT:
            tree.send_signal(signal.SIGINT)
        # Each further signal skips one wait.
        with suppress(subprocess.TimeoutExpired, StopRequested):
            process.wait(FINISH_TIMEOUT)
        try:
            tree.terminate()
        except StopRequested:
            tree.send_signal(signal.SIGKILL)
        raise
    return process.returncode
