"""`version`: prints the versions of lictor and of the compatible Consul."""

from agent.cli.flags import Flags
from agent.cli.output import fail

PROTOCOLS = (2, 3)
"""The oldest and the newest supported protocol between agents; the oldest is used."""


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
