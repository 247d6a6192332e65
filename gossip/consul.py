"""The tags of Consul's agents, and the rules for admission to a pool."""

import re
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from gossip.core import Member, Status
from gossip.interface import SERVER_ROLE as SERVER_ROLE
from gossip.serf.intents import RECONNECT_TIMEOUT_TAG
from model.compat.log_formats import CURRENT_FORMAT, LogFormat
from model.generations import Generation, KnownGenerations, parse_generation

CLIENT_ROLE = "node"
TEMPLATED_POLICIES_TAG = "ft_tp"
"""Consul has had templated policies since 1.17; lictor reports 1.16, so it advertises them with a feature tag."""
NAMESPACES_TAG = "ft_ns"
"""A server has it once namespaces are enabled."""
SEGMENTS_TAG = "segments"
"""A server with network segments has a checksum of their names in it."""
GENERATION_TAG = "gen"
"""A server that admits hosts by invitation has its `Generation` in it."""
VOUCHED_TAG = "gen_peers"
"""The beginnings of the IDs of those members of a server's Raft that have no `GENERATION_TAG`."""
_VOUCHED_LENGTH, _MAX_VOUCHED = 6, 10
NEW_LEADER_EVENT = "consul:new-leader"
"""The user event of a new leader; its payload is the name of the node."""
RELEASE_PREFIX = "lictor-"
_LOG_FORMAT_TAG = "ft_log"
_RELEASE = re.compile(r"(\d{1,9})\.(\d{1,9})", re.ASCII)
_FIRST_WITH_NAMESPACES = (0, 7)
_BUILD = re.compile(r"(\d+\.\d+\.\d+)(?:-?([0-9A-Za-z.]+))?(?::.*)?")


@dataclass(frozen=True)
class ServerInfo:
    """A server as described by its tags; `address` is the `ip:port` of its RPC listener."""

    id: str
    name: str
    datacenter: str
    address: str
    bootstrap: bool
    expect: int
    build: str
    raft_version: int
    voter: bool
    status: Status
    grpc_tls: str = ""
    """`ip:port` of its gRPC TLS listener, if any."""
    log_format: int = CURRENT_FORMAT
    """The newest `LogFormat` that it supports."""
    release: str = ""
    segments: str = ""
    """Its `SEGMENTS_TAG`."""
    generation: Generation | None = None
    vouched: tuple[str, ...] = ()
    """The parts of its `VOUCHED_TAG`."""


def _integer_tag(tags: dict[str, str], key: str, default: int | None = None) -> int | None:
    value = tags.get(key)
    if value is None:
        return default
    return int(value) if re.fullmatch(r"\d{1,9}", value, re.ASCII) else None


def parse_server(member: Member) -> ServerInfo | None:
    """Return a member's server info, or None for a client or malformed tags."""
    tags = member.tags
    if tags.get("role") != SERVER_ROLE:
        return None
    port = _integer_tag(tags, "port")
    expect = _integer_tag(tags, "expect", 0)
    raft_version = _integer_tag(tags, "raft_vsn", 0)
    build = _BUILD.match(tags.get("build", ""))
    are_numbers_valid = None not in (
        port,
        expect,
        raft_version,
        _integer_tag(tags, "vsn"),
        _integer_tag(tags, "wan_join_port", 0),
    )
    if not are_numbers_valid or build is None:
        return None
    host = f"[{member.address}]" if ":" in member.address else member.address
    grpc_port = _integer_tag(tags, "grpc_tls_port")
    has_templated_policies = TEMPLATED_POLICIES_TAG in tags or [*map(int, build[1].split("."))] >= [1, 17]
    untagged_format = LogFormat.RELEASE_0_2 if has_templated_policies else LogFormat.RELEASE_0_1
    return ServerInfo(
        id=tags.get("id", ""),
        name=member.name,
        datacenter=tags.get("dc", ""),
        address=f"{host}:{port}",
        bootstrap="bootstrap" in tags,
        expect=expect or 0,
        build=build[1],
        raft_version=raft_version or 0,
        voter="read_replica" not in tags and "nonvoter" not in tags,
        status=member.status,
        grpc_tls=f"{host}:{grpc_port}" if grpc_port else "",
        log_format=_integer_tag(tags, _LOG_FORMAT_TAG) or untagged_format,
        release=read_release(member),
        segments=tags.get(SEGMENTS_TAG, ""),
        generation=parse_generation(tags.get(GENERATION_TAG, "")),
        vouched=tuple(filter(None, tags.get(VOUCHED_TAG, "").split(","))),
    )


