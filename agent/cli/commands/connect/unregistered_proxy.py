"""`connect proxy -service`: a proxy that is described by its flags, and registered only with `-register`."""

import asyncio
import logging
from typing import Any

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.kinds import CONNECT_PROXY, PASSING

log = logging.getLogger("lictor.connect.proxy")

HEARTBEAT_INTERVAL = 10.0
"""Seconds between two heartbeats; the check of a registered proxy fails after three times that."""
DEREGISTRATION_DELAYS = (0.0, 0.5, 0.5)
"""Seconds before each attempt to deregister the proxy."""
MAX_PORT = 65535


def compose_description(flags: Flags, upstreams: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the description of the proxy for the agent, and print it. Raises CommandError."""
    if not flags["service"]:
        raise CommandError("-service or -proxy-id must be specified so that proxy can configure itself.")
    print(f"    Configuration mode: Flags\n               Service: {flags['service']}")
    for item in upstreams:
        print(
            f"              Upstream: {item['DestinationName']} => {item['LocalBindAddress']}:{item['LocalBindPort']}"
        )
    description: dict[str, Any] = {"Service": flags["service"], "Upstreams": upstreams}
    if not flags["listen"]:
        print("       Public listener: Disabled")
        if flags["register"]:
            raise CommandError("-register may only be specified with -service and -listen")
        return description
    if not flags["service-addr"]:
        raise CommandError(
            "-service-addr must be specified with -listen so the proxy knows the backend service address."
        )
    description["Address"], description["Port"] = _parse_address("-listen", flags["listen"])
    local, description["LocalPort"] = _parse_address("-service-addr", flags["service-addr"])
    print(f"       Public listener: {description['Address']}:{description['Port']} => {flags['service-addr']}")
    return {**description, "LocalAddress": local or "127.0.0.1"}


def parse_upstream(text: str) -> dict[str, Any]:
    """Parse an upstream: NAME:PORT or NAME:ADDRESS:PORT, with NAME.query for a prepared query. Raises CommandError."""
    name, colon, bind_address = text.partition(":")
    address, _, port = bind_address.rpartition(":")
    name, _, kind = name.partition(".")
    if not name or not colon:
        raise CommandError(f'invalid value "{text}" for flag -upstream: Upstream value should be name:addr in "{text}"')
    if kind not in ("", "service", "query"):
        raise CommandError(
            f"invalid value \"{text}\" for flag -upstream: its type must be blank, 'service', or 'query'"
        )
    return {
        "DestinationName": name,
        "DestinationType": "prepared_query" if kind == "query" else "service",
        "LocalBindAddress": address.strip("[]"),
        "LocalBindPort": _parse_port("-upstream", text, port),
    }


def _parse_address(flag: str, text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon:
        raise CommandError(f"{flag}: address {text}: missing port in address")
    return host.strip("[]"), _parse_port(flag, text, port)


def _parse_port(flag: str, text: str, port: str) -> int:
    if not (port.isascii() and port.isdigit() and 0 < int(port[:6]) <= MAX_PORT):
        raise CommandError(f'invalid value "{text}" for flag {flag}: {port!r} is not a port')
    return int(port)


class ProxyRegistration:
    """The proxy's entry in the catalog, with a TTL check."""

    def __init__(self, api: ApiClient, description: dict[str, Any], suffix: str) -> None:
        self._api = api
        service = description["Service"]
        self._id = f"{service}-proxy" + (f"-{suffix}" if suffix else "")
        self._check = f"{self._id}-ttl"
        self._body = {
            "Kind": CONNECT_PROXY,
            "ID": self._id,
            "Name": f"{service}-proxy",
            "Address": description["Address"],
            "Port": description["Port"],
            "Proxy": {"DestinationServiceName": service},
            "Check": {
                "CheckID": self._check,
                "Name": "proxy heartbeat",
                "TTL": "30s",
                "Status": PASSING,
                "Notes": "Built-in proxy will heartbeat this check.",
            },
        }

    async def keep_registered(self) -> None:
        """Register the proxy, then send heartbeats; registers it again if it was lost or overwritten."""
        registered = False
        while True:
            try:
                if not registered or not await run_detached(self._is_current):
                    await run_detached(lambda: self._api.put("/v1/agent/service/register", self._body))
                    log.info("registered Consul service: service=%s", self._id)
                    registered = True
                else:
                    await run_detached(lambda: self._api.put(f"/v1/agent/check/pass/{self._check}"))
            except ApiError as error:
                log.warning("cannot renew the registration of the proxy: error=%s", error)
                registered = registered and error.status != 404
            await asyncio.sleep(HEARTBEAT_INTERVAL)

    def _is_current(self) -> bool:
        """Return whether the agent has the proxy with its address and port. Raises ApiError."""
        service = self._api.find(f"/v1/agent/service/{self._id}") or {}
        return all(service.get(field) == self._body[field] for field in ("Address", "Port"))

    async def remove(self) -> None:
        """Deregister the proxy."""
        for delay in DEREGISTRATION_DELAYS:
            await asyncio.sleep(delay)
            try:
                await run_detached(lambda: self._api.put(f"/v1/agent/service/deregister/{self._id}"))
                return
            except ApiError as error:
                if error.status == 404:
                    return
                log.warning("service deregister failed: %s", error)
