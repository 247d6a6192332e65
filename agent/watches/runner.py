"""Runs the watches of configuration files: each repeats its query and calls its handler after changes."""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from agent.config.definitions.watches import HttpHandler, ScriptHandler, WatchDefinition, parse_watch
from agent.config.urls import strip_credentials
from agent.watches.watch import Watch
from eventloop.programs import Program, run_program
from eventloop.tasks import Tasks
from http_client.client import send
from http_client.request import Request, Tls
from http_client.response import ExchangeError
from model.go.errors import go_text
from model.operating_system import find_shell
from rpc.contexts import client_context, skip_verification

log = logging.getLogger("lictor.agent.watch")

MAX_REDIRECTS = 10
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
        self._handlers = Tasks(log)

    def reload(self, definitions: list[dict[str, Any]]) -> None:
        """Replace the watches, and let running handlers finish. Raises InvalidWatch for an invalid definition."""
        parsed = [parse_watch(raw) for raw in definitions]
        self._tasks.cancel()
        for watch in parsed:
            self._tasks.run(f"the watch of type {watch.kind}", self._run_watch(watch))

    async def stop(self) -> None:
        """Cancel all watches and their running handlers, and wait until they have ended."""
        await self._tasks.close()
        await self._handlers.close()

    async def _run_watch(self, definition: WatchDefinition) -> None:
        watch = Watch(definition.query)
        while True:
            try:
                token = definition.token or _read_environment_token()
                outcome = watch.on_response(*await self._send_query(compose_target(definition, watch.params), token))
            except (OSError, ValueError) as error:
                outcome = watch.on_error(go_text(error))
            if outcome.error:
                log.error("Watch errored: type=%s error=%s retry=%gs", definition.kind, outcome.error, outcome.pause)
            if outcome.data:
                handling = run_handler(definition, outcome.data, outcome.last_index)
                await asyncio.shield(self._handlers.run("the handler of a watch", handling))
            await asyncio.sleep(outcome.pause)


def _read_environment_token() -> str:
    """Return the token that a command would use in the agent's environment. Raises OSError."""
    file = os.environ.get("CONSUL_HTTP_TOKEN_FILE")
    in_file = Path(file).read_text(errors="replace").strip() if file else ""
    return in_file or os.environ.get("CONSUL_HTTP_TOKEN", "")


def compose_target(watch: WatchDefinition, values: dict[str, Any]) -> str:
    """Return the path and query of a watch's request with these parameters."""
    params: list[tuple[str, str]] = []
    for name, value in values.items():
        if value is True:
            params.append((name, ""))
        elif value not in (None, False):
            params.extend((name, item) for item in (value if isinstance(value, list) else [str(value)]))
    if watch.datacenter:
        params.append(("dc", watch.datacenter))
    if watch.namespace:
        params.append(("ns", watch.namespace))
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
    words = [find_shell(), "-c", handler.command[0]] if handler.shell else list(handler.command)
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
        send(Request(handler.method, handler.url, headers, data), tls, MAX_REDIRECTS) as response,
    ):
        body = b""
        async for chunk in response.iter_chunks():  # To its end, since a handler may stop when its client leaves.
            body += chunk[: MAX_OUTPUT - len(body)]
        if not 200 <= response.status < 300:
            url, message = strip_credentials(handler.url).partition("?")[0], body.decode("utf-8", "replace").strip()
            raise ValueError(f"{url} answered {response.status}: {message}")
        log.debug("http watch handler output: %s", body.decode("utf-8", "replace").rstrip())
