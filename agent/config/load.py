"""Combines defaults, files and flags, in this order, into one `Config`."""

import contextlib
import os
from pathlib import Path
from typing import Any

import msgspec

from agent.config.addresses import resolve_recursor
from agent.config.build import build_config
from agent.config.definitions.files import find_on_demand, to_api_format
from agent.config.flags import parse_flags
from agent.config.settings import Config, ConfigError
from agent.config.settings_reader import SettingsReader
from agent.config.sources import MergedSettings, find_format, merge_sources, read_sources
from agent.config.stanzas.gossip import find_gossip_warnings
from agent.config.stanzas.segments import find_segment_warnings
from agent.config.validation import check_service, check_start
from agent.config.warnings import collect_warnings


def load_config(argv: list[str], auto_config_settings: dict[str, Any] | None = None) -> tuple[Config, list[str]]:
    """Return the configuration of an agent, and warnings. Raises ConfigError.

    `auto_config_settings` come from the servers; the agent's own settings take precedence.
    """
    flags, sources, dev, config_format = parse_flags(argv)
    read = read_sources(sources, config_format)
    lists = {key: value for key, value in flags.items() if isinstance(value, list)}  # `-recursor` is asked first.
    values = {key: value for key, value in flags.items() if key not in lists}
    ordered = [("flags", lists), ("auto_config", auto_config_settings or {}), *read.parsed, ("flags", values)]
    config, warnings = _build_config(merge_sources(ordered), dev)
    check_start(config)
    config = msgspec.structs.replace(config, recursors=[resolve_recursor(text) for text in config.recursors])
    return config, [*read.warnings, *warnings]


def read_files(sources: list[tuple[str, str]], config_format: str) -> tuple[Config, list[str]]:
    """Return the configuration in files and directories (kind and path of each), and warnings. Raises ConfigError."""
    read = read_sources(sources, config_format)
    config, warnings = _build_config(merge_sources(read.parsed), False)
    return config, [*read.warnings, *warnings]


def read_services(sources: list[tuple[str, str]], config_format: str) -> list[dict[str, Any]]:
    """Return the services defined in files and directories, in the API's format. Raises ConfigError."""
    services = SettingsReader(merge_sources(read_sources(sources, config_format).parsed).values).stanzas("services")
    for number, service in enumerate(services):
        check_service(f"services[{number}]", service)
        if find_on_demand(service):
            raise ConfigError(f"services[{number}]: on_demand runs commands, so it must be in the agent's own files")
    return [to_api_format(service) for service in services]


def list_config_paths(argv: list[str], ca_paths: list[str]) -> list[str]:
    """Return the files and directories of an agent's configuration, and the sources and certificates in the latter.

    `ca_paths` are the files and directories of trusted CAs, which hold certificates whatever their names.
    """
    trusted = {os.path.realpath(path) for path in ca_paths}
    _, sources, _, config_format = parse_flags(argv)
    paths = [path for kind, path in sources if kind != "hcl"]
    for path in tuple(paths):
        with contextlib.suppress(OSError):
            for child in filter(Path.is_file, Path(path).iterdir()):
                is_ca = os.path.realpath(child) in trusted or os.path.realpath(path) in trusted
                if config_format or find_format(child) or is_ca or child.suffix in (".pem", ".crt", ".key"):
                    paths.append(str(child))
    return paths


def _build_config(merged: MergedSettings, dev: bool) -> tuple[Config, list[str]]:
    config = build_config(SettingsReader(merged.values), dev)
    additional_warnings = [
        *collect_warnings(merged.values, config),
        *find_gossip_warnings(config.gossip, config.server),
        *find_segment_warnings(config.gossip.segments, config.bind_addr),
    ]
    return config, [*merged.warnings, *additional_warnings]
