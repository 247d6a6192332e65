"""The part of the demo that needs Envoy: traffic splitting, path intentions, retries, and `explain`."""

import asyncio
import subprocess
from collections import Counter
from typing import Any, Protocol

from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError
from model.kinds import EntryKind

UPSTREAM_PORT = 9192
REQUESTS = 200
_ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": EntryKind.SERVICE_DEFAULTS, "Name": "store", "Protocol": "http"},
    {
        "Kind": EntryKind.SERVICE_RESOLVER,
        "Name": "store",
        "DefaultSubset": "v1",
        "Subsets": {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")},
    },
)


def make_faulty_store(status: int, percent: int) -> dict[str, Any]:
    """Return the entry by which the Envoys of `store` answer some requests with an error."""
    fault = {"Name": "lictor/fault", "Arguments": {"Status": status, "Percent": percent}}
    return {**_ENTRIES[0], "EnvoyExtensions": [fault]}


class Demo(Protocol):
    """The demo that this is a part of, with a running client agent."""

    screen: Any

    @property
    def address(self) -> str:
        """The address of the agent's HTTP API."""

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to the agent."""

    def register(self, definition: dict[str, Any], proxy: dict[str, Any]) -> None:
        """Register a service with a sidecar."""

    def start_service(self, name: str, port: int, *options: str) -> None:
        """Start the program of a service."""

    def start_envoy(self, service_id: str, admin_port: int) -> None:
        """Start Envoy as the sidecar of an instance."""

    def lictor(self, name: str, *words: str) -> None:
        """Start one of lictor's commands."""

    def free_ports(self, count: int) -> list[int]:
        """Return ports that are free now."""

    async def until(self, description: str, condition: Any) -> Any:
        """Wait until a condition is true."""


class TrafficDemo:
    """Two versions of `store`, which `shop` calls through Envoys."""

    def __init__(self, demo: Demo) -> None:
        self._demo = demo

    async def run(self) -> None:
        """Run all steps. Raises DemoError."""
        await self._start_services()
        await self._show_canary()
        await self._show_intention()
        await self._show_retries()

    async def _start_services(self) -> None:
        demo = self._demo
        demo.screen.step("Envoys carry requests for a shop and two versions of its store")
        for entry in _ENTRIES:
            demo.api("PUT", "/v1/config", entry)
        ports = demo.free_ports(5)
        for number, version in enumerate(("v1", "v2")):
            delay = "--delay=0.004" if version == "v2" else "--delay=0"
            demo.start_service(f"store-{version}", ports[number], delay)
            meta = {"version": version}
            demo.register({"Name": "store", "ID": f"store-{version}", "Port": ports[number], "Meta": meta}, {})
        upstreams = [{"DestinationName": "store", "LocalBindPort": UPSTREAM_PORT}]
        demo.register({"Name": "shop", "Port": 1}, {"Upstreams": upstreams})
        for name, port in zip(("store-v1", "store-v2", "shop"), ports[2:], strict=True):
            demo.start_envoy(name, port)
        await demo.until("the store to answer through Envoy", lambda: self._send_request("/")[0] == 200)
        demo.screen.good(f"shop reaches the store at 127.0.0.1:{UPSTREAM_PORT}; all requests go to v1")

    async def _show_canary(self) -> None:
        screen = self._demo.screen
        screen.step("A canary: a tenth of the requests go to v2")
        splits = [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]
        self._demo.api("PUT", "/v1/config", {"Kind": EntryKind.SERVICE_SPLITTER, "Name": "store", "Splits": splits})
        await self._demo.until("a request to reach v2", lambda: "v2" in self._send_request("/")[1])
        counts = Counter(self._send_request("/")[1].removeprefix("hello from ") for _ in range(REQUESTS))
        screen.good(
            f"of {REQUESTS} requests: " + ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))
        )

    async def _show_intention(self) -> None:
        screen = self._demo.screen
        screen.step("An intention forbids a path, however it is written; explain says why")
        permissions = [
            {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        sources = [{"Name": "shop", "Permissions": permissions}]
        self._demo.api("PUT", "/v1/config", {"Kind": EntryKind.SERVICE_INTENTIONS, "Name": "store", "Sources": sources})
        variants = ("/admin", "//admin", "/%61dmin")
        await self._demo.until(
            "both versions to refuse the path",
            lambda: all(self._send_request(variant)[0] == 403 for variant in variants * 40),
        )
        for path in (*variants, "/catalogue"):
            screen.fact(f"GET {path:<12} {self._send_request(path)[0]}")
        words = ["explain", f"-http-addr={self._demo.address}", "-path=/admin", "shop", "store"]
        command = compose_command(COMMAND_LINE, *words)
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60)
        screen.fact(f"lictor explain -path=/admin shop store\n{(result.stdout or result.stderr).strip()}")

    async def _show_retries(self) -> None:
        screen = self._demo.screen
        screen.step("Every other request fails on purpose; retries hide it")
        self._demo.api("PUT", "/v1/config", make_faulty_store(503, 50))
        # The change may reach the two versions at different times.
        await self._demo.until(
            "requests to fail", lambda: sum(self._send_request("/")[0] == 503 for _ in range(20)) > 6
        )
        screen.fact(f"without retries {self._count_failures()} of {REQUESTS} fail")
        retries = {"NumRetries": 10, "RetryOnStatusCodes": [503]}
        route = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": retries}
        self._demo.api("PUT", "/v1/config", {"Kind": EntryKind.SERVICE_ROUTER, "Name": "store", "Routes": [route]})
        await self._demo.until("retries to help", lambda: all(self._send_request("/")[0] == 200 for _ in range(20)))
        screen.good(f"with retries {self._count_failures()} of {REQUESTS} fail")
        self._demo.api("PUT", "/v1/config", _ENTRIES[0])

    def _count_failures(self) -> int:
        return sum(self._send_request("/")[0] != 200 for _ in range(REQUESTS))

    def _send_request(self, path: str) -> tuple[int, str]:
        try:
            with send(Request("GET", f"http://127.0.0.1:{UPSTREAM_PORT}{path}"), 5) as response:
                return response.status, response.read().decode(errors="replace")
        except ExchangeError:
            return 0, ""
