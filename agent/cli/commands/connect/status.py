"""`connect status`: shows whether proxies are up to date, and waits until they are."""

import sys
import time
from collections import Counter
from datetime import datetime
from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import print_json, print_table
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from http_client.api.proxy_statuses import PATH, Row, explain_status
from model.go.durations import SECOND, format_duration
from model.namespaces import ANY_NAMESPACE, split_namespace

POLL_INTERVAL = 0.3
_ABSENT = ("disconnected", "unknown")


def run(flags: Flags) -> int:
    """List the proxies. With -wait, the exit code is 1 if some lack a change after the timeout."""
    limit_arguments(flags)
    if flags["skip-disconnected"] and not flags["wait"]:
        raise CommandError("-skip-disconnected needs -wait")
    if flags["timeout"] <= 0:
        raise CommandError("-timeout must be positive")
    namespace, service = split_namespace(flags["service"])
    api, params = _choose_namespace(create_client(flags), namespace, service), {"service": service}
    if flags["wait"]:
        return _wait(api, flags, params)
    listing = _fetch(api, params | {"outdated": flags["outdated"]})
    if flags["format"] == "json":
        return print_json(listing["Proxies"])
    _print_rows(listing["Proxies"])
    print(_summarize(listing))
    return 0


def _choose_namespace(api: ApiClient, of_service: str, service: str) -> ApiClient:
    """Return a client for the namespace that is named; for all of them if neither one nor a service is."""
    if of_service:
        return api.within(of_service)
    if api.namespace or service:
        return api
    everywhere = api.within(ANY_NAMESPACE)
    try:
        everywhere.get(PATH, outdated=True)
    except ApiError as error:
        if error.status != 400:
            raise
        return api  # Namespaces are not enabled.
    return everywhere


def _wait(api: ApiClient, flags: Flags, params: dict[str, Any]) -> int:
    deadline, index = time.monotonic() + flags["timeout"] / SECOND, 0
    was_diverted = has_response = False
    while True:
        try:
            listing = _fetch(api, params | {"outdated": True, "confirm": True, "min-index": index or ""})
        except ApiError as error:  # The leader may change meanwhile.
            if not has_response or error.status not in (0, 429, 500, 503) or time.monotonic() > deadline:
                raise
            time.sleep(POLL_INTERVAL)
            continue
        index, has_response = listing["Index"], True
        awaited = [row for row in listing["Proxies"] if not (flags["skip-disconnected"] and _is_absent(row))]
        was_diverted |= any(row["IsDiverted"] for row in awaited)
        if was_diverted and not awaited and time.monotonic() < deadline:  # Its callers must learn that it is back.
            index, was_diverted = 0, False
        elif not awaited or time.monotonic() > deadline:
            break
        time.sleep(POLL_INTERVAL)
    if flags["format"] == "json":
        print_json(listing["Proxies"])
    else:
        _print_rows(listing["Proxies"])
        print(_summarize(listing))
    if awaited:
        print(f"Error: not all proxies are up to date after {format_duration(flags['timeout'])}", file=sys.stderr)
    return 1 if awaited else 0


def _is_absent(row: Row) -> bool:
    return row["State"] in _ABSENT and not row["AdmitsDenied"]


def _fetch(api: ApiClient, params: dict[str, Any]) -> dict[str, Any]:
    listing: dict[str, Any] = api.call("GET", PATH, {name: value for name, value in params.items() if value})
    if listing["IsFiltered"] and not listing["Total"]:
        raise CommandError("Error: this token may see none of the proxies: that needs service:read and node:read")
    if listing["IsFiltered"] and params.get("confirm"):
        raise CommandError(
            "Error: some proxies may be hidden from this token, so it cannot confirm a change. "
            "Give it service:read and node:read for all, or wait for fewer with -service or -namespace"
        )
    if params["service"] and not listing["Total"]:
        place = f" in the namespace {api.namespace}" if api.namespace not in ("", ANY_NAMESPACE) else ""
        raise CommandError(f"Error: {params['service']} has no proxy{place}")
    if params.get("confirm") and not listing["Total"] and api.namespace not in ("", ANY_NAMESPACE):
        raise CommandError(f"Error: the namespace {api.namespace} has no proxy")
    return listing


def _print_rows(rows: list[Row]) -> None:
    if not rows:
        return
    now, lines = time.time(), []
    for row in rows:
        service = f"{row['Namespace']}/{row['Service']}" if row.get("Namespace") else row["Service"]
        seconds = max(0, round(now - datetime.fromisoformat(row["Since"]).timestamp()))
        duration = format_duration(seconds * SECOND)
        lines.append([service, row["Node"], row["ID"], row["State"], duration, explain_status(row)])
    print_table([["Service", "Node", "Proxy", "State", "For", "Why"], *lines])
    print()


def _summarize(listing: dict[str, Any]) -> str:
    total, counts = listing["Total"], Counter(row["State"] for row in listing["Proxies"] if row["State"] != "current")
    if not total:
        return "No proxy is registered."
    text = f"{total - counts.total()} of {total} proxies are current"
    text += "".join(f", {count} {state}" for state, count in sorted(counts.items()))
    return text + ("; this token may not see the others." if listing["IsFiltered"] else ".")
