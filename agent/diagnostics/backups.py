"""Diagnoses whether a cluster has backups, and whether they work. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY, BackupAge, SnapshotAgent
from model.generations import PROMOTE
from model.go.durations import SECOND, format_duration
from model.structs.cluster import ClusterStatus


class BackupFacts(NamedTuple):
    """`is_visible`: whether the caller may read the services and nodes of the expected snapshot agents.

    `are_expected` on a server of a cluster that keeps data and has a leader. `status` is empty if it is unknown.
    """

    agents: Sequence[SnapshotAgent] = ()
    is_visible: bool = True
    age: BackupAge | None = None
    are_expected: bool = False
    status: ClusterStatus = ClusterStatus()


def diagnose_backups(facts: BackupFacts) -> Iterator[Finding]:
    """Return the findings."""
    former = [row for row in facts.status.backups or () if row.generation != facts.status.generation]
    is_running = any(agent.is_alive for agent in facts.agents)
    if former and facts.is_visible and not is_running:
        stores = shorten(sorted({store for row in former for store in row.stores or ()}))
        text = f"the original saved them in {stores}, and this cluster does not"
        if facts.status.is_copy:
            yield Finding(Result.WARNING, "snapshots", text, f"`{PROMOTE}` continues them.")
        else:
            yield Finding(Result.FAULT, "snapshots", text, "Run `lictor cluster backup -resume` on a server.")
        return
    by_service: dict[str, list[SnapshotAgent]] = {}
    for agent in facts.agents:
        by_service.setdefault(agent.service, []).append(agent)
    for service, agents in sorted(by_service.items()):
        finding = _diagnose_service(service, agents)
        if finding.result is Result.FAULT and not any(agent.is_expected for agent in agents):
            advice = f"If this service saves your snapshots, specify it with -snapshot-service. {finding.advice}"
            finding = finding._replace(result=Result.WARNING, advice=advice)
        yield finding
    start = "Run `lictor cluster backup` on a server, or start your own `lictor snapshot agent`."
    if (age := facts.age) is not None and age.is_overdue:
        since, interval = (format_duration(round(seconds) * SECOND) for seconds in age)
        advice = f"{start} If you want no backups, stop it, and run `lictor kv delete {DEFAULT_LOCK_KEY}`."
        yield Finding(Result.FAULT, "snapshots", f"the last one is {since} old; they are due every {interval}", advice)
    elif not by_service and facts.is_visible and facts.are_expected:
        advice = f"{start} Snapshots that are saved in another way are not seen here."
        yield Finding(Result.WARNING, "snapshots", "this cluster has no scheduled backups", advice)
    if not by_service and not facts.is_visible:
        advice = "If snapshot agents run, give the token service:read for their service, and node:read."
        yield Finding(Result.WARNING, "snapshots", "not checked: the token may not see snapshot agents", advice)


def _diagnose_service(service: str, agents: Sequence[SnapshotAgent]) -> Finding:
    alive = [agent for agent in agents if agent.is_alive]
    if saving := next((agent for agent in alive if agent.is_saving), None):
        return Finding(Result.OK, "snapshots", f"{service} saves them on {saving.node}")
    if failing := next((agent for agent in alive if agent.is_saving is False), None):
        text = f"{service} cannot save them on {failing.node}: {failing.output}"
        advice = "The snapshot agent keeps trying. Until it succeeds, save them with `lictor snapshot save FILE`."
        return Finding(Result.FAULT, "snapshots", text, advice)
    if alive:
        text = f"no agent of {service} is saving them"
        advice = "If this persists, check the log of `lictor snapshot agent`: it may be unable to acquire its lock."
        return Finding(Result.WARNING, "snapshots", text, advice)
    advice = "Start `lictor snapshot agent` again. If it is gone for good: `lictor services deregister -id=ID`"
    return Finding(Result.FAULT, "snapshots", f"no agent of {service} is running", advice)
