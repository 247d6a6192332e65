"""Diagnoses why an agent does not join its gossip pool, or why others stay out of it. Pure."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from gossip.envelope import NOT_CONFIGURED, NOT_ENCRYPTED
from gossip.keyring import NO_KEY_FITS
from model.errors import AccessDenied, DuplicateAgent, NoLeader, classify
from model.generations import PROMOTE, REPLACED

KEY_PROCEDURE = "docs/members.md#gossip-keys"
_KEY_MISMATCHES = {
    NO_KEY_FITS: (
        "this agent's gossip key differs from that of {}",
        "On the host with the wrong key, run `lictor cluster start`. If it was set up by hand: stop it, delete "
        "data_dir/serf/*.keyring, set `encrypt` to the key that `lictor keyring -list` shows on the others, and start "
        "it. A restored copy has a key of its own on purpose.",
    ),
    NOT_ENCRYPTED: (
        "this agent has a gossip key, but there is none at {}",
        "If the cluster has a key, set `encrypt` there. If it has none yet, remove `encrypt` and "
        f"data_dir/serf/*.keyring here, restart, and follow {KEY_PROCEDURE}.",
    ),
    NOT_CONFIGURED: (
        "this agent has no gossip key, but there is one at {}",
        "If the cluster has a key, set `encrypt` to it here and restart. If it has none yet, remove `encrypt` and "
        f"data_dir/serf/*.keyring there, restart, and follow {KEY_PROCEDURE}.",
    ),
}
"""The text, with a place for the other agents, and the advice, by the error of an exchange."""


class JoinFacts(NamedTuple):
    """`failure` is why `retry_join` has not succeeded, `name_conflict` the address of an agent with the same name.

    `absent` maps addresses at which a member is expected, but none is alive, to the error of a ping.
    """

    failure: str = ""
    name_conflict: str = ""
    absent: Mapping[str, str] = {}
    attached_to: str | None = None
    """The server of an agent without gossip, or ""; None for other agents."""
    segment: str = ""

    @property
    def has_key_mismatch(self) -> bool:
        """Whether an agent is running, but cannot gossip with this one."""
        return any(error in reason for error in _KEY_MISMATCHES for reason in (self.failure, *self.absent.values()))

    @property
    def has_other_generation(self) -> bool:
        """Whether joining has led to a restored copy, to the cluster that has replaced this one, or to a former one."""
        return any(text in self.failure for text in (PROMOTE, REPLACED))


def diagnose_joining(facts: JoinFacts, is_alone: bool, has_leader: bool) -> Iterator[Finding]:
    """Return the findings; they are warnings as long as this agent is part of a working cluster."""
    result = Result.WARNING if has_leader and not is_alone else Result.FAULT
    if facts.has_other_generation and not facts.attached_to:
        advice = "If this host's cluster is lost, run `lictor cluster join` here, with an invitation from the new one."
        yield Finding(result, "joining", f"cannot join {facts.failure}", advice)
    elif facts.attached_to is not None:
        yield _diagnose_attachment(facts)
    elif facts.name_conflict:
        text = f"the agent at {facts.name_conflict} has the same name"
        yield Finding(Result.FAULT, "joining", text, "Give each agent a unique name, with -node=NAME.")
    elif facts.has_key_mismatch:
        for error, (text, advice) in _KEY_MISMATCHES.items():
            addresses = [address for address, reason in sorted(facts.absent.items()) if error in reason]
            if addresses or error in facts.failure:
                yield Finding(result, "joining", text.format(shorten(addresses) or "its join addresses"), advice)
    elif facts.failure or (facts.absent and not has_leader):
        reasons = facts.failure or "; ".join(f"{address}: {reason}" for address, reason in sorted(facts.absent.items()))
        advice = (
            "Check that `retry_join` names running agents of this datacenter, and that their gossip port (8301) is "
            "open for TCP and UDP."
        )
        if facts.segment or "wrong segment" in reasons:
            advice = "Check that `retry_join` has the servers' port for this agent's `segment`, open for TCP and UDP."
        yield Finding(result, "joining", f"cannot join {reasons}", advice)
    elif not is_alone:
        segment = facts.segment and f" of the segment {facts.segment}"
        yield Finding(Result.OK, "joining", f"this agent has joined the gossip pool{segment}")


def _diagnose_attachment(facts: JoinFacts) -> Finding:
    if facts.attached_to:
        return Finding(Result.OK, "joining", f"this agent has no gossip, and is attached to {facts.attached_to}")
    match classify(facts.failure):
        case AccessDenied():
            advice = "Give the agent a token with node:write for its name: acl.tokens.agent."
        case DuplicateAgent():
            advice = "Stop the copy, and give it its own name and an empty data directory."
        case NoLeader():
            advice = "Use `lictor check` on a server."
        case _:
            advice = "Unless a server has refused it: check that `retry_join` leads to the servers' RPC port."
    text = f"this agent has no gossip, and is attached to no server: {facts.failure or 'none has been tried yet'}"
    return Finding(Result.FAULT, "joining", text, advice)
