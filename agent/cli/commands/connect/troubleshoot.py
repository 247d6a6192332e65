"""`troubleshoot`: diagnoses this host's Envoy and its upstreams, and finds open ports of a host."""

import json
import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from agent.cli.client import create_client
from agent.cli.commands.connect.envoy_admin import find_admin
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import format_columns, print_json
from agent.cli.style import paint_status
from agent.cli.terminal import printable
from http_client.api.protocol import ApiError, add_brackets
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError
from mesh import naming
from mesh.explain.envoy_dumps import FIRST_CALL_FAILURES, CheckResult, Dump, Upstream, check_certificates, check_stats
from mesh.explain.facts import ProxyState
from model.go.json import JsonError, from_json
from model.namespaces import split_namespace

PORTS = (8300, 8301, 8302, 8500, 8501, 8502, 8503, 8600)
"""The usual TCP ports of an agent."""
TIMEOUT = 5.0
"""Timeout for one connection or response, in seconds."""
MAX_RESPONSE = 1 << 28
"""Maximum size of a response from Envoy, in bytes."""


def upstreams(flags: Flags) -> int:
    """List the upstreams of an Envoy."""
    limit_arguments(flags)
    dump = _fetch_dump(_find_endpoint(flags))
    known_upstreams = list(dump.upstreams())
    if flags["format"] == "json":
        return print_json(
            [
                {"Name": row.name, "IPs": row.addresses, "Virtual": row.is_virtual, "Clusters": sorted(row.clusters)}
                for row in known_upstreams
            ]
        )
    explicit = [item for item in known_upstreams if not item.addresses]
    redirected = [item for item in known_upstreams if item.addresses]
    print(f"==> Upstreams (explicit upstreams only) ({len(explicit)})\n")
    for item in explicit:
        print(printable(f"  {item.name}"))
    print(f"==> Upstream IPs (transparent proxy only) ({len(redirected)})")
    rows = [["IPs", "Virtual", "Cluster Names"]]
    for item in redirected:
        is_virtual = "true" if item.is_virtual else "false"
        rows.append([", ".join(item.addresses), is_virtual, ", ".join(sorted(item.clusters))])
    print("\n".join(format_columns(rows)))
    if uncalled := dump.list_uncalled_addresses():
        print(f"Further addresses that are not loaded yet, but will be on their first call: {len(uncalled)}")
    print(
        "If you cannot find the upstream address or cluster for a transparent proxy upstream:\n"
        "- Check intentions: transparent proxies reach only what intentions allow.\n"
        "- Look up the name that you call (such as db.virtual.consul): its address must be among those above."
    )
    return 0


def proxy(flags: Flags) -> int:
    """Diagnose the connection to one upstream."""
    limit_arguments(flags)
    name, address = flags["upstream-envoy-id"], flags["upstream-ip"]
    if not name and not address:
        name, address = os.environ.get("UPSTREAM_ENVOY_ID", ""), os.environ.get("UPSTREAM_IP", "")
    if not name and not address:
        raise CommandError(
            "-upstream-envoy-id OR -upstream-ip is required.\n"
            "Please run `lictor troubleshoot upstreams` to find the corresponding upstream."
        )
    if address:
        try:
            address = str(ip_address(address))
        except ValueError:
            raise CommandError(f"-upstream-ip: {address!r} is not an IP address") from None
    results = _validate(flags, _find_endpoint(flags), name, address)
    if flags["format"] == "json":
        return print_json(
            [{"Passed": row.well, "Text": row.text, "Advice": () if row.well else row.advice} for row in results]
        )
    print("==> Validation")
    for result in results:
        _print_line(result)
    print(
        "If you are still experiencing issues, you can:\n"
        "-> Run `lictor explain SOURCE DESTINATION`, which also examines intentions and health checks\n"
        "-> If using transparent proxy, ensure DNS resolution is to the same IP you have verified here"
    )
    return 0


def _find_endpoint(flags: Flags) -> str:
    return find_admin(flags, "envoy-admin-endpoint", os.environ.get("ENVOY_ADMIN_ENDPOINT", ""))


