"""Runs the watches of configuration files: each repeats its query and calls its handler after changes."""

import asyncio
import contextlib
import json
import logging
import signal
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote, urlencode

from agent.config.definitions.watch_types import next_index
from agent.config.definitions.watches import HttpHandler, ScriptHandler, WatchDefinition, parse_watch
from agent.config.urls import strip_credentials
from eventloop.backoff import Backoff, quadratic
from eventloop.programs import Program, run_program
from eventloop.tasks import Tasks
from http_client.client import send
from http_client.request import Request, Tls
from http_client.response import ExchangeError
from rpc.contexts import client_context, skip_verification

log = logging.getLogger("lictor.agent.watch")

RETRY_INTERVAL = 5.0
MAX_RETRY_INTERVAL = 180.0
POLL_INTERVAL = 1.0
"""Seconds between requests whose responses have no index for blocking queries."""
MAX_OUTPUT = 4096
"""Maximum bytes of a handler's output that are logged."""
KILL_TIMEOUT = 1.0
"""Seconds for which a handler may run after a termination signal."""

SendQuery = Callable[[str, str], Awaitable[tuple[int, bytes, int]]]
"""`(path with query, token) -> (status, body, index)`: sends a GET to this agent."""


class WatchRunner:
    """The running watches of an agent. `ask` sends a request to its API."""

    def __init__(self, ask: SendQuery) -> None:
        self._send_query = ask
        self._tasks = Tasks(log)

    def reload(self, definitions: list[dict[str, Any]]) -> None:
        """Replace the running watches. Raises InvalidWatch for an invalid definition."""
        parsed = [parse_watch(raw) for raw in definitions]
        self._tasks.cancel()
        for watch in parsed:
            self._tasks.run(f"the watch of type {watch.kind}", self._run_watch(watch))

    async def stop(self) -> None:
        """Cancel all watches and their running handlers, and wait until they have ended."""
        await self._tasks.close()

    async def _run_watch(self, watch: WatchDefinition) -> None:
        index, backoff = 0, Backoff(RETRY_INTERVAL, MAX_RETRY_INTERVAL, growth=quadratic)
        last: Any = self  # Sentinel: differs from every result.
        while True:
            try:
                status, body, reply_index = await self._send_query(compose_target(watch, index), watch.token)
                if status not in (200, 404):
                    text = body.decode("utf-8", "replace").strip()
                    raise ValueError(f"Unexpected response code: {status} ({text[:200]})")
                result = watch.query.convert(json.loads(body) if status == 200 else None)
            except (ValueError, LookupError, TypeError) as error:
                pause = backoff.next_delay()
                log.error("Watch errored: type=%s error=%s retry=%gs", watch.kind, error, pause)
                await asyncio.sleep(pause)
                index = 0
                continue
            backoff.reset()
            index = next_index(index, reply_index, watch.query.resets)
            if not reply_index:
                await asyncio.sleep(POLL_INTERVAL)
            if result == last:
                continue
            last = result
            data = json.dumps(result, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace") + b"\n"
            await run_handler(watch, data, reply_index)


def compose_target(watch: WatchDefinition, index: int) -> str:
    """Return the path and query of a watch's next request."""
    params: list[tuple[str, str]] = []
    for name, value in watch.query.params.items():
        if value is True:
            params.append((name, ""))
        elif value not in (None, False):
            params.extend((name, item) for item in (value if isinstance(value, list) else [str(value)]))
    if watch.datacenter:
        params.append(("dc", watch.datacenter))
    if watch.namespace:
        params.append(("ns", watch.namespace))
    if index:
        params.append(("index", str(index)))
    return quote(watch.query.path) + (f"?{urlencode(params)}" if params else "")


async def run_handler(watch: WatchDefinition, data: bytes, index: int) -> None:
    """Pass a result to a watch's handler; errors are logged."""
    handler = watch.handler
    try:
        if isinstance(handler, HttpHandler):
            await _post_result(handler, data, index)
        else:
            await _run_script(handler, data, index)
    except (OSError, ExchangeError, ValueError) as error:
        log.error("Failed to run watch handler: type=%s error=%s", watch.kind, str(error) or "timeout")


async def _run_script(handler: ScriptHandler, data: bytes, index: int) -> None:
    words = ["/bin/sh", "-c", handler.command[0]] if handler.shell else list(handler.command)
    async with run_program(words, data, {"CONSUL_INDEX": str(index)}) as program:
        try:
            output, dropped = bytearray(), 0
            while chunk := await program.output.read(65536):
                room = MAX_OUTPUT - len(output)
                output += chunk[:room]
                dropped += max(0, len(chunk) - max(room, 0))
            code = await program.wait()
        finally:
            if program.exit_code is None:
                await _terminate(program)
    if output:
        suffix = f" ... {dropped} bytes more" if dropped else ""
        log.debug("watch handler output: %s%s", output.decode("utf-8", "replace").rstrip(), suffix)
    if code:
        log.error("Failed to run watch handler: error=exit status %d", code)


async def _terminate(program: Program) -> None:
    """Give a handler and its child processes a moment to exit before they are killed."""
    program.signal_group(signal.SIGTERM)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(KILL_TIMEOUT):
            await program.wait()


async def _post_result(handler: HttpHandler, data: bytes, index: int) -> None:
    headers = [*handler.headers, ("X-Consul-Index", str(index))]
    if not any(name.lower() == "content-type" for name, _ in handler.headers):
        headers.append(("Content-Type", "application/json"))
    tls = None
    if not handler.verify:
        tls = Tls(client_context())
        skip_verification(tls.context)
    async with (
        asyncio.timeout(handler.timeout),
        send(Request(handler.method, handler.url, headers, data), tls) as response,
    ):
        body = await response.read_prefix(MAX_OUTPUT)
        if not 200 <= response.status < 300:
            url, message = strip_credentials(handler.url).partition("?")[0], body.decode("utf-8", "replace").strip()
            raise ValueError(f"{url} answered {response.status}: {message}")
        log.debug("http watch handler output: %s", body.decode("utf-8", "replace").rstrip())
