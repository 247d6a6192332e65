"""`connect ca`: the configuration of the mesh's CA, and the replacement of its root."""

import contextlib
import json
import sys
import time
from pathlib import Path
from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from agent.cli.terminal import printable
from agent.diagnostics.findings import shorten
from gossip.interface import Status
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.durations import MINUTE, SECOND
from model.go.errors import go_text

CONFIGURATION, REVOCATION = "/v1/connect/ca/configuration", "/v1/connect/ca/revocation"
DEFAULT_WAIT = 5 * MINUTE
CONFIRMATION_TIME = 20.0
"""Seconds after a revocation's deadline for which the command waits for the proxies."""
POLL_INTERVAL = 0.5
_CA_FIELDS = ("provider", "config", "state", "forcewithoutcrosssigning", "createindex", "modifyindex")


def get_ca_config(flags: Flags) -> int:
    """Show the CA's configuration."""
    configuration = create_client(flags).get(CONFIGURATION)
    ordered = {
        key: configuration[key] for key in ("Provider", "Config", "State") if key in configuration
    } | configuration
    ordered["Config"] = dict(sorted((configuration.get("Config") or {}).items()))
    print(json.dumps(ordered, indent="\t", ensure_ascii=False))
    return 0


def set_ca_config(flags: Flags) -> int:
    """Change the CA's configuration."""
    from model.go.json import match_fields, parse_json
    from model.parsers.config_json import decode_text

    if not flags["config-file"]:
        return fail("The -config-file flag is required")
    try:
        body = parse_json(decode_text(Path(flags["config-file"]).read_bytes()).encode())
    except (OSError, ValueError) as error:
        return fail(f"Error reading config file: {go_text(error)}")
    if not isinstance(body, dict):
        return fail("Error reading config file: it must be an object with Provider and Config")
    if flags["force-without-cross-signing"]:
        body = match_fields(body, "ForceWithoutCrossSigning") | {"ForceWithoutCrossSigning": True}
    if "Config" in match_fields(body, "Config"):  # Otherwise an unknown field may be its misspelling.
        for key in [key for key in body if key.lower().replace("_", "") not in _CA_FIELDS]:
            print(f"Warning: the field {key!r} is unknown and has no effect", file=sys.stderr)
            del body[key]
    api = create_client(flags)
    before = _find_active_root(api)
    api.put(CONFIGURATION, body)
    print("Configuration updated!", flush=True)
    _report_root(before, _find_active_root(api), match_fields(body, "Config").get("Config"))
    return 0


def _find_active_root(api: ApiClient) -> dict[str, Any]:
    """Return the active root; nothing while there is none."""
    try:
        roots = api.get("/v1/connect/ca/roots").get("Roots")
    except ApiError:
        return {}
    return next((root for root in roots or () if root["Active"]), {})


def _report_root(before: dict[str, Any], after: dict[str, Any], settings: object) -> None:
    """Say when a new root ends, and that a new lifetime alone makes none."""
    has_lifetime = isinstance(settings, dict) and "rootcertttl" in (key.lower().replace("_", "") for key in settings)
    if after and after["ID"] != before.get("ID"):
        print(f"The new root is valid until {after['NotAfter']}.", file=sys.stderr)
    elif after and has_lifetime:
        text = f"The root stays, and is valid until {after['NotAfter']}. RootCertTTL applies to the next one"
        print(f"{text}: `lictor connect ca rotate`.", file=sys.stderr)


def rotate(flags: Flags) -> int:
    """Replace the root."""
    limit_arguments(flags)
    if flags["wait"] is not None and not flags["revoke"]:
        raise CommandError("-wait needs -revoke")
    api, wait = create_client(flags), _read_wait(flags)
    root = api.put("/v1/connect/ca/rotate", {"Revoke": flags["revoke"], "Wait": wait})
    print(f"The new root is valid until {root['NotAfter']}.", flush=True)
    if flags["revoke"]:
        return _await_revocation(api, wait)
    print("The earlier one stays trusted for twice LeafCertTTL; `lictor connect ca revoke` ends that.")
    return 0


def revoke(flags: Flags) -> int:
    """Revoke all roots but the active one."""
    limit_arguments(flags)
    api, wait = create_client(flags), _read_wait(flags)
    if not api.put(REVOCATION, {"Wait": wait})["RootIDs"]:
        print("Only the active root is trusted. To replace it, run `lictor connect ca rotate -revoke`.")
        return 0
    return _await_revocation(api, wait)


def _read_wait(flags: Flags) -> int:
    return DEFAULT_WAIT if flags["wait"] is None else int(flags["wait"])


def _await_revocation(api: ApiClient, wait: int) -> int:
    """Follow the leader's work, which goes on without this command."""
    started, shown = time.monotonic(), ""
    status: dict[str, Any] = {"IsConfirmed": False, "IsRemoved": False, "WaitingFor": []}
    while not status["IsConfirmed"] and time.monotonic() < started + wait / SECOND + CONFIRMATION_TIME:
        time.sleep(POLL_INTERVAL)
        try:
            status = api.get(REVOCATION)
        except ApiError as error:  # The leader may change meanwhile.
            if error.status not in (0, 429, 500, 503):
                raise
        others = printable("; ".join(status["WaitingFor"] or ()))
        if others and others != shown and time.monotonic() > started + 3:
            print(f"Waiting for {others} ...", flush=True)
            shown = others
    _warn_of_stopped_agents(api)
    if not status["IsConfirmed"]:
        state = "are revoked, but may still be trusted by" if status["IsRemoved"] else "are not revoked yet, because of"
        raise CommandError(
            f"The earlier roots {state} {shown or 'the servers'}.\n"
            "The leader goes on; `lictor check` and `lictor connect status -outdated` show what is left."
        )
    datacenters = printable(", ".join(status["Datacenters"]))
    print(f"The earlier roots are revoked, and no registered proxy in {datacenters} trusts them any more.")
    print("The proxies close their open connections, since a stolen key may have opened any of them.")
    print("Save a new snapshot: a cluster that is rebuilt from an older one has its roots.")
    return 0


def _warn_of_stopped_agents(api: ApiClient) -> None:
    """Name the hosts on which proxies may run that nobody knows of."""
    with contextlib.suppress(ApiError):
        members = api.get("/v1/agent/members", segment="_all")
        if names := sorted(member["Name"] for member in members if member["Status"] != Status.ALIVE):
            print(
                f"Warning: no agent is running on {printable(shorten(names))}. A proxy that still runs there trusts "
                "the earlier roots until its agent is back. If a host is gone for good: lictor force-leave -prune NAME",
                file=sys.stderr,
            )