def generation_tags(generation: Generation, untagged_ids: Iterable[str]) -> dict[str, str]:
    """Return a server's tags for its generation, given the members of its Raft that have no such tags."""
    vouched = ",".join(sorted(server_id[:_VOUCHED_LENGTH] for server_id in untagged_ids)[:_MAX_VOUCHED])
    return {GENERATION_TAG: generation.format()} | ({VOUCHED_TAG: vouched} if vouched else {})


def check_generation(generations: KnownGenerations, member: Member) -> str:
    """Return why a live member must be kept out of a pool, as a server of another generation; "" to admit it."""
    if GENERATION_TAG not in member.tags:
        return ""
    refusal = generations.explain_refusal(member.tags.get("dc", ""), parse_generation(member.tags[GENERATION_TAG]))
    return refusal and f"the server {member.name} {refusal}"


def select_usable(generations: KnownGenerations, servers: Iterable[ServerInfo]) -> list[ServerInfo]:
    """Return those of one datacenter's servers to which calls may go.

    A server without a generation may be a copy, or a former server, of a release before 0.9. So while a server with a
    generation is alive, that one has to vouch for it.
    """
    admitted = [info for info in servers if not generations.explain_refusal(info.datacenter, info.generation)]
    vouching = [info for info in admitted if info.generation is not None and info.status is Status.ALIVE]
    vouched = tuple(prefix for info in vouching for prefix in info.vouched)
    return [info for info in admitted if not vouching or info.generation is not None or info.id.startswith(vouched)]


def drop_former_names(servers: Sequence[ServerInfo]) -> list[ServerInfo]:
    """Return the servers without the former names of running ones, which a pool keeps as failed or left for days."""
    running = (Status.ALIVE, Status.LEAVING)
    running_ids = {server.id for server in servers if server.status in running}
    return [server for server in servers if server.status in running or server.id not in running_ids]


def find_log_format(members: Iterable[Member], address: str) -> int | None:
    """Return the `LogFormat` of the live server whose RPC is at `ip:port`; None if there is none among the members."""
    servers = (parse_server(member) for member in members if member.status in (Status.ALIVE, Status.LEAVING))
    return min((info.log_format for info in servers if info is not None and info.address == address), default=None)


def read_release(member: Member) -> str:
    """Return a member's lictor version, which follows the compatible Consul version; "" if it is not lictor."""
    release = member.tags.get("build", "").partition(":")[2]
    return release.removeprefix(RELEASE_PREFIX) if release.startswith(RELEASE_PREFIX) else ""


def is_consul(member: Member) -> bool:
    """Return whether a member is Consul, whose version has a revision. That of lictor before 0.3 has none."""
    return ":" in member.tags.get("build", "") and not read_release(member)


def find_without_namespaces(members: Iterable[Member]) -> list[Member]:
    """Return the agents that have not left, and are Consul or a release of lictor from before namespaces."""
    return [member for member in members if member.status is not Status.LEFT and _lacks_namespaces(member)]


def is_older_lictor(member: Member, first: tuple[int, int]) -> bool:
    """Return whether an agent is a release of lictor before the `first`."""
    return is_older(member, first) and not is_consul(member)


