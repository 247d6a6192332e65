"""Diagnoses the identities of the Workload API, and the bundles of federated trust domains. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten


class SpiffeFacts(NamedTuple):
    """The local services that have an identity, some subsets of them, and the failing trust domains; all by name."""

    has_socket: bool = False
    services: Sequence[str] = ()
    with_unknown_user: Sequence[str] = ()
    with_unverifiable_unit: Sequence[str] = ()
    failing_domains: Sequence[str] = ()


def diagnose_spiffe(facts: SpiffeFacts) -> Iterator[Finding]:
    """Yield only problems."""
    without_socket = () if facts.has_socket else facts.services
    for names, reason, advice in (
        (without_socket, "the Workload API is off", "Set workload_api.socket, and restart the agent."),
        (facts.with_unknown_user, "this host has no such user", "Correct identity.user, or create the user."),
        (facts.with_unverifiable_unit, "a unit needs Linux 6.5", "Use identity.user alone, or a newer kernel."),
    ):
        if names:
            yield Finding(Result.WARNING, "SPIFFE", f"nobody gets the identity of {shorten(names)}: {reason}", advice)
    if facts.failing_domains:
        text = f"there is no current bundle for {shorten(facts.failing_domains)}"
        yield Finding(Result.WARNING, "SPIFFE", text, "`lictor connect ca trust-domains` shows why.")
