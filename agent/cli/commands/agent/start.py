"""`lictor agent`."""

import sys

from agent.cli.command import Command, Flag
from agent.cli.flags import Flags
from agent.cli.help import format_command_help
from agent.config.keys import FLAGS
from model.go.errors import format_address


def agent(flags: Flags) -> int:
    """Run an agent in the foreground."""
    from agent.host.process import disable_garbage_collection

    disable_garbage_collection()
    from agent.config.load import load_config
    from agent.config.settings import NO_DATA_DIR, ConfigError
    from agent.config.version import CONSUL_VERSION, VERSION
    from agent.http.transport.early_ports import open_early
    from agent.telemetry.logs import configure_logging

    if any(word in ("-h", "-help", "--help") for word in flags.words):
        print(format_agent_help(), end="")
        return 0
    try:
        config, warnings = load_config(flags.words)
        configure_logging(config.log_level, config.log_json, config.log_to)
    except ConfigError as error:
        print(f"==> {error}", file=sys.stderr)
        if str(error) == NO_DATA_DIR:
            print("    To try lictor: lictor agent -dev. To keep data: -data-dir=/var/lib/lictor", file=sys.stderr)
        return error.exit_code
    except (ValueError, OSError) as error:
        print(f"==> {error}", file=sys.stderr)
        return 1
    ports = config.ports
    print("==> Starting Consul agent...", flush=True)
    print(f"              Version: 'lictor {VERSION} (as Consul {CONSUL_VERSION})'")
    print(f"            Node name: '{config.node_name}'")
    print(f"           Datacenter: '{config.datacenter}' (Segment: '')")
    print(f"               Server: {str(config.server).lower()} (Bootstrap: {str(config.bootstrap).lower()})")
    clients = " ".join(config.client_addrs)
    print(f"          Client Addr: [{clients}] (HTTP: {ports.http}, HTTPS: {ports.https}, DNS: {ports.dns})")
    print(f"         Cluster Addr: {config.advertise_addr} (LAN: {ports.serf_lan}, WAN: {ports.serf_wan})")
    print(f"    Gossip Encryption: {str(config.gossip.is_encrypted).lower()}")
    if config.ui and ports.http > 0:
        host = next((item for item in config.http_addrs if not item.startswith("unix:")), "127.0.0.1")
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
        print(f"               Web UI: http://{format_address(host, ports.http)}{config.ui_path}")
    if config.dev:
        print("\n    Press Ctrl-C to stop; an agent with -dev keeps nothing.")
    print("\n==> Log data will now stream in as it occurs:\n", flush=True)
    open_ports = {} if config.auto_encrypt.tls else open_early(config.http_addrs, config.ports.http)
    # The imports below are slower than everything before them.
    import asyncio

    from agent.host.process import load_http_server

    load_http_server()
    from agent.lifecycle import run_agent

    coroutine = run_agent(config, warnings, flags.words, open_ports)
    try:
        import uvloop
    except ImportError:
        return asyncio.run(coroutine)
    return uvloop.run(coroutine)


def format_agent_help() -> str:
    """Return the text of `lictor agent -h`."""
    return format_command_help("agent", AGENT)


_ABOUT = """
Runs an agent, as a server or as a client, until it is stopped. It reads configuration files and directories in the
given order; all other flags override them.

    $ lictor agent -dev
    $ lictor agent -server -bootstrap-expect=3 -data-dir=/var/lib/lictor -retry-join=10.0.0.1

docs/configuration.md describes every key. At start, the agent warns about keys that have no effect.
"""
_SOURCES = {
    "config-dir": ("", "text", "Directory of configuration files, read in the order of their names; can be repeated."),
    "config-file": ("", "text", "Configuration file (.json or .hcl); can be repeated."),
    "config-format": ("", "text", "Format of all configuration files: json or hcl."),
}


def _agent_flags() -> tuple[Flag, ...]:
    rows = {
        "dev": ("", "bool", "Run a single server that keeps its data in memory, for development."),
        **_SOURCES,
        **FLAGS,
    }
    kinds = {"bool": "bool", "int": "int"}
    return tuple(Flag(name, row[2], kinds.get(row[1], "text"), None) for name, row in rows.items())


AGENT = Command("server", "agent", "Runs an agent", _agent_flags(), _ABOUT, raw=True)
"""The command with all of its flags, which are those of the configuration keys."""
