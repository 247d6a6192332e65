"""The settings of a server on which other hosts depend; snapshots and invitations pass them on to new servers."""

from collections.abc import Iterable, Iterator
from typing import Any

from agent.config.settings import Config, Ports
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


def list_keys(values: dict[str, Any]) -> tuple[str, ...]:
    """Return the names of the keys that are set; those in stanzas have the form `acl.token_ttl`."""
    return tuple(sorted(set(_iterate_keys(values)) - _OF_ONE_HOST))


def _iterate_keys(values: dict[str, Any]) -> Iterator[str]:
    for key, value in values.items():
        if isinstance(value, dict) and value:
            yield from (f"{key}.{inner}" for inner in value)
        else:
            yield key


def read_shared_settings(config: Config) -> SharedSettings:
    """Return those of a server."""
    addresses = config.bind_addr, config.advertise_addr
    own = {segment.name for segment in config.gossip.segments if (segment.bind, segment.advertise) != addresses}
    ports = {name: getattr(config.ports, name) for name in SHARED_PORTS}
    return SharedSettings(
        segments={segment.name: segment.port for segment in config.gossip.segments if segment.name not in own},
        ports={name: port for name, port in ports.items() if port != getattr(Ports(), name)},
        bound_segments=sorted(own),
        keys=list(config.set_keys),
    )


def find_missing(shared: SharedSettings, config: Config, more_segments: Iterable[str] = ()) -> list[str]:
    """Return the names of what another server had, and one with `config` lacks."""
    segments = {*(shared.segments or ()), *(shared.bound_segments or ()), *more_segments}
    segments -= {segment.name for segment in config.gossip.segments}
    keys = set(shared.keys or ()) - set(config.set_keys)
    return [*(f"the segment {name}" for name in sorted(segments)), *sorted(keys)]
