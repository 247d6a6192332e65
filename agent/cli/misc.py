"""`dashboard`, `event`, `keygen`, `maint`, `openapi`, `validate`, `version`."""

import os
import sys
from pathlib import Path

from agent.cli.client import ApiClient
from agent.cli.flags import Flags, check_argument_count, fail
from agent.cli.terminal import printable
from model.goerrors import go_text

PROTOCOLS = (2, 3)
"""The oldest and the newest supported protocol between agents; the oldest is used."""


def event(flags: Flags) -> int:
    """Send a user event."""
    if not flags["name"]:
        return fail("Event name must be specified")
    if len(flags.arguments) > 1:
        return fail("Too many command line arguments.")
    from agent.cli.remote import check_filters

    problem = check_filters(flags)
    if problem:
        return fail(problem)
    payload = flags.arguments[0].encode("utf-8", "surrogateescape") if flags.arguments else b""
    params = {"node": flags["node"], "service": flags["service"], "tag": flags["tag"]}
    result = ApiClient(flags).call("PUT", f"/v1/event/fire/{flags['name']}", params, payload)
    print(f"Event ID: {result['ID']}")
    return 0


def keygen(flags: Flags) -> int:
    """Generate a gossip key."""
    import base64

    print(base64.b64encode(os.urandom(32)).decode())
    return 0


def dashboard(flags: Flags) -> int:
    """Print a Grafana dashboard."""
    import json

    from agent.telemetry.dashboard import compose_dashboard as made

    return _write_document(flags, json.dumps(made(), indent=2, ensure_ascii=False).encode() + b"\n")


def openapi(flags: Flags) -> int:
    """Print the description of the HTTP API."""
    from agent.http import openapi as described
    from agent.http.server import MODULES  # The import registers all routes.

    assert described in MODULES
    return _write_document(flags, described.render_document())


def _write_document(flags: Flags, rendered: bytes) -> int:
    """Write a document to the file in -out, or to standard output."""
    problem = check_argument_count(flags)
    if problem:
        return fail(problem)
    if not flags["out"]:
        print(rendered.decode(), end="")
        return 0
    try:
        Path(flags["out"]).write_bytes(rendered)
    except OSError as error:
        return fail(f"Error writing {flags['out']}: {go_text(error)}")
    return 0


def maint(flags: Flags) -> int:
    """Enable, disable or show maintenance."""
    enable, disable = flags["enable"], flags["disable"]
    if enable and disable:
        return fail("Only one of -enable or -disable may be provided")
    if not (enable or disable) and (flags["reason"] or flags["service"]):
        return fail("-reason and -service need -enable or -disable")
    if flags["reason"] and disable:
        return fail("Reason may only be provided with -enable")
    api = ApiClient(flags)
    if not enable and not disable:
        return _print_maintenance(api)
    params = {"enable": "true" if enable else "false", "reason": flags["reason"]}
    word = "enabled" if enable else "disabled"
    if flags["service"]:
        api.call("PUT", f"/v1/agent/service/maintenance/{flags['service']}", params)
        print(f'Service maintenance is now {word} for "{flags["service"]}"')
    else:
        api.call("PUT", "/v1/agent/maintenance", params)
        print(f"Node maintenance is now {word}")
    return 0


def _print_maintenance(api: ApiClient) -> int:
    checks = api.get("/v1/agent/checks")
    node = api.get("/v1/agent/self")["Config"]["NodeName"]
    for check in checks.values():
        if check["CheckID"] == "_node_maintenance":
            print(f"Node:\n  Name:   {node}\n  Reason: {printable(check['Notes'])}\n")
    for check in checks.values():
        if check["CheckID"].startswith("_service_maintenance:"):
            print(f"Service:\n  ID:     {printable(check['ServiceID'])}\n  Reason: {printable(check['Notes'])}\n")
    return 0


def validate(flags: Flags) -> int:
    """Validate configuration files."""
    from agent.config.settings import NO_DATA_DIR, ConfigError
    from agent.preflight import check_files

    if not flags.arguments:
        return fail("Must specify at least one config file or directory")
    try:
        sources = [("config-dir" if os.path.isdir(name) else "config-file", name) for name in flags.arguments]
        warnings, start_errors = check_files(sources, flags["config-format"])
    except ConfigError as error:
        hint = "\nName all files of the agent together, such as /etc/lictor.d" if str(error) == NO_DATA_DIR else ""
        return fail(f"Config validation failed: {error}{hint}")
    if not flags["quiet"]:
        for warning in warnings:
            print(warning, file=sys.stderr)
        for start_error in start_errors:
            print(f"An agent will not start with it: {start_error}", file=sys.stderr)
        print("Configuration is valid!")
    return 0


def version(flags: Flags) -> int:
    """Show the version."""
    from agent.config.version import CONSUL_VERSION, VERSION, compute_revision

    low, high = PROTOCOLS
    if flags["format"] == "json":
        import json

        rpc = {"Default": low, "Min": low, "Max": high}
        fields = {
            "Version": CONSUL_VERSION,
            "Revision": compute_revision(),
            "Prerelease": "",
            "RPC": rpc,
            "Lictor": VERSION,
        }
        print(json.dumps(fields, indent="   "))
        return 0
    if flags["format"] != "pretty":
        return fail(f"Unknown format: {flags['format']}\n\nAvailable formats are: json, pretty")
    print(f"Consul v{CONSUL_VERSION}")
    print(f"Revision {compute_revision()}")
    print(
        f"Protocol {low} spoken by default, understands {low} to {high}"
        f" (agent will automatically use protocol >{low} when speaking to compatible agents)"
    )
    print(f"lictor v{VERSION}")
    return 0
