"""The process beside a node's Envoy: accepts Pods, keeps their records, and configures Envoy as their proxy.

It may run twice on a node: the new one takes over all Pods while the old one still serves them. Both Envoys listen on
the same addresses then, and the old one asks its callers to reconnect before it exits.
"""

import asyncio
import contextlib
import json
import logging
import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from eventloop.tasks import Tasks
from http_client.client import send
from http_client.request import Request
from http_client.response import ExchangeError
from kubernetes_controller.nodes.netns_listeners import NetnsListeners
from kubernetes_controller.nodes.pod_registry import PodJoinRequest, PodRegistry
from kubernetes_controller.nodes.relay import XdsRelay
from mesh import naming

log = logging.getLogger("lictor.kubernetes")

REFRESH_INTERVAL = 0.25
"""Seconds between two refreshes of the network namespaces."""
REQUEST_TIMEOUT = 10.0
"""Seconds to wait for a Pod's request."""
DRAIN_TIME, SHUTDOWN_TIMEOUT = 5, 15
"""Seconds during which callers are asked to reconnect, and the maximum seconds that an exiting process waits."""
ADMIN_TIMEOUT = 5.0
"""Seconds to wait for a response from Envoy's admin interface."""
MAX_RESPONSE_BYTES = 256 << 20
ACCEPTED, READY = b"taken\n", b"ready\n"
"""Responses to a Pod: it may disconnect now; its proxy is running."""


class EnvoyAdmin:
    """Client for Envoy's admin interface, on the loopback."""

    def __init__(self, port: int) -> None:
        self._port = port

    async def request(self, path: str, method: str = "GET") -> bytes:
        """Return the body of a response. Raises OSError, ExchangeError."""
        request = Request(method, f"http://127.0.0.1:{self._port}{path}")
        async with asyncio.timeout(ADMIN_TIMEOUT), send(request) as response:
            return await response.read(MAX_RESPONSE_BYTES)

    async def has_active_listeners(self, label: str) -> bool:
        """Return whether all listeners of a proxy are active, given the `service_label` of its ID."""
        names = quote(re.escape(naming.owned_name(naming.owner_name(label), "")) + ".*")
        dump = json.loads(await self.request(f"/config_dump?resource=dynamic_listeners&name_regex={names}"))
        listeners: list[dict[str, Any]] = dump.get("configs", [])
        return bool(listeners) and all(
            "active_state" in listener and "warming_state" not in listener for listener in listeners
        )

    async def has_connections(self) -> bool:
        """Return whether any proxy has open connections."""
        text = await self.request("/stats?filter=^listener\\..*downstream_cx_active$&usedonly")
        return any(not line.endswith(b" 0") for line in text.splitlines() if not line.startswith(b"listener.admin"))


class NodeProxy:
    """All parts of a node's proxy."""

    def __init__(self, networks: Path, registry: PodRegistry, relay: XdsRelay, admin: EnvoyAdmin) -> None:
        self._listeners = NetnsListeners(networks, self._serve_pod)
        self._registry = registry
        self._relay = relay
        self._admin = admin
        self._refresh_lock = asyncio.Lock()

    async def run(self, command: list[str]) -> int:
        """Run Envoy with `command` until it exits or this is cancelled; return its exit code."""
        await self._refresh()  # Envoy's first configuration must be complete.
        envoy = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.DEVNULL)
        tasks = Tasks(log)
        tasks.keep("listing the node's Pods", self._refresh_loop)
        try:
            return await envoy.wait()
        except asyncio.CancelledError:
            await tasks.close()
            self._listeners.close()
            await self._registry.close()
            await self._drain()
            raise
        finally:
            await tasks.close()
            if envoy.returncode is None:
                envoy.terminate()
                await envoy.wait()

    async def _refresh_loop(self) -> None:
        last_error = ""
        while True:
            await asyncio.sleep(REFRESH_INTERVAL)
            try:
                await self._refresh()
                last_error = ""
            except OSError as error:
                if str(error) != last_error:
                    last_error = str(error)
                    log.error("cannot list the Pods of this node: error=%s", last_error)

    async def _refresh(self) -> None:
        async with self._refresh_lock:
            if networks := await self._listeners.refresh():  # Empty is implausible: this process has one.
                self._relay.declare_proxies(self._registry.refresh(networks, self._listeners.has))

    async def _serve_pod(self, network: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Register a Pod, and respond once its proxy is running."""
        async with asyncio.timeout(REQUEST_TIMEOUT):
            request = msgspec.json.decode(await reader.readline(), type=PodJoinRequest)
        try:
            self._registry.register(network, request)
        except OSError as error:
            log.error("cannot store a Pod: pod=%s/%s error=%s", request.namespace, request.name, error)
            return
        writer.write(ACCEPTED)
        await self._refresh()
        while not writer.is_closing() and not reader.at_eof():
            record = self._registry.get(network)
            label = record.label if record is not None else ""
            with contextlib.suppress(OSError, ExchangeError, ValueError):
                if label and await self._admin.has_active_listeners(label):
                    writer.write(READY)
                    await writer.drain()
                    return
            await asyncio.sleep(REFRESH_INTERVAL)

    async def _drain(self) -> None:
        """Let callers reconnect to the process that has taken over."""
        with contextlib.suppress(OSError, ExchangeError):
            if await self._admin.has_connections():
                await self._admin.request("/drain_listeners?graceful", "POST")
                await asyncio.sleep(DRAIN_TIME)
            await self._admin.request("/drain_listeners", "POST")
            for _ in range(SHUTDOWN_TIMEOUT - DRAIN_TIME):
                await asyncio.sleep(1)  # The last connections take a moment to show up.
                if not await self._admin.has_connections():
                    return
