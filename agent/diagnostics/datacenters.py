"""Diagnoses a server's connection to the other datacenters. Pure."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from gossip.consul import parse_server
from gossip.core import Member, Status
from gossip.keyring import NO_KEY_FITS

_FIND_CAUSE = (
    "Run `lictor check` on their servers, and open ports 8300 and 8302. "
    "If one is gone for good: lictor force-leave -wan NAME.DATACENTER"
)
_SHARE_KEY = (
    "If a datacenter has missed a change of the gossip key, run `lictor keyring -install=KEY`, `-use=KEY` and "
    "`-remove=OLD` there, with the key that `lictor keyring -list -local-only` shows in the others."
)


class DatacenterFacts(NamedTuple):
    """The other datacenters with a live server, and those with only failed ones; and why joining them fails."""

    alive: frozenset[str] = frozenset()
    failed: frozenset[str] = frozenset()
    join_failure: str = ""


def describe_wan_pool(members: Iterable[Member], own_datacenter: str, join_failure: str) -> DatacenterFacts:
    """Return the facts in the members of the WAN pool."""
    by_status: dict[Status, set[str]] = {Status.ALIVE: set(), Status.FAILED: set()}
    for member in members:
        server = parse_server(member)
        if server is not None and server.datacenter != own_datacenter and member.status in by_status:
            by_status[member.status].add(server.datacenter)
    alive = frozenset(by_status[Status.ALIVE])
    return DatacenterFacts(alive, frozenset(by_status[Status.FAILED]) - alive, join_failure)


def diagnose_datacenters(facts: DatacenterFacts) -> Iterator[Finding]:
    """Yield one finding; none for a server that knows of no other datacenter."""
    if facts.join_failure and not facts.alive:
        advice = _SHARE_KEY if NO_KEY_FITS in facts.join_failure else f"{_FIND_CAUSE}. {_SHARE_KEY}"
        yield Finding(Result.WARNING, "datacenters", f"cannot join {facts.join_failure}", advice)
    elif facts.failed:
        yield Finding(Result.WARNING, "datacenters", f"not responding: {shorten(sorted(facts.failed))}", _FIND_CAUSE)
    elif facts.alive:
        yield Finding(Result.OK, "datacenters", f"connected to {shorten(sorted(facts.alive))}")
