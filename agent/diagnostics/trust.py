"""Diagnoses what is about to expire, and what is still trusted after its removal. Pure."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from model.go.durations import SECOND, format_duration
from model.structs.trust import DAY, NOTICE, Expiry, ExpiryKind, RevocationStatus


class TrustFacts(NamedTuple):
    """What the caller may know. `deleted_peerings` are those whose peers have not been told."""

    expiries: Sequence[Expiry] = ()
    revocation: RevocationStatus = RevocationStatus()
    deleted_peerings: Sequence[str] = ()
    failing_peerings: Sequence[str] = ()
    unanswered: Mapping[str, str] = {}
    """Why the servers have not told something, by what that is."""


def diagnose_trust(facts: TrustFacts, now: float) -> Iterator[Finding]:
    """Yield a finding for all that needs attention."""
    problems = [finding for expiry in facts.expiries for finding in _diagnose_expiry(expiry, now)]
    yield from problems
    for subject, reason in facts.unanswered.items():
        yield Finding(Result.WARNING, "certificates", f"not checked, {subject}: {reason}")
    if facts.expiries and not problems and not facts.unanswered:
        first = min(facts.expiries, key=lambda expiry: expiry.not_after)
        text = f"the first to expire is {first.name}, in {_format_span(first.not_after - now)}"
        yield Finding(Result.OK, "certificates", text)
    if not facts.revocation.is_confirmed:
        yield _diagnose_revocation(facts.revocation)
    if facts.failing_peerings:
        text = f"not connected, so their services and roots are out of date: {shorten(facts.failing_peerings)}"
        advice = (
            "The log of the leader that dials says why. If it cannot verify the certificate, it has missed new roots: "
            "establish the peering again with a new token."
        )
        yield Finding(Result.WARNING, "peerings", text, advice)
    if facts.deleted_peerings:
        text = f"deleted here, but the peer has not been reached: {shorten(facts.deleted_peerings)}"
        yield Finding(Result.WARNING, "peerings", text, "The leader keeps trying. Or delete the peering there, too.")


def _diagnose_expiry(expiry: Expiry, now: float) -> Iterator[Finding]:
    name, advice = expiry.name, expiry.advice
    subject = "token" if expiry.kind in (ExpiryKind.AGENT_TOKEN, ExpiryKind.VAULT_TOKEN) else "certificates"
    if expiry.problem:
        yield Finding(Result.FAULT, subject, f"{name}: {expiry.problem}", advice)
    elif now < expiry.not_before:
        text = (
            f"{name} is not yet valid, for another {format_duration(math.ceil(expiry.not_before - now) * SECOND)}: "
            "this host's clock is behind, or the issuer's was ahead"
        )
        yield Finding(Result.FAULT, subject, text, f"Check the clock first. {advice}")
    elif expiry.not_after <= now:
        yield Finding(Result.FAULT, subject, f"{name} has expired", advice)
    elif expiry.not_after - now < (NOTICE if expiry.is_file else expiry.notice):
        yield Finding(Result.WARNING, subject, f"{name} expires in {_format_span(expiry.not_after - now)}", advice)


def _format_span(seconds: float) -> str:
    return f"{seconds / DAY:.0f} days" if seconds >= 1.5 * DAY else format_duration(round(seconds) * SECOND)


def _diagnose_revocation(status: RevocationStatus) -> Finding:
    others = shorten(status.waiting_for or ["the proxies"])
    advice = (
        "`lictor connect status -outdated` shows the proxies: reconnect them, or stop and deregister them. "
        "Start the agents that `lictor members` shows as left or failed, or remove them with `force-leave -prune`."
    )
    if status.is_removed:
        if len(status.datacenters or ()) > 1:
            advice += " If a datacenter is gone for good, `force-leave -wan` its servers, and repeat the revocation."
        return Finding(Result.WARNING, "certificates", f"a revoked root may still be trusted by {others}", advice)
    text = f"a revoked root stays trusted until {status.deadline.rfc3339()} at the latest, to wait for {others}"
    return Finding(Result.WARNING, "certificates", text, f"{advice} `lictor connect ca revoke -wait=0` ends that.")