def is_older(member: Member, first: tuple[int, int]) -> bool:
    """Return whether an agent is Consul, or a release of lictor before the `first`."""
    release = _RELEASE.match(read_release(member))
    return release is None or (int(release[1]), int(release[2])) < first


def _lacks_namespaces(member: Member) -> bool:
    if member.tags.get("role") == CLIENT_ROLE:
        return is_older(member, _FIRST_WITH_NAMESPACES)
    server = parse_server(member)
    return server is not None and server.log_format < LogFormat.RELEASE_0_7


def list_older_addresses(servers: Iterable[Member]) -> frozenset[str]:
    """Return `ip:port` of the live servers that lack namespaces."""
    older = filter(None, map(parse_server, find_without_namespaces(servers)))
    return frozenset(server.address for server in older if server.status is not Status.FAILED)


def check_wan_admission(member: Member) -> str:
    """Return why a member must be kept out of the WAN pool; "" to admit it."""
    return "" if parse_server(member) is not None else f"Member '{member.name}' is not a server"


def common_tags(node_id: str, datacenter: str, build: str) -> dict[str, str]:
    """Return the tags common to servers and clients; `build` is a version, optionally with `:` and a revision."""
    return {
        "dc": datacenter,
        "id": node_id,
        "segment": "",
        "vsn": "2",
        "vsn_min": "2",
        "vsn_max": "3",
        "build": build if ":" in build else f"{build}:",
    }


def client_tags(node_id: str, datacenter: str, build: str, reconnect: str = "") -> dict[str, str]:
    """Return the tags of a client agent; `reconnect` is the Go duration after which it may be reaped."""
    reconnect_tags = {RECONNECT_TIMEOUT_TAG: reconnect} if reconnect else {}
    return {"role": CLIENT_ROLE, **common_tags(node_id, datacenter, build), **reconnect_tags}


def server_tags(
    node_id: str, datacenter: str, build: str, port: int, wan_port: int, bootstrap: bool, expect: int
) -> dict[str, str]:
    """Return the tags of a server; `port` is its RPC port."""
    tags = {
        "role": SERVER_ROLE,
        **common_tags(node_id, datacenter, build),
        "port": str(port),
        "raft_vsn": "3",
        "acls": "0",
        "ft_fs": "1",
        "ft_si": "1",
        TEMPLATED_POLICIES_TAG: "1",
        _LOG_FORMAT_TAG: str(CURRENT_FORMAT),
    }
    if wan_port > 0:
        tags["wan_join_port"] = str(wan_port)
    if bootstrap or expect == 1:
        tags["bootstrap"] = "1"
    elif expect:
        tags["expect"] = str(expect)
    return tags


def summarize_segments(names: Iterable[str]) -> str:
    """Return the value of `SEGMENTS_TAG`; "" for a server without segments."""
    text = "\n".join(sorted(names))
    return text and f"{zlib.crc32(text.encode()):08x}"


def check_admission(
    own_name: str,
    own_id: str,
    datacenter: str,
    member: Member,
    own_address: str = "",
    own_port: int = 0,
    segment: str = "",
) -> str:
    """Return why a member must be kept out of the pool of a datacenter's segment; "" to admit it.

    A member with this agent's ID, address and port is this agent under its previous name, which will soon fail.
    """
    tags = member.tags
    role = tags.get("role")
    if role not in (SERVER_ROLE, CLIENT_ROLE):
        return ""
    if tags.get("dc") != datacenter:
        return f"Member '{member.name}' part of wrong datacenter '{tags.get('dc', '')}'"
    if tags.get("segment", "") != segment:
        return f"Member '{member.name}' part of wrong segment '{tags.get('segment', '')}' (expected '{segment}')"
    same_id = tags.get("id", "").lower() == own_id.lower() and bool(own_id)
    if same_id and member.name.lower() != own_name.lower() and (member.address, member.port) != (own_address, own_port):
        return f"Member '{member.name}' has conflicting node ID '{tags['id']}' with this agent's ID"
    return ""
