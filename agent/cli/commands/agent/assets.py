"""`dashboard` and `openapi`: print documents for other tools."""

from pathlib import Path

from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from model.go.errors import go_text


def dashboard(flags: Flags) -> int:
    """Print a Grafana dashboard, or the configuration or the alerts of Prometheus."""
    limit_arguments(flags)
    if flags["prometheus"] and flags["alerts"]:
        return fail("-prometheus and -alerts print different files: run the command once for each")
    if flags["prometheus"]:
        from agent.cli.client import create_client
        from agent.cli.commands.agent.scrape_job import compose_configuration

        return _write_document(flags, _to_yaml(compose_configuration(create_client(flags))), is_secret=True)
    if flags["alerts"]:
        from agent.telemetry.alerts import compose_rules

        return _write_document(flags, _to_yaml(compose_rules()))
    import json

    from agent.telemetry.dashboard import compose_dashboard

    return _write_document(flags, json.dumps(compose_dashboard(), indent=2, ensure_ascii=False).encode() + b"\n")


def openapi(flags: Flags) -> int:
    """Print the description of the HTTP API."""
    from agent.http.api import load_routes
    from agent.http.openapi import render_document

    limit_arguments(flags)
    load_routes()
    return _write_document(flags, render_document())


def _to_yaml(document: object) -> bytes:
    import yaml

    return str(yaml.safe_dump(document, sort_keys=False, width=120)).encode()


def _write_document(flags: Flags, rendered: bytes, is_secret: bool = False) -> int:
    """Write a document to the file in -out, or to standard output. A new file with a secret gets the mode 600."""
    if not flags["out"]:
        print(rendered.decode(), end="")
        return 0
    try:
        Path(flags["out"]).touch(0o600 if is_secret else 0o666)
        Path(flags["out"]).write_bytes(rendered)
    except OSError as error:
        return fail(f"Error writing {flags['out']}: {go_text(error)}")
    return 0
