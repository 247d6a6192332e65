"""The agent's side of `lictor exec`: runs jobs that are announced by an event and stored in the KV store.

The event names a prefix and a session. The job is at `<prefix>/<session>/job`. Under `<prefix>/<session>/<node>/` the
agent writes `ack`, then `out/00000` … (empty ones are heartbeats), and finally `exit`. All of these keys are locked by
the session, so they are deleted with it. Keys and session are in the event's namespace.
Disabled unless `disable_remote_exec` is false.
"""

import asyncio
import base64
import contextlib
import json
import logging
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, NamedTuple

from eventloop.programs import Program, run_program
from model.codec.wire import Wire
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.paths import clean_path
from model.namespaces import unresolved
from model.operating_system import find_shell
from model.structs.kv import DirEntry, KeyRequest, KVSRequest

log = logging.getLogger("lictor.agent.exec")

EVENT = "_rexec"
CHUNK_SIZE = 4096
FLUSH_INTERVAL = 0.5
"""Seconds for which a partial chunk of output is buffered."""
HEARTBEAT_INTERVAL = 1.0
MIN_HEARTBEAT_INTERVAL = 0.1
"""Seconds between heartbeats: at most, and at least if a caller waits only briefly."""
NO_RESULT, KILLED = 255, -1
"""The exit codes of a command that did not start or whose output was lost, and of one that a signal ended."""
MAX_OUTPUT = 1 << 20
MAX_JOBS = 16
JOB_ATTEMPTS = 10
JOB_RETRY_INTERVAL = 0.2


class InvalidJob(ValueError):
    """An announcement or a job is malformed; the text is the reason."""


class JobAnnouncement(NamedTuple):
    """The location of a job."""

    prefix: str
    session: str
    namespace: str = ""

    def key(self, name: str) -> str:
        """Return a key in the job's folder."""
        return clean_path(f"/{self.prefix}/{self.session}/{name}").removeprefix("/")


class Job(NamedTuple):
    """The command to run, or the text of a script."""

    words: list[str]
    script: bytes = b""
    heartbeat: float = HEARTBEAT_INTERVAL


def parse_announcement(payload: bytes) -> JobAnnouncement:
    """Parse the event's payload. Raises InvalidJob."""
    body = _parse_object(payload)
    prefix, session = body.get("prefix") or "", body.get("session")
    if not isinstance(prefix, str) or not isinstance(session, str) or not session:
        raise InvalidJob("an event without a valid prefix and session")
    return JobAnnouncement(prefix, session)


def parse_job(value: bytes) -> Job:
    """Parse a job from the KV store. Raises InvalidJob."""
    body = _parse_object(value)
    command, words, script = body.get("command") or "", body.get("args") or [], body.get("script") or ""
    if not isinstance(command, str) or not isinstance(script, str):
        raise InvalidJob("command and script must be strings")
    if not isinstance(words, list) or not all(isinstance(word, str) for word in words):
        raise InvalidJob("args must be a list of strings")
    if any("\0" in word for word in (command, *words)):
        raise InvalidJob("a command cannot contain a null byte")
    heartbeat = HEARTBEAT_INTERVAL
    if isinstance(wait := body.get("wait"), int) and 0 < wait < 2 * HEARTBEAT_INTERVAL * SECOND:
        heartbeat = max(wait / SECOND / 2, MIN_HEARTBEAT_INTERVAL)
    if script:
        try:
            return Job([], base64.b64decode(script, validate=True), heartbeat)
        except ValueError:
            raise InvalidJob("the script is not base64") from None
    if words:
        return Job(words, heartbeat=heartbeat)
    if command:
        return Job([find_shell(), "-c", command], heartbeat=heartbeat)
    raise InvalidJob("a job without command, args or script")


def _parse_object(raw: bytes) -> dict[str, Any]:
    try:
        body = json.loads(raw)
    except (ValueError, RecursionError):
        raise InvalidJob("not JSON") from None
    if not isinstance(body, dict):
        raise InvalidJob("not a JSON object")
    return {name.lower(): value for name, value in body.items()}


