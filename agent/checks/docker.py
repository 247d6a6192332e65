"""Docker checks: run a command in a container through the engine's HTTP API; its exit code is the status."""

import asyncio
import os
import shlex
import ssl
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any
from urllib.parse import quote

import msgspec

from agent.checks.probe import OutputTail, ProbeContext, Result, probe_timeout
from agent.checks.script import SCRIPT_TIMEOUT, STATUS_OF
from http_client.client import Response, send
from http_client.request import Request, Tls
from http_client.response import ExchangeError
from model.go.durations import SECOND
from model.go.errors import system_text
from model.kinds import CRITICAL
from model.structs.catalog import CheckType
from rpc.contexts import skip_verification, trusting_context, use_certificate

DEFAULT_HOST = "unix:///var/run/docker.sock"
MAX_RESPONSE = 1 << 20
"""Maximum size of a JSON response, in bytes."""
MAX_OUTPUT = 16 << 20
"""Bytes of output after which a command is aborted."""


class DockerError(Exception):
    """The engine is unreachable, or returned an error; the text is the check's output."""


class Demultiplexer:
    """Decodes the engine's stream of standard output and error. Pure.

    Each frame has a header of 8 bytes: the stream's number, three zeros, and the length as 4 bytes, big-endian.
    """

    def __init__(self) -> None:
        self._header = b""
        self._remaining = 0

    def feed(self, data: bytes) -> bytes:
        """Decode the next chunk of the stream and return its payload."""
        payload = bytearray()
        while data:
            if self._remaining:
                payload += data[: self._remaining]
                consumed = min(self._remaining, len(data))
                self._remaining -= consumed
                data = data[consumed:]
                continue
            missing = 8 - len(self._header)
            self._header, data = self._header + data[:missing], data[missing:]
            if len(self._header) == 8:
                self._remaining = int.from_bytes(self._header[4:], "big")
                self._header = b""
        return bytes(payload)


def build_command(check: CheckType) -> list[str]:
    """Return the command to run: the arguments as they are, or in the check's shell if it names one."""
    arguments = list(check.script_args or ())
    if not check.shell:
        return arguments
    return [check.shell, "-c", arguments[0] if len(arguments) == 1 else shlex.join(arguments)]


async def probe_docker(check: CheckType, tools: ProbeContext) -> Result:
    """Run a Docker check once."""
    output = OutputTail(tools.output_limit(check))
    try:
        async with asyncio.timeout(probe_timeout(check, SCRIPT_TIMEOUT / SECOND)):
            code = await _Engine().run(check.docker_container_id, build_command(check), output)
    except TimeoutError:
        return CRITICAL, f"Docker exec in container {check.docker_container_id} timed out"
    except DockerError as error:
        return CRITICAL, str(error)
    return STATUS_OF.get(code, CRITICAL), output.text_with_note()


class _Engine:
    """The engine at `DOCKER_HOST`, for one check."""

    def __init__(self) -> None:
        host = os.environ.get("DOCKER_HOST") or DEFAULT_HOST
        scheme, _, address = host.partition("://")
        self._socket, self._tls = "", None
        if scheme == "unix":
            self._socket, self._base = address, "http://docker"
        elif scheme in ("tcp", "http", "https"):
            context = _tls_from_environment(scheme)
            self._tls = Tls(context) if context else None
            self._base = f"{'https' if context else 'http'}://{address.rstrip('/')}"
        else:
            raise DockerError(f"invalid docker host: {host}")

    def _send(self, method: str, path: str, body: Any = None) -> AbstractAsyncContextManager[Response]:
        data = b"" if body is None else msgspec.json.encode(body)
        headers = [("Content-Type", "application/json")] if data else []
        return send(Request(method, self._base + path, headers, data), self._tls, socket_path=self._socket)

    async def run(self, container: str, command: list[str], output: OutputTail) -> int:
        """Run a command in a container; returns its exit code. Raises DockerError."""
        options = {"AttachStdin": False, "AttachStdout": True, "AttachStderr": True, "Tty": False, "Cmd": command}
        failures = {
            404: f"create exec failed for unknown container {container}",
            409: f"create exec failed since container {container} is paused or stopped",
        }
        path = f"/containers/{quote(container, safe='')}/exec"
        created = await self._request_json(
            "POST", path, 201, f"create exec failed for container {container}", failures, options
        )
        exec_id = str(created.get("Id", ""))
        if not exec_id:
            raise DockerError(f"create exec failed for container {container}: the engine returned no exec id")
        await self._start(exec_id, container, output)
        failure = f"inspect exec failed for container {container}"
        failures = {404: f"{failure}: invalid exec id {exec_id}"}
        state = await self._request_json("GET", f"/exec/{quote(exec_id, safe='')}/json", 200, failure, failures)
        code = state.get("ExitCode")
        if state.get("Running") or not isinstance(code, int):
            raise DockerError(f"{failure}: the program is still running")
        return code

    async def _start(self, exec_id: str, container: str, output: OutputTail) -> None:
        failure = f"start exec failed for container {container}"
        frames = Demultiplexer()
        path = f"/exec/{quote(exec_id, safe='')}/start"
        try:
            async with self._send("POST", path, {"Detach": False, "Tty": False}) as response:
                if response.status == 404:
                    raise DockerError(f"{failure}: invalid exec id {exec_id}")
                if response.status == 409:
                    raise DockerError(f"start exec failed since container {container} is paused or stopped")
                if response.status not in (101, 200):
                    raise DockerError(f"{failure} with status {response.status}: {await _read_beginning(response)}")
                received = 0
                with suppress(ExchangeError):  # The engine may end the output with a reset. The exit code decides.
                    async for chunk in response.iter_chunks():
                        output.write(frames.feed(chunk))
                        received += len(chunk)
                        if received > MAX_OUTPUT:
                            raise DockerError(f"{failure}: the program printed more than {MAX_OUTPUT} bytes")
        except ExchangeError as error:
            raise DockerError(f"{failure}: {error}") from None

    async def _request_json(
        self, method: str, path: str, expected_status: int, failure: str, failures: dict[int, str], body: Any = None
    ) -> dict[str, Any]:
        try:
            async with self._send(method, path, body) as response:
                if response.status in failures:
                    raise DockerError(failures[response.status])
                if response.status != expected_status:
                    raise DockerError(f"{failure} with status {response.status}: {await _read_beginning(response)}")
                result = _parse_json(await response.read(MAX_RESPONSE))
        except ExchangeError as error:
            raise DockerError(f"{failure}: {error}") from None
        if not isinstance(result, dict):
            raise DockerError(f"{failure}: unexpected response from the engine")
        return result


async def _read_beginning(response: Response) -> str:
    return (await response.read_prefix(512)).decode("utf-8", "replace").strip()


def _parse_json(text: bytes) -> Any:
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError):
        return None


def _tls_from_environment(scheme: str) -> ssl.SSLContext | None:
    """Return the TLS context that Docker's own client would use; None without TLS."""
    directory = os.environ.get("DOCKER_CERT_PATH", "")
    if scheme != "https" and not os.environ.get("DOCKER_TLS_VERIFY") and not directory:
        return None
    try:
        context = trusting_context(os.path.join(directory, "ca.pem") if directory else "")
        if directory:
            use_certificate(context, os.path.join(directory, "cert.pem"), os.path.join(directory, "key.pem"))
    except (OSError, ValueError) as error:
        raise DockerError(f"docker: DOCKER_CERT_PATH {directory}: {system_text(error)}") from None
    if not os.environ.get("DOCKER_TLS_VERIFY"):
        skip_verification(context)
    return context
