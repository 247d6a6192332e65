"""Diagnoses whether the proxies of the datacenter are up to date. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from model.namespaces import qualified, stored
from model.structs.proxy_status import ProxyStatus, SyncState

MIN_SECONDS = 10.0
"""Seconds for which a proxy may be behind or disconnected before that is a finding: it may be restarting."""
MAX_FAULTS = 5
"""The most proxies that get a finding of their own."""
MANY_SERVICES = 200
"""The number of services from which an Envoy should load only those that it dials."""
_LOAD_LESS = (
    "Set envoy_load_on_first_call = true in the Config of proxy-defaults, and restart them. "
    "A proxy's first call to each service then needs its agent."
)
_REMEDY = "Correct that cause. If its token is refused, restart the proxy with a valid one."
_ADVICE = "`lictor connect status -outdated` lists them with their reasons."


class ProxyFacts(NamedTuple):
    """The proxies that are not current, and the number of all that the caller may see."""

    outdated: Sequence[ProxyStatus] = ()
    total: int = 0
    loaded_services: Sequence[int] = ()
    """For each transparent Envoy of this agent that loads all services at its start, their number."""


def diagnose_proxies(facts: ProxyFacts, now: float) -> Iterator[Finding]:
    """Yield the findings; `now` is in seconds since the epoch."""
    faulty = [status for status in facts.outdated if status.admits_denied or status.closed_ports]
    for status in faulty[:MAX_FAULTS]:
        text = f"{_name(status)} is {status.state}, and {_describe_harm(status)}: {status.reason}"
        yield Finding(Result.FAULT, "proxies", text, _REMEDY)
    if len(faulty) > MAX_FAULTS:
        text = f"{len(faulty) - MAX_FAULTS} more admit denied calls, or have closed ports"
        yield Finding(Result.FAULT, "proxies", text, _ADVICE)
    lasting = [
        status
        for status in facts.outdated
        if not (status.admits_denied or status.closed_ports)
        if status.state == SyncState.REJECTING or now > status.since.unix + MIN_SECONDS
    ]
    for state in SyncState:
        if names := [_name(status) for status in lasting if status.state == state]:
            yield Finding(Result.WARNING, "proxies", f"{state}: {shorten(names)}", _ADVICE)
    if facts.total and not facts.outdated:
        text = (
            f"all {facts.total} of the datacenter are up to date" if facts.total > 1 else "the only one is up to date"
        )
        yield Finding(Result.OK, "proxies", text)
    if large := [count for count in facts.loaded_services if count >= MANY_SERVICES]:
        subject = f"{len(large)} Envoys of this agent load" if len(large) > 1 else "an Envoy of this agent loads"
        text = f"{subject} up to {max(large)} services, which costs memory and time at each start"
        yield Finding(Result.WARNING, "proxies", text, _LOAD_LESS)


def _describe_harm(status: ProxyStatus) -> str:
    """Say what follows from a proxy's outdated rules."""
    if status.admits_denied:
        return "admits a call that is denied" + (", so callers avoid it" if status.is_diverted else "")
    ports = status.closed_ports or ()
    numbers = ", ".join(map(str, ports))
    return f"has closed its port{'s' * (len(ports) > 1)} {numbers}, since its old rules admit a denied call"


def _name(status: ProxyStatus) -> str:
    return f"{qualified(status.id, stored(status.namespace))} on {status.node}"
