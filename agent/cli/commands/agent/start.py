"""`lictor agent`."""

import re
import sys
from typing import TYPE_CHECKING

from agent.cli.command import Command, Flag
from agent.cli.flags import Flags
from agent.cli.help import format_command_help
from agent.config.keys import FLAGS
from model.go.errors import format_address

if TYPE_CHECKING:
    from agent.config.settings import Config


def agent(flags: Flags) -> int:
    """Run an agent in the foreground."""
    from agent.host.process import disable_garbage_collection

    disable_garbage_collection()
    from agent.config.load import load_config
    from agent.config.settings import NO_DATA_DIR, ConfigError
    from agent.host.free_ports import pick_free_ports
    from agent.http.transport.early_ports import open_early
    from agent.telemetry.logs import configure_logging

    if any(word in ("-h", "-help", "--help") for word in flags.words):
        print(format_agent_help(), end="")
        return 0
    try:
        config, warnings = load_config(flags.words)
        has_free_ports = config.ports.server == 0
        config = pick_free_ports(config)
        configure_logging(config.log_level, config.log_json, config.log_to)
    except ConfigError as error:
        print(f"==> {error}", file=sys.stderr)
        if str(error) == NO_DATA_DIR:
            print("    To try lictor: lictor agent -dev. To keep data: -data-dir=/var/lib/lictor", file=sys.stderr)
        return error.exit_code
    except (ValueError, OSError) as error:
        print(f"==> {error}", file=sys.stderr)
        return 1
    if has_free_ports or not config.log_json:
        _print_banner(config, has_free_ports)
    early_addresses = () if config.auto_encrypt.tls else config.http_addrs
    with open_early(early_addresses, config.ports.http, config.unix_sockets) as open_ports:
        # The imports below are slower than everything before them.
        import asyncio

        from agent.lifecycle import run_agent

        coroutine = run_agent(config, warnings, flags.words, open_ports)
        try:
            import uvloop
        except ImportError:
            return asyncio.run(coroutine)
        return uvloop.run(coroutine)


def _print_banner(config: "Config", has_free_ports: bool) -> None:
    from agent.config.version import CONSUL_VERSION, VERSION

    ports, segment = config.ports, "<all>" if config.gossip.segments else config.gossip.segment
    print("==> Starting Consul agent...", flush=True)
    print(f"              Version: 'lictor {VERSION} (as Consul {CONSUL_VERSION})'")
    print(f"            Node name: '{config.node_name}'")
    print(f"           Datacenter: '{config.datacenter}' (Segment: '{segment}')")
    print(f"               Server: {str(config.server).lower()} (Bootstrap: {str(config.bootstrap).lower()})")
    clients = " ".join(config.client_addrs)
    print(f"          Client Addr: [{clients}] (HTTP: {ports.http}, HTTPS: {ports.https}, DNS: {ports.dns})")
    pools = f"LAN: {ports.serf_lan}, WAN: {ports.serf_wan}" if config.gossip.is_enabled else "no gossip"
    print(f"         Cluster Addr: {config.advertise_addr} ({pools})")
    if has_free_ports:
        print(f"          Other Ports: (RPC: {ports.server}, gRPC: {ports.grpc}, gRPC-TLS: {ports.grpc_tls})")
    print(f"    Gossip Encryption: {str(config.gossip.is_encrypted).lower()}")
    if config.ui and ports.http > 0:
        host = next((item for item in config.http_addrs if not item.startswith("unix:")), "127.0.0.1")
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
        print(f"               Web UI: http://{format_address(host, ports.http)}{config.ui_path}")
    if config.dev:
        print("\n    Press Ctrl-C to stop; an agent with -dev keeps nothing.")
    print("\n==> Log data will now stream in as it occurs:\n", flush=True)


def format_agent_help() -> str:
    """Return the text of `lictor agent -h`."""
    return format_command_help("agent", describe_agent())


_ABOUT = """
Runs an agent, as a server or as a client, until it is stopped. It reads configuration files and directories in the
given order; all other flags override them.

    $ lictor agent -dev
    $ lictor agent -server -bootstrap-expect=3 -data-dir=/var/lib/lictor -retry-join=10.0.0.1

docs/configuration.md describes every key. At start, the agent warns about keys that have no effect.
"""
_FLAGS_WITHOUT_KEY = (
    Flag("config-dir", "Directory of configuration files, read in the order of their names.", "list"),
    Flag("config-file", "Configuration file (.json or .hcl).", "list"),
    Flag("config-format", "Format of all configuration files: json or hcl."),
    Flag("dev", "Run a single server that keeps its data in memory, for development.", "bool", None),
    Flag("hcl", "Configuration as HCL.", "list"),
)


def describe_agent() -> Command:
    """Return the command with all of its flags, which are described like their configuration keys."""
    flags = (_describe_flag(name, key, kind) for name, (key, kind) in FLAGS.items() if key)
    return Command("server", "agent", "Runs an agent", (*_FLAGS_WITHOUT_KEY, *flags), _ABOUT, raw=True)


def _describe_flag(name: str, key: str, kind: str) -> Flag:
    from agent.config.deprecations import REPLACEMENTS
    from agent.config.descriptions import Varies, default_of, describe

    key = REPLACEMENTS.get(key, key)
    current_name = next((other for other, row in FLAGS.items() if row[0] == key), name)
    text = describe(key) if name == current_name else f"Deprecated alias of -{current_name}."
    text = re.sub(r"see \[.*?]\(([\w./-]+).*?\)", r"see docs/\1", text)
    text = re.sub(r"\[(.*?)]\(.*?\)", r"\1", text)
    default = default_of(key)
    if isinstance(default, Varies):
        text += f" Default: {default}."
    if kind == "map":  # Unlike the maps of other commands, it is not written as key=value.
        text, kind = f"{text} Written as key:value.", "list"
    return Flag(name, text.replace("`", ""), kind, default if default and not isinstance(default, Varies) else None)
