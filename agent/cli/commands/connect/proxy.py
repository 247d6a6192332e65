"""`connect proxy`."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.kinds import CONNECT_PROXY

if TYPE_CHECKING:
    from agent.cli.commands.connect.unregistered_proxy import ProxyRegistration
    from connect_proxy.source import AgentSource


def proxy(flags: Flags) -> int:
    """Run the proxy of a service until SIGTERM: a registered one, or one described by the flags."""
    from agent.telemetry.logs import configure_logging

    upstreams = _parse_upstreams(flags)
    if flags.arguments:
        return fail("Should have no non-flag arguments.")
    try:
        configure_logging(flags["log-level"], flags["log-json"])
    except ValueError as error:
        return fail(str(error))
    api = create_client(flags)
    print("==> Consul Connect proxy starting...", flush=True)
    registration = None
    proxy_reference: str | dict[str, Any] = flags["proxy-id"] or os.environ.get("CONNECT_PROXY_ID", "")
    sidecar_for = flags["sidecar-for"] or ("" if proxy_reference else os.environ.get("CONNECT_SIDECAR_FOR", ""))
    try:
        is_sidecar = sidecar_for and not flags["proxy-id"]
        if is_sidecar:
            proxy_reference = find_sidecar(api, sidecar_for)
        if proxy_reference:
            print("    Configuration mode: Agent API")
            if is_sidecar:
                print(f"        Sidecar for ID: {sidecar_for}")
            print(f"              Proxy ID: {proxy_reference}")
            for name in ("datacenter", "register"):
                if flags[name]:
                    print(f"Warning: -{name} has no effect on a proxy that is already registered", file=sys.stderr)
        else:
            from agent.cli.commands.connect.unregistered_proxy import ProxyRegistration, compose_description

            proxy_reference = compose_description(flags, upstreams)
            if flags["register"]:
                registration = ProxyRegistration(api, proxy_reference, flags["register-id"])
    except CommandError as problem:
        return fail(f"==> Error preparing configuration: {problem}")

    import uvloop

    from connect_proxy.source import AgentSource

    print("\n==> Log data will now stream in as it occurs:\n", flush=True)
    source = AgentSource(api.config, proxy_reference)
    metrics = None
    if flags["prometheus-addr"]:
        host, _, port = flags["prometheus-addr"].rpartition(":")
        if not host or not port.isdigit():
            return fail(f"-prometheus-addr: must be address:port, not {flags['prometheus-addr']!r}")
        metrics = host.strip("[]"), int(port)
    code = uvloop.run(_run_proxy(source, float(flags["drain"]), metrics, registration))
    print("==> Consul Connect proxy shutdown")
    return code


def _parse_upstreams(flags: Flags) -> list[dict[str, Any]]:
    """Parse the upstreams in the flags. Raises CommandError."""
    if not flags["upstream"]:
        return []  # Avoids loading that module for registered proxies.
    from agent.cli.commands.connect.unregistered_proxy import parse_upstream

    return [parse_upstream(text) | {"Datacenter": flags["datacenter"]} for text in flags["upstream"]]


async def _run_proxy(
    source: AgentSource, drain: float, metrics: tuple[str, int] | None, registration: ProxyRegistration | None
) -> int:
    """Run the proxy; if requested, an unregistered one is registered while it accepts calls."""
    import asyncio

    from connect_proxy.runner import run_proxy
    from eventloop.tasks import race

    if registration is None:
        return await run_proxy(source, drain, metrics)
    stop = asyncio.Event()

    async def register() -> None:
        try:
            await race(registration.keep_registered(), stop.wait())
        finally:
            await registration.remove()

    code, _ = await asyncio.gather(run_proxy(source, drain, metrics, stop), register())
    return code


def find_sidecar(api: ApiClient, service_id: str) -> str:
    """Return the ID of the only proxy that is registered for a service. Raises CommandError, ApiError."""
    matches = [
        service["ID"]
        for service in api.get("/v1/agent/services").values()
        if service.get("Kind") == CONNECT_PROXY
        and service.get("Proxy", {}).get("DestinationServiceID", "").lower() == service_id.lower()
    ]
    if not matches:
        raise CommandError(
            f"No sidecar proxy registered for {service_id}\n"
            "Register the service with `lictor services register -sidecar`. "
            "With ACLs, the token must be allowed to read it: set CONSUL_HTTP_TOKEN."
        )
    if len(matches) > 1:
        joined = "\n  ".join(sorted(matches))
        raise CommandError(f"More than one sidecar proxy registered for {service_id}.\nUse -proxy-id:\n  {joined}")
    return str(matches[0])


def fetch_proxy(api: ApiClient, proxy_id: str, node: str) -> dict[str, Any]:
    """Fetch a proxy's or gateway's registration from the agent, or from the catalog if a node is given.

    Raises CommandError, ApiError.
    """
    if node:
        response = api.get(f"/v1/catalog/node-services/{node}", **{"merge-central-config": True}) or {}
        services = {service["ID"]: service for service in response.get("Services") or ()}
        if proxy_id not in services:
            raise CommandError(
                f"failed to fetch proxy config from catalog for node {node!r}: no service with the ID {proxy_id!r}"
            )
        service = {**services[proxy_id], "Datacenter": response["Node"]["Datacenter"]}
    else:
        try:
            service = api.get(f"/v1/agent/service/{proxy_id}")
        except ApiError as error:
            raise CommandError(f"failed fetch proxy config from local agent: {error}") from None
    if not service.get("Kind"):
        raise CommandError(f"service is not a Connect proxy or gateway: {proxy_id}")
    return service
