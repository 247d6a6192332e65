"""The settings of a server on which other hosts depend; snapshots and invitations pass them on to new servers."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from agent.config.flags import parse_flags
from agent.config.settings import Config, ConfigError, Ports
from agent.config.sources import merge_sources, read_sources
from model.structs.cluster import SharedSettings

SHARED_PORTS = ("server", "serf_lan", "serf_wan", "grpc_tls")
"""Those that other hosts dial."""
_OF_ONE_HOST = frozenset(
    (
        *("advertise_addr", "bind_addr", "bootstrap", "checks", "data_dir", "node_id", "node_name", "services"),
        *("log_file", "log_level", "log_rotate_max_files", "pid_file", "retry_join", "retry_join_wan", "segments"),
        *(f"ports.{name}" for name in SHARED_PORTS),
    )
)
"""Keys that a new server need not be told about: each host has its own, or `SharedSettings` has their values."""


def _list_keys(argv: list[str]) -> set[str]:
    """Return the keys in an agent's files, in the form `acl.token_ttl`; none while a file is invalid. Blocks."""
    try:
        _, sources, _, config_format = parse_flags(argv)
        values = merge_sources(read_sources(sources, config_format).parsed).values
    except ConfigError:
        return set()
    return set(_iterate_keys(values)) - _OF_ONE_HOST


def _iterate_keys(values: dict[str, Any]) -> Iterator[str]:
    for key, value in values.items():
        if isinstance(value, dict) and value:
            yield from (f"{key}.{inner}" for inner in value)
        else:
            yield key


def read_shared_settings(config: Config, argv: list[str]) -> SharedSettings:
    """Return those of the server that was started with `argv`. Blocks."""
    addresses = config.bind_addr, config.advertise_addr
    own = {segment.name for segment in config.gossip.segments if (segment.bind, segment.advertise) != addresses}
    ports = {name: getattr(config.ports, name) for name in SHARED_PORTS}
    return SharedSettings(
        segments={segment.name: segment.port for segment in config.gossip.segments if segment.name not in own},
        ports={name: port for name, port in ports.items() if port != getattr(Ports(), name)},
        bound_segments=sorted(own),
        keys=sorted(_list_keys(argv)),
    )


def find_missing(
    shared: SharedSettings, config: Config, config_dir: Path, more_segments: Iterable[str] = ()
) -> list[str]:
    """Return the names of what another server had, and one with `config` lacks."""
    segments = {*(shared.segments or ()), *(shared.bound_segments or ()), *more_segments}
    segments -= {segment.name for segment in config.gossip.segments}
    keys = set(shared.keys or ()) - _list_keys([f"-config-dir={config_dir}"])
    return [*(f"the segment {name}" for name in sorted(segments)), *sorted(keys)]
