"""`watch`: prints a view of the cluster once, or runs a command after each change.

`agent.config.definitions.watch_types` defines the queries; this module runs them as blocking queries.
"""

import json
import signal
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

from agent.cli.child_process import StopRequested, build_command, extend_environment, handle_stop_signals
from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.process_tree import ProcessTree
from agent.config.definitions.watch_types import TYPES, InvalidWatch, WatchQuery, create_query, next_index
from eventloop.backoff import Backoff, quadratic
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import go_text

RETRY_INTERVAL = 5.0
MAX_RETRY_INTERVAL = 180.0
POLL_INTERVAL = 1.0
"""Seconds between requests whose responses have no index for blocking queries."""
FINISH_TIMEOUT = 5.0
"""Seconds that a handler gets to exit on its own after a stop signal."""


def _send_query(api: ApiClient, query: WatchQuery, index: int) -> tuple[Any, int]:
    response = api.request("GET", query.path, {**query.params, "index": index}).require(200, 404)
    return query.convert(json.loads(response.body) if response.status == 200 else None), response.last_index


def watch(flags: Flags) -> int:
    """Print the result of a query, or run a command after each change."""
    names = {name for _, parameter_names in TYPES.values() for name in parameter_names}
    parameters = {name: flags[name] for name in names if flags[name]}
    try:
        query = create_query(flags["type"], parameters)
    except InvalidWatch as error:
        return fail(str(error))
    api = create_client(flags)
    if not flags.arguments:
        try:
            result, _ = _send_query(api, query, 0)
        except (ApiError, ValueError) as error:
            return fail(f"Error querying Consul agent: {error}")
        print(json.dumps(result, indent=4, ensure_ascii=False))
        return 0
    try:
        with handle_stop_signals():
            return _run_on_changes(api, query, flags)
    except StopRequested:
        return 0


def _run_on_changes(api: ApiClient, query: WatchQuery, flags: Flags) -> int:
    """Run the command with each new result until it fails."""
    index, backoff = 0, Backoff(RETRY_INTERVAL, MAX_RETRY_INTERVAL, growth=quadratic)
    last: Any = _run_on_changes  # Sentinel: differs from every result.
    while True:
        try:
            result, reply_index = _send_query(api, query, index)
        except (ApiError, ValueError) as error:
            pause = backoff.next_delay()
            print(f"Watch (type: {flags['type']}) errored: {error}, retry in {pause:g}s", file=sys.stderr, flush=True)
            time.sleep(pause)
            index = 0
            continue
        backoff.reset()
        index = next_index(index, reply_index, query.resets)
        if not reply_index:
            time.sleep(POLL_INTERVAL)
        if result == last:
            continue
        last = result
        data = json.dumps(result, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
        try:
            code = _run_handler(build_command(flags.arguments, flags["shell"]), reply_index, data)
        except OSError as error:
            return fail(f"Error executing handler: {go_text(error, 'fork/exec')}")
        if code:
            return fail(f"Error executing handler: exit status {code}")


def _run_handler(command: list[str], index: int, data: bytes) -> int:
    """Run a command with `data` on its standard input; returns its exit code. Raises OSError, StopRequested."""
    tree = ProcessTree()
    environment = extend_environment({"CONSUL_INDEX": str(index), tree.variable: "true"})
    process = subprocess.Popen(command, stdin=subprocess.PIPE, env=environment, process_group=0)
    try:
        tree.group = process.pid
        tree.set_root(process.pid)
        process.communicate(data)
    except StopRequested:
        # Each further signal skips one wait.
        with suppress(subprocess.TimeoutExpired, StopRequested):
            process.wait(FINISH_TIMEOUT)
        try:
            tree.terminate()
        except StopRequested:
            tree.send_signal(signal.SIGKILL)
        raise
    return process.returncode
