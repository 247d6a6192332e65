"""Presents agents without gossip as members, so that the code about members serves both kinds."""

from collections.abc import Mapping

from gossip.consul import client_tags
from gossip.interface import Member, Status
from model.membership import GOSSIP_TAG, MemberRow

_IMPLIED_TAGS = frozenset((*client_tags("", "", ""), GOSSIP_TAG)) - {"build"}


def select_own_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the tags that an agent without gossip chooses itself; its role is not among them."""
    return {key: value for key, value in tags.items() if key not in _IMPLIED_TAGS}


def compose_member(
    name: str, node_id: str, address: str, datacenter: str, tags: Mapping[str, str], status: Status = Status.ALIVE
) -> Member:
    """Return an agent without gossip as a member. Its port is 0."""
    all_tags = {**client_tags(node_id, datacenter, ""), **select_own_tags(tags), GOSSIP_TAG: "0"}
    return Member(name, address, 0, all_tags, status)


def has_gossip(member: Member) -> bool:
    """Return whether a member is in a gossip pool."""
    return bool(member.port) or GOSSIP_TAG not in member.tags


def to_row(member: Member) -> MemberRow:
    return MemberRow(member.name, member.address, member.port, member.tags, int(member.status))


def from_row(row: MemberRow) -> Member:
    status = Status(row.status) if 0 <= row.status <= Status.FAILED else Status.NONE
    return Member(row.name, row.address, row.port, row.tags or {}, status)
