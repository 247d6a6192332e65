"""Which gossip pools of its datacenter an agent is in: `gossip`, `segment` and `segments`."""

from agent.config.addresses import ANY, parse_optional_address
from agent.config.schema import SEGMENT, normalize_keys
from agent.config.settings import ConfigError, Ports
from agent.config.settings_reader import SettingsReader
from gossip.options import SegmentOptions
from model.membership import ALL_SEGMENTS

MAX_SEGMENTS = 64
MAX_NAME = 64


def read_own_segment(read: SettingsReader, server: bool) -> str:
    """Return a client's segment. Raises ConfigError, including for keys that contradict each other."""
    name, has_gossip = read.string("segment"), read.flag("gossip", True)
    if server and not has_gossip:
        raise ConfigError("gossip = false can only be used on a client")
    if name and server:
        raise ConfigError("segment can only be set on a client: a server is in all of its `segments`")
    if name and not has_gossip:
        raise ConfigError("segment cannot be used with gossip = false: a segment is a gossip pool")
    return name and _check_name("segment", name)


def read_segments(
    read: SettingsReader, server: bool, bind: str, advertise: str, ports: Ports
) -> tuple[SegmentOptions, ...]:
    """Return a server's segments, given the agent's own addresses and ports. Raises ConfigError."""
    stanzas = read.stanzas("segments")
    if stanzas and not server:
        raise ConfigError("segments can only be set on a server: a client names its own with `segment`")
    if len(stanzas) > MAX_SEGMENTS:
        raise ConfigError(f"segments: there are {len(stanzas)}, and the limit is {MAX_SEGMENTS}")
    taken = [(bind, getattr(ports, name), f"ports.{name}") for name in ("server", "serf_lan", "serf_wan")]
    segments: dict[str, SegmentOptions] = {}
    for number, stanza in enumerate(stanzas):
        key = f"segments[{number}]"
        segment = _read_segment(SettingsReader(normalize_keys(stanza, SEGMENT), f"{key}."), key, bind, advertise)
        if segment.name in segments:
            raise ConfigError(f"{key}.name: there is already a segment {segment.name!r}")
        for host, port, user in taken:
            if port == segment.port and (host == segment.bind or host in ANY or segment.bind in ANY):
                raise ConfigError(f"{key}.port: {port} is already used by {user}")
        taken.append((segment.bind, segment.port, f"the segment {segment.name!r}"))
        segments[segment.name] = segment
    return tuple(segments.values())


def _read_segment(read: SettingsReader, key: str, agent_bind: str, agent_advertise: str) -> SegmentOptions:
    name = _check_name(f"{key}.name", read.string("name"))
    if not read.has("port"):
        raise ConfigError(f"{key}.port: the segment {name!r} needs a port")
    bind = parse_optional_address(f"{key}.bind", read.string("bind")) or agent_bind
    advertise = parse_optional_address(f"{key}.advertise", read.string("advertise"))
    if advertise in ANY:
        raise ConfigError(f"{key}.advertise cannot be 0.0.0.0, :: or [::]")
    has_own_address = bind not in (agent_bind, *ANY)
    if read.flag("rpc_listener") and not has_own_address:
        raise ConfigError(f"{key}.rpc_listener needs a specific `bind` that differs from bind_addr")
    return SegmentOptions(
        name,
        bind,
        advertise or (bind if has_own_address else agent_advertise),
        read.bounded_number("port", 1, 0, 65535),
        read.flag("rpc_listener") and agent_bind not in ANY,  # Otherwise the agent listens there already.
    )


def _check_name(key: str, name: str) -> str:
    if not name.isprintable() or not 0 < len(name.encode()) <= MAX_NAME or name == ALL_SEGMENTS:
        raise ConfigError(f"{key}: must have 1 to {MAX_NAME} printable characters, and cannot be {ALL_SEGMENTS}")
    return name


def find_segment_warnings(segments: tuple[SegmentOptions, ...], bind: str) -> list[str]:
    """Return a warning for each segment whose clients would call an address at which this server does not listen."""
    listening = {bind, *ANY, *(segment.bind for segment in segments if segment.rpc_listener)}
    return [
        f"the clients of the segment {segment.name!r} cannot call this server at {segment.bind}: set rpc_listener"
        for segment in segments
        if bind not in ANY and segment.bind not in listening
    ]
