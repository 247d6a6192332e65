"""`dashboard` and `openapi`: print documents for other tools."""

from pathlib import Path

from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from model.go.errors import go_text

"""The oldest and the newest supported protocol between agents; the oldest is used."""


def dashboard(flags: Flags) -> int:
    """Print a Grafana dashboard."""
    import json

    from agent.telemetry.dashboard import compose_dashboard

    return _write_document(flags, json.dumps(compose_dashboard(), indent=2, ensure_ascii=False).encode() + b"\n")


def openapi(flags: Flags) -> int:
    """Print the description of the HTTP API."""
    from agent.http.api import load_routes
    from agent.http.openapi import render_document

    load_routes()
    return _write_document(flags, render_document())


def _write_document(flags: Flags, rendered: bytes) -> int:
    """Write a document to the file in -out, or to standard output."""
    limit_arguments(flags)
    if not flags["out"]:
        print(rendered.decode(), end="")
        return 0
    try:
        Path(flags["out"]).write_bytes(rendered)
    except OSError as error:
        return fail(f"Error writing {flags['out']}: {go_text(error)}")
    return 0
