"""Explains why the cluster does not respond, and what to do, in one line. Pure.

The same line appears in the log, below the error of a command, and in `lictor check`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from gossip.consul import ServerInfo, parse_server
from gossip.core import Member, Status
from model.go.errors import format_address

GOSSIP_PORT = 8301
"""The port of `retry_join` addresses without one."""
_ELECTING = "the servers are about to elect a leader; if that takes longer than a few seconds, their logs say why"


class ClusterView(NamedTuple):
    """An agent's view of its cluster.

    `is_joining`: it has addresses to join. `join_failure` is why joining has not succeeded yet, `name_conflict` the
    address of another agent with the same name. Without `may_name`, servers are shown by their addresses, which are
    public.
    """

    members: Sequence[Member]
    is_joining: bool = False
    join_failure: str = ""
    name_conflict: str = ""
    may_name: bool = True
    raft_voters: Sequence[str] = ()
    """On a server that has been in a cluster: `ip:port` of the voters, which the pool may have forgotten."""

    def list_servers(self, servers: Sequence[ServerInfo]) -> str:
        """Return the names of servers, or their addresses."""
        return ", ".join(info.name if self.may_name else info.address for info in servers)


def explain_unavailability(view: ClusterView) -> str:
    """Return why there is no server or no leader."""
    if view.name_conflict:
        return f"another agent has the same name ({view.name_conflict}): give each a unique name, with -node=NAME"
    servers = [(member, info) for member in view.members if (info := parse_server(member)) is not None]
    alive = [(member, info) for member, info in servers if member.status is Status.ALIVE]
    if not alive:
        return _explain_missing_servers(view, [info for _, info in servers])
    failed = [info for member, info in servers if member.status is Status.FAILED and info.voter]
    voters = [info for _, info in alive if info.voter]
    expect = max(info.expect for _, info in alive)
    total = len(voters) + len(failed)
    if failed and len(voters) <= total // 2:
        gone = view.list_servers(failed)
        return f"{len(failed)} of {total} servers are not responding ({gone}): start them again with their data"
    present = {info.address for info in voters}
    if absent := [address for address in view.raft_voters if address not in present]:
        count = len(view.raft_voters)
        if len(absent) >= count / 2:
            return (
                f"{len(absent)} of {count} servers are not responding ({', '.join(absent)}): start them again with "
                "their data, or repair the network to them"
            )
    if view.raft_voters:
        return _ELECTING
    if len(voters) < expect:
        member = alive[0][0]
        address = member.address if member.port == GOSSIP_PORT else format_address(member.address, member.port)
        missing = expect - len(voters)
        join_failure = f". It cannot join {view.join_failure}" if view.join_failure else ""
        return (
            f"waiting for {missing} more server{'s' * (missing > 1)}: {len(voters)} of {expect} "
            f"{'is' if len(voters) == 1 else 'are'} here ({view.list_servers(voters)}). "
            f"Start the other{'s' * (missing > 1)} with -retry-join={address}{join_failure}"
        )
    if len({info.expect for _, info in alive if not info.bootstrap}) > 1:
        expected = ", ".join(f"{view.list_servers([info])}: {info.expect}" for _, info in alive)
        return f"the servers do not agree on bootstrap_expect ({expected}): give all of them the same number"
    if not expect and not any(info.bootstrap for _, info in alive):
        return (
            "no server leads, and none may bootstrap a cluster. If there has been one, `lictor check` on a server "
            "names those that are missing. Only for a new cluster, start its first server with -bootstrap-expect=1"
        )
    return _ELECTING


def _explain_missing_servers(view: ClusterView, gone: Sequence[ServerInfo]) -> str:
    """Return why a client has no server."""
    if view.join_failure:
        return f"this agent cannot join the cluster: {view.join_failure}"
    if gone:
        return f"no server is responding any more ({view.list_servers(gone)})"
    if view.is_joining:
        return "this agent is still joining the cluster"
    return "this agent is a client and knows no server: specify one with -retry-join=ADDRESS, or make this one a server"