class RemoteExec:
    """Runs jobs on this node. `call` sends an RPC to the cluster."""

    def __init__(self, call: Callable[[str, Wire], Awaitable[Any]], node: str, datacenter: str) -> None:
        self._call = call
        self._node = node
        self._datacenter = datacenter
        self._running = 0

    async def handle(self, payload: bytes, namespace: str = "") -> None:
        """Run the job of an event, whose namespace is given as calls name it; errors are logged."""
        has_room = self._running < MAX_JOBS
        self._running += 1
        try:
            announcement = parse_announcement(payload)._replace(namespace=namespace)
            job = await self._fetch_job(announcement)
            if await self._write_result(announcement, "ack", b""):
                if has_room:
                    code = await self._run_job(announcement, job)
                else:
                    log.warning("refused a remote command, too many are running: limit=%d", MAX_JOBS)
                    code = NO_RESULT
                await self._write_result(announcement, "exit", str(code).encode())
        except (RpcError, OSError, ValueError) as error:
            log.warning("a remote command failed: error=%s", error)
        finally:
            self._running -= 1

    async def _fetch_job(self, announcement: JobAnnouncement) -> Job:
        """Fetch the job, with retries: gossip may be faster than replication."""
        key = announcement.key("job")
        for attempt in range(JOB_ATTEMPTS):
            if attempt:
                await asyncio.sleep(JOB_RETRY_INTERVAL)
            args = KeyRequest(key=key, datacenter=self._datacenter, namespace=announcement.namespace)
            reply = await self._call("KVS.Get", args)
            if reply.entries:
                return parse_job(reply.entries[0].value or b"")
        raise InvalidJob(f"there is no job at {key}")

    async def _write_result(self, announcement: JobAnnouncement, name: str, value: bytes) -> bool:
        """Write a key with a result; returns False when the session is gone, and with it the caller."""
        key = announcement.key(f"{self._node}/{name}")
        named = unresolved(announcement.namespace)
        entry = DirEntry(key=key, value=value or None, session=announcement.session, namespace=named)
        args = KVSRequest(op="lock", dir_ent=entry, datacenter=self._datacenter)
        return bool(await self._call("KVS.Apply", args))

    async def _write_output(self, announcement: JobAnnouncement, name: str, value: bytes) -> bool:
        try:
            return await self._write_result(announcement, name, value)
        except RpcError as error:
            log.info("dropping the output of a remote command: reason=%s", error)
            return False

    async def _run_job(self, announcement: JobAnnouncement, job: Job) -> int:
        """Run a job and relay its output; returns its exit code."""
        log.info("running a remote command: session=%s", announcement.session)
        async with contextlib.AsyncExitStack() as stack:
            try:
                words = stack.enter_context(_store_script(job.script)) if job.script else job.words
                # The command may be the one that restarts this agent.
                program = await stack.enter_async_context(run_program(words, may_outlive=True))
            except (OSError, ValueError) as error:
                log.warning("cannot start a remote command: error=%s", error)
                return NO_RESULT
            number, has_caller = 0, True
            async for chunk in _follow(program, job.heartbeat):
                # The command keeps running without its caller: stopping it halfway may be worse than finishing.
                has_caller = has_caller and await self._write_output(announcement, f"out/{number:05x}", chunk)
                number += 1
            code = await program.wait()
            if not has_caller:
                return NO_RESULT
            return KILLED if code < 0 else code


@contextlib.contextmanager
def _store_script(script: bytes) -> Iterator[list[str]]:
    """Keep a script in a temporary file for the block, and yield the command that runs it. Raises OSError."""
    descriptor, path = tempfile.mkstemp(prefix="lictor-exec-")
    try:
        with open(descriptor, "wb") as file:
            file.write(script)
            os.fchmod(descriptor, 0o700)
        yield [*_find_interpreter(script), path]
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)


def _find_interpreter(script: bytes) -> list[str]:
    """Return the program in a script's `#!` line, or the user's shell. Temporary files may not be executable."""
    line = script.partition(b"\n")[0]
    if b"\0" in line:  # A compiled program.
        return []
    words = os.fsdecode(line[2:]).strip().split(maxsplit=1) if line.startswith(b"#!") else []
    return words or [find_shell()]


async def _follow(program: Program, heartbeat: float) -> AsyncIterator[bytes]:
    """Yield a program's output, and then heartbeats until it exits, since it may have redirected its output."""
    async for chunk in read_chunks(program.output, heartbeat):
        yield chunk
    while program.exit_code is None:
        try:
            async with asyncio.timeout(heartbeat):
                await program.wait()
        except TimeoutError:
            yield b""


async def read_chunks(source: asyncio.StreamReader, heartbeat: float) -> AsyncIterator[bytes]:
    """Yield output in chunks: full ones immediately, others after a moment; b"" after `heartbeat` silent seconds.

    Output after MAX_OUTPUT bytes is dropped, with a note.
    """
    loop = asyncio.get_running_loop()
    pending, total, buffered_since = b"", 0, loop.time()
    while True:
        limit = min(FLUSH_INTERVAL, heartbeat) if pending else heartbeat
        with contextlib.suppress(TimeoutError):  # A read that is cancelled loses no data.
            async with asyncio.timeout_at(buffered_since + limit):
                data = await source.read(CHUNK_SIZE)
            if not data:
                break
            if total < MAX_OUTPUT <= total + len(data):
                data = data[: MAX_OUTPUT - total] + b"\n(further output was dropped)\n"
            elif total >= MAX_OUTPUT:
                data = b""
            total += len(data)
            if data and not pending:
                buffered_since = loop.time()
            pending += data
        limit = min(FLUSH_INTERVAL, heartbeat) if pending else heartbeat
        if len(pending) >= CHUNK_SIZE or loop.time() >= buffered_since + limit:
            yield pending
            pending, buffered_since = b"", loop.time()
    if pending:
        yield pending