def _validate(flags: Flags, endpoint: str, name: str, address: str) -> Iterator[CheckResult]:
    dump = _fetch_dump(endpoint)
    yield check_certificates(_query_admin(endpoint, "/certs"), datetime.now(UTC))
    counters = "|".join(("update_rejected", "upstream_cx_connect_fail", *FIRST_CALL_FAILURES))
    stats = _query_admin(endpoint, f"/stats?format=json&filter={counters}")
    yield from check_stats(stats, _fetch_proxy_state(flags, dump))
    matches = [item for item in dump.upstreams() if name and _matches_name(item, name)]
    matches = matches or [item for item in dump.upstreams() if address in item.addresses]
    if not matches and address in dump.list_uncalled_addresses():
        yield CheckResult(True, f'Upstream "{address}" is not loaded yet; a call will load it')
    elif not matches:
        advice = ("Check that the upstream is declared, or allowed by an intention", "Run troubleshoot upstreams")
        yield CheckResult(False, f'No listener for upstream "{name or address}"', advice)
    lines = [line for upstream in matches for line in dump.check_upstream(upstream)]
    yield from lines
    if matches and all(line.well for line in lines):
        yield CheckResult(True, "Upstream resources are valid")


def _matches_name(upstream: Upstream, name: str) -> bool:
    """Return whether an upstream is explicit and has this ID, which may lack the partition or a query's name."""
    if upstream.name.startswith(f"{name}:"):
        return True
    namespace, rest = split_namespace(name)
    return (
        upstream.name in (naming.listener_label(name), naming.service_label(rest, namespace)) and not upstream.addresses
    )


def _print_line(line: CheckResult) -> None:
    symbol = paint_status("ok", "✓") if line.well else paint_status("warning", "!")
    print(f" {symbol} {printable(line.text)}")
    if not line.well:
        for hint in line.advice:
            print(f"   -> {hint}")


def _fetch_proxy_state(flags: Flags, dump: Dump) -> ProxyState | None:
    """Return the agent's data on the proxy; None if it is unavailable, as the checks work without it."""
    try:
        api = create_client(flags).within(dump.namespace)
        return from_json(ProxyState, api.get(f"/v1/agent/connect/proxy-status/{dump.proxy_id}"), unknown="ignore")
    except (ApiError, JsonError):
        return None


def _fetch_dump(endpoint: str) -> Dump:
    return Dump(_query_admin(endpoint, "/config_dump?include_eds"), _query_admin(endpoint, "/clusters?format=json"))


def _query_admin(endpoint: str, path: str) -> Any:
    """Send a request to Envoy's admin interface. Raises CommandError."""
    host, colon, port = endpoint.removeprefix("http://").rstrip("/").rpartition(":")
    if not colon or not host or not port.isdigit():
        raise CommandError(f"-envoy-admin-endpoint: must be address:port, not {endpoint!r}")
    request = Request("GET", f"http://{host}:{port}{path}")
    try:
        with send(request, TIMEOUT) as response:
            if response.status != 200:
                raise CommandError(f"Envoy at {endpoint} responded to {path} with status {response.status}")
            return json.loads(response.read(MAX_RESPONSE))
    except (ExchangeError, ValueError, RecursionError) as error:
        raise CommandError(f"Envoy at {endpoint} cannot be reached: {error}") from None


def ports(flags: Flags) -> int:
    """Report which TCP ports of a host are open."""
    limit_arguments(flags)
    host = flags["host"] or _parse_host(os.environ.get("CONSUL_HTTP_ADDR", ""))
    if not host:
        raise CommandError("-host or the environment variable CONSUL_HTTP_ADDR is required")
    selected_ports: tuple[int, ...] = PORTS
    if flags["ports"]:
        texts = [text.strip() for text in flags["ports"].split(",")]
        if invalid := [text for text in texts if not (text.isdigit() and 0 < int(text) < 65536)]:
            raise CommandError(f"-ports: {invalid[0]!r} is not a port")
        selected_ports = tuple(dict.fromkeys(map(int, texts)))
    with ThreadPoolExecutor(16) as pool:
        results = zip(selected_ports, pool.map(lambda port: _is_open(host, port), selected_ports), strict=True)
        if flags["format"] == "json":
            return print_json([{"Host": host, "Port": port, "Open": is_open} for port, is_open in results])
        for port, is_open in results:
            state = "open" if is_open else "closed, unreachable, or the connection timed out"
            print(f"TCP: Port {port} on {host} is {state}.")
    return 0


def _parse_host(address: str) -> str:
    """Return the host in an agent's address, with or without port and scheme."""
    try:
        return urlsplit(add_brackets(address if "://" in address else f"http://{address}")).hostname or ""
    except ValueError as error:
        raise CommandError(f"CONSUL_HTTP_ADDR: {error}") from None


def _is_open(host: str, port: int) -> bool:
    try:
        with socket.create_connection((host, port), TIMEOUT):
            return True
    except (OSError, UnicodeError):  # UnicodeError: not a valid host name.
        return False
