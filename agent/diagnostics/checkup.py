"""Diagnoses an agent, its host and its cluster, and suggests fixes. Pure.

`agent.http.api.ui.checkup` collects the facts; `lictor check` and the UI show the findings.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from agent.diagnostics import security
from agent.diagnostics.backups import BackupFacts, diagnose_backups
from agent.diagnostics.catalog_sync import SyncFacts, diagnose_sync
from agent.diagnostics.datacenters import DatacenterFacts, diagnose_datacenters
from agent.diagnostics.findings import Finding, Result, shorten
from agent.diagnostics.membership import JoinFacts, diagnose_joining
from agent.diagnostics.proxies import ProxyFacts, diagnose_proxies
from agent.diagnostics.security import TLS_PROCEDURE, LoopbackFacts, SecurityFacts
from agent.diagnostics.spiffe import SpiffeFacts, diagnose_spiffe
from agent.diagnostics.trust import TrustFacts, diagnose_trust
from gossip.attached_members import has_gossip
from gossip.consul import drop_former_names, find_without_namespaces, parse_server
from gossip.core import Member, Status
from model.errors import NoLeader
from model.feature_gates import RESTRICT_PROXY_CODE
from model.generations import FIRST, PROMOTE, Generation
from model.namespaces import split_namespace
from model.structs.trust import DAY

MAX_CLOCK_OFFSET = 10.0
"""Maximum clock skew between two hosts, in seconds: certificates are backdated by a minute."""
MIN_DISK = 256 << 20
LOW_DISK = 2 << 30
"""Free bytes below which a data directory is critically low, and below which it gets a warning."""
_REJOIN = "run `lictor cluster join` here, with a new invitation."
MAX_HEALTH_SCORE = 2
"""The gossip health score above which this agent is missing too many responses."""


class AuditSinkState(NamedTuple):
    """A sink of the audit log: why it cannot write now ("" if it can), and how many events it has dropped."""

    name: str
    problem: str = ""
    dropped: int = 0


class Facts(NamedTuple):
    """The collected facts; None means unknown.

    `unavailability` is the reason why there is no leader, or "" if there is one. Keyed by member: `clock_offsets`, the
    seconds by which a server's clock is ahead of this host's; `unreachable`, the reason why a member did not respond;
    `tls_failures`, why a server that responds accepts no call; and `releases`, its lictor version ("" for Consul).
    """

    node: str
    release: str
    is_server: bool
    members: Sequence[Member]
    now: float
    unavailability: str | None = ""
    clock_offsets: Mapping[str, float] = {}
    unreachable: Mapping[str, str] = {}
    tls_failures: Mapping[str, str] = {}
    probed: int = 0
    health_score: int = 0
    dns_name: str = ""
    dns_error: str | None = None
    dns_port: int = -1
    data_dir: str = ""
    free_disk: int | None = None
    disk_problem: str = ""
    trust: TrustFacts = TrustFacts()
    idle_sidecars: Sequence[str] = ()
    refused_sidecars: Sequence[str] = ()
    """Those of the idle ones whose proxies keep connecting with tokens that are refused."""
    sidecars: int = 0
    sidecar_problems: Mapping[str, str] = {}
    """By service, what is wrong with the configuration of a running proxy."""
    grpc_problem: str = ""
    """Why Envoys cannot connect, although the mesh is enabled: "off" or "verify_incoming"."""
    security: SecurityFacts = SecurityFacts()
    joining: JoinFacts = JoinFacts()
    other_datacenters: DatacenterFacts = DatacenterFacts()
    sync: SyncFacts = SyncFacts()
    datacenter: str = "dc1"
    releases: Mapping[str, str] = {}
    backups: BackupFacts = BackupFacts()
    missing_segments: Sequence[str] = ()
    """Those of the original of a restored copy, which the servers lack."""
    audit_sinks: Sequence[AuditSinkState] = ()
    restricts_proxy_code: bool | None = None
    """Whether that feature gate is enabled; also None if ACLs are disabled, where it has no effect."""
    has_namespaces: bool = False
    is_invited: bool = False
    """Whether the configuration is like one that `lictor cluster` writes."""
    generation: Generation | None = None
    loopback: LoopbackFacts = LoopbackFacts()
    spiffe: SpiffeFacts = SpiffeFacts()
    proxies: ProxyFacts = ProxyFacts()
    raft_voters: Mapping[str, str] = {}
    """On a server, `ip:port` of the voters by their IDs."""

    @property
    def has_leader(self) -> bool:
        return self.unavailability == ""


def hide_members(facts: Facts, may_read: Callable[[str], bool]) -> Facts:
    """Return the same facts without the names and addresses of the other members that the caller may not read."""
    names = [member.name for member in facts.members if member.name != facts.node and not may_read(member.name)]
    aliases = {name: f"(hidden node {number})" for number, name in enumerate(names, 1)}

    def hide_reasons(reasons: Mapping[str, str]) -> dict[str, str]:
        hidden = "the reason needs node:read"
        return {aliases.get(name, name): hidden if name in aliases else reason for name, reason in reasons.items()}

    return facts._replace(
        members=[replace(row, name=aliases[row.name]) if row.name in aliases else row for row in facts.members],
        clock_offsets={aliases.get(name, name): offset for name, offset in facts.clock_offsets.items()},
        unreachable=hide_reasons(facts.unreachable),
        tls_failures=hide_reasons(facts.tls_failures),
        releases={aliases.get(name, name): release for name, release in facts.releases.items()},
    )


def diagnose(facts: Facts) -> list[Finding]:
    """Return the findings, in a fixed order of subjects."""
    is_alone = not any(row.status is Status.ALIVE and row.name != facts.node for row in facts.members)
    lacks_pool = facts.joining.attached_to is not None or (is_alone and facts.joining.has_key_mismatch)
    return [
        *_check_agent(facts),
        *_check_generation(facts.generation),
        *diagnose_joining(facts.joining, is_alone, facts.has_leader),
        *_check_leader(facts),
        *_check_servers(facts),
        *_check_clients(facts),
        *diagnose_datacenters(facts.other_datacenters),
        *_check_clocks(facts),
        *_check_ports(facts),
        *diagnose_sync(facts.sync, facts.has_leader),
        *_check_dns(facts),
        *_check_disk(facts),
        *_check_grpc(facts),
        *_check_sidecars(facts),
        *diagnose_proxies(facts.proxies, facts.now),
        *diagnose_spiffe(facts.spiffe),
        *diagnose_backups(facts.backups),
        *_check_audit_log(facts),
        *security.diagnose_acls(facts.security, facts.node, facts.datacenter),
        *(_check_handshakes(facts) or security.diagnose_tls(facts.security, facts.is_server)),
        *diagnose_trust(facts.trust, facts.now),
        *(() if lacks_pool else security.diagnose_encryption(facts.security)),
        *_check_proxy_code(facts),
        *security.diagnose_loopback(facts.loopback, facts.has_leader),
        *_check_versions(facts),
        *_check_namespaces(facts),
    ]


def _check_agent(facts: Facts) -> Iterator[Finding]:
    role = "a server" if facts.is_server else "a client"
    mode = " in development mode, which need not be secured" if facts.security.is_dev else ""
    yield Finding(Result.OK, "agent", f"{facts.node} is {role} and runs lictor {facts.release}{mode}")


def _check_generation(generation: Generation | None) -> Iterator[Finding]:
    if generation is not None and generation.is_copy:
        text = f"this is {generation.describe()}; the original's hosts, datacenters, peers and backups do not follow it"
        yield Finding(Result.WARNING, "cluster", text, f"If the original is lost, run `{PROMOTE}` on a server.")
    elif generation is not None and generation.number != FIRST:
        yield Finding(Result.OK, "cluster", f"this is {generation.describe()}")


def _find_cause(facts: Facts) -> str:
    """Return a pointer to the finding that explains missing servers which are running; "" if there is none."""
    if facts.joining.name_conflict:
        return 'Fix the name first: see "joining".'
    if facts.joining.attached_to == "" and NoLeader.TEXT not in facts.joining.failure:
        return 'See "joining".'
    if facts.joining.has_key_mismatch:
        return 'Fix the gossip key first: see "joining".'
    if facts.joining.has_other_generation and not facts.has_leader:
        return 'See "joining".'
    return 'Fix TLS first: see "TLS".' if facts.tls_failures else ""


def _check_leader(facts: Facts) -> Iterator[Finding]:
    if facts.unavailability:
        has_servers = any(parse_server(member) for member in facts.members if member.status is Status.ALIVE)
        text = "the cluster has no leader" if has_servers else "no server can be reached"
        yield Finding(Result.FAULT, "leader", text, _find_cause(facts) or facts.unavailability)
    elif facts.unavailability is None:
        advice = _find_cause(facts) or "Check the servers' logs and load."
        yield Finding(Result.FAULT, "leader", "no server responded in time", advice)
    else:
        yield Finding(Result.OK, "leader", "the cluster has a leader")


def _check_servers(facts: Facts) -> Iterator[Finding]:
    servers = drop_former_names([info for member in facts.members if (info := parse_server(member)) is not None])
    present = [info for info in servers if info.status is not Status.LEFT]
    alive = [info for info in present if info.status is Status.ALIVE]
    forgotten = sorted(facts.raft_voters[key] for key in facts.raft_voters.keys() - {info.id for info in present})
    expected = max((len(present) + len(forgotten), *(info.expect for info in alive)))
    text = f"{len(alive)} of {expected} servers alive"
    if len(kinds := sorted({info.segments for info in alive})) > 1:
        groups = " / ".join(", ".join(info.name for info in alive if info.segments == kind) for kind in kinds)
        advice = "Give all servers the same `segments`, and restart them one at a time."
        yield Finding(Result.WARNING, "servers", f"their network segments differ: {groups}", advice)
    if facts.missing_segments:
        text = f"they lack the original's network segments {shorten(facts.missing_segments)}"
        yield Finding(
            Result.WARNING, "servers", text, "Add them to `segments` on all servers, or their clients stay out."
        )
    if not expected:
        advice = "Set retry_join to the addresses of running servers, and check the network between them."
        if facts.is_invited:
            advice += f" If this host or the servers have new addresses: {_REJOIN}"
        yield Finding(Result.FAULT, "servers", "no server is known", _find_cause(facts) or advice)
    elif len(alive) < expected:
        failed = ", ".join((*(info.name for info in present if info.status is not Status.ALIVE), *forgotten))
        advice = f"Start {failed} again." if failed else "Start the others; if they run, use `lictor check` there."
        if forgotten and not facts.unavailability:
            advice += f" If it is gone for good: lictor operator raft remove-peer -address={forgotten[0]}"
        elif failed and not facts.unavailability:
            advice += " If one is gone for good: lictor force-leave NAME"
        elif not alive and facts.is_invited:
            advice += f" If they have moved, or were restored on other hosts: {_REJOIN}"
        result = Result.FAULT if facts.unavailability else Result.WARNING
        yield Finding(result, "servers", text, _find_cause(facts) or advice)
    elif facts.raft_voters and len(facts.raft_voters) < min(3, sum(info.voter for info in alive)):
        advice = "Stop no server until `lictor operator raft list-peers` shows the others as voters."
        yield Finding(Result.WARNING, "servers", f"{text}, but only {len(facts.raft_voters)} may vote", advice)
    elif len(alive) == 2:
        yield Finding(Result.WARNING, "servers", f"{text}: the cluster stops when one fails", "Add a third server.")
    else:
        yield Finding(Result.OK, "servers", text)


def _check_clients(facts: Facts) -> Iterator[Finding]:
    if failed := [row.name for row in facts.members if row.status is Status.FAILED and parse_server(row) is None]:
        advice = "Start them again, or use `lictor check` there. If one is gone for good: lictor force-leave NAME"
        yield Finding(Result.WARNING, "clients", f"not responding: {shorten(failed)}", advice)
    attached = [row.name for row in facts.members if row.status is Status.ALIVE and not has_gossip(row)]
    if attached and facts.is_server:
        yield Finding(Result.OK, "clients", f"attached without gossip: {shorten(attached)}")


def _check_clocks(facts: Facts) -> Iterator[Finding]:
    wrong = {name: offset for name, offset in facts.clock_offsets.items() if abs(offset) > MAX_CLOCK_OFFSET}
    if not facts.clock_offsets:
        return
    if not wrong:
        yield Finding(Result.OK, "clocks", "this host's clock agrees with the servers'")
        return
    advice = "Set the clock, and let a service such as chrony or systemd-timesyncd keep it in sync."
    if len(wrong) * 2 > len(facts.clock_offsets):
        offset = sorted(wrong.values())[len(wrong) // 2]
        yield Finding(Result.FAULT, "clocks", f"this host's clock is {describe_offset(-offset)}", advice)
        return
    for name, offset in sorted(wrong.items()):
        yield Finding(Result.FAULT, "clocks", f"the clock of {name} is {describe_offset(offset)}", advice)


def describe_offset(seconds: float) -> str:
    """Describe a clock offset, such as "7 days ahead"."""
    units = (("day", DAY), ("hour", 3600.0), ("minute", 60.0), ("second", 1.0))
    unit, length = next((item for item in units if abs(seconds) >= item[1]), units[-1])
    count = round(abs(seconds) / length)
    return f"{count} {unit}{'s' * (count != 1)} {'ahead' if seconds > 0 else 'behind'}"


def _check_ports(facts: Facts) -> Iterator[Finding]:
    for name, reason in sorted(facts.unreachable.items()):
        advice = "Let all agents reach each other: gossip over TCP and UDP (8301), servers also over TCP (8300)."
        yield Finding(Result.FAULT, "ports", f"{name} cannot be reached: {reason}", advice)
    if not facts.unreachable and facts.health_score > MAX_HEALTH_SCORE:
        text = "members respond over TCP, but many UDP packets get no response"
        yield Finding(Result.WARNING, "ports", text, "Allow UDP between all agents on their port for gossip.")
    elif not facts.unreachable and facts.probed and facts.joining.attached_to is None:
        others = f"{facts.probed} other members respond" if facts.probed > 1 else "the other member responds"
        yield Finding(Result.OK, "ports", others)


def _check_handshakes(facts: Facts) -> list[Finding]:
    advice = (
        "This agent and the servers need valid certificates of one CA, that CA in ca_file, and verify_outgoing; "
        f"those of servers come from `lictor tls cert create -server`. See {TLS_PROCEDURE}."
    )
    return [
        Finding(Result.FAULT, "TLS", f"no connection to {name}: {reason}", advice)
        for name, reason in sorted(facts.tls_failures.items())
    ]


def _check_dns(facts: Facts) -> Iterator[Finding]:
    acl, port, domain = facts.security.acl, facts.dns_port, facts.dns_name.rpartition(".")[2]
    if acl is not None and port > 0 and (finding := security.diagnose_dns_token(acl.dns_token)):
        yield finding
    elif facts.dns_error is None:
        yield Finding(Result.WARNING, "DNS", "not checked: this needs a leader")
    elif not facts.dns_error:
        yield Finding(Result.OK, "DNS", f"programs on this host resolve {facts.dns_name}")
    elif port <= 0:
        text = f"programs on this host cannot resolve .{domain} names ({facts.dns_error})"
        yield Finding(Result.WARNING, "DNS", text, "The agent's DNS is off: set ports.dns, usually to 8600.")
    else:  # Forwarding is optional, and no setting of the agent.
        text = f"the agent serves DNS on port {port}; this host's resolver does not find .{domain} names"
        advice = (
            f"If programs need them, forward .{domain} queries to 127.0.0.1:{port}. With systemd-resolved: "
            f"`DNS=127.0.0.1:{port}` and `Domains=~{domain}` below [Resolve]"
        )
        yield Finding(Result.OK, "DNS", text, advice)


def _check_disk(facts: Facts) -> Iterator[Finding]:
    if facts.disk_problem:
        advice = "Restore the directory, writable for the agent's user, before the agent restarts."
        yield Finding(Result.FAULT, "disk", f"{facts.data_dir}: {facts.disk_problem}", advice)
    if facts.free_disk is None:
        return
    size = facts.free_disk
    free = f"{size / (1 << 30):.1f} GB" if size >= 1 << 30 else f"{size >> 20} MB"
    text = f"{free} free in {facts.data_dir}"
    result = Result.FAULT if size < MIN_DISK else Result.WARNING if size < LOW_DISK else Result.OK
    advice = "" if result is Result.OK else "Free some space: when the disk is full, the agent refuses writes."
    yield Finding(result, "disk", text, advice)


def _check_grpc(facts: Facts) -> Iterator[Finding]:
    if facts.grpc_problem == "off":
        text = "the agent's gRPC port is off: no Envoy can run on this host"
        yield Finding(Result.WARNING, "gRPC", text, "For Envoys, set ports.grpc = 8502 and restart the agent.")
    elif facts.grpc_problem:
        text = "the agent's only gRPC port requires a client certificate, which Envoys do not have by default"
        yield Finding(Result.WARNING, "gRPC", text, "Set tls.grpc.verify_incoming = false, then `lictor reload`.")


def _check_sidecars(facts: Facts) -> Iterator[Finding]:
    for service in facts.idle_sidecars:
        if service in facts.refused_sidecars:
            text = f"the proxy of {service} gets no changes, as its token is refused"
            yield Finding(
                Result.FAULT, "sidecars", text, "Unless it gets another by itself, restart it with a valid one."
            )
            continue
        namespace, name = split_namespace(service) if facts.has_namespaces else ("", service)
        flags = f"-namespace={namespace} -sidecar-for={name}" if namespace else f"-sidecar-for={name}"
        advice = f"Start one: lictor connect envoy {flags} (or, for TCP, lictor connect proxy)"
        if facts.security.acl is not None:
            advice += ". If one is running, `lictor connect status` says why it is not connected"
        if facts.grpc_problem:
            advice = f'Fix "gRPC" first. {advice}'
        yield Finding(Result.FAULT, "sidecars", f"no proxy is running for {service}", advice)
    for service, problem in sorted(facts.sidecar_problems.items()):
        advice = "`lictor explain CALLER SERVICE` shows which calls this affects."
        yield Finding(Result.WARNING, "sidecars", f"the proxy of {service}: {problem}", advice)
    if facts.sidecars and not facts.idle_sidecars and not facts.sidecar_problems:
        text = (
            f"proxies are running for all {facts.sidecars} sidecars"
            if facts.sidecars > 1
            else "the sidecar's proxy is running"
        )
        yield Finding(Result.OK, "sidecars", text)


def _check_audit_log(facts: Facts) -> Iterator[Finding]:
    for sink in facts.audit_sinks:
        if sink.problem:
            yield diagnose_audit_failure(f"events are being lost: sink {sink.name}: {sink.problem}")
        elif sink.dropped:
            text = f"sink {sink.name} is writing again, but has dropped {sink.dropped} events since the agent started"
            yield Finding(Result.WARNING, "audit log", text, "The agent's log says when and why.")
        else:
            yield Finding(Result.OK, "audit log", f"sink {sink.name} has dropped no events")


def diagnose_audit_failure(text: str) -> Finding:
    """Return the finding about a sink that cannot write."""
    advice = "Free some space on its disk: it then resumes automatically. `rotate_max_files` limits its files."
    return Finding(Result.FAULT, "audit log", text, advice)


def _check_proxy_code(facts: Facts) -> Iterator[Finding]:
    if facts.restricts_proxy_code:
        yield Finding(Result.OK, "proxy code", f"code for proxies needs mesh:write ({RESTRICT_PROXY_CODE})")
    elif facts.restricts_proxy_code is not None:
        text = (
            f"{RESTRICT_PROXY_CODE} is disabled: service:write can put Lua, Wasm and raw configuration into a sidecar"
        )
        advice = f"Require mesh:write for that: `lictor operator feature set {RESTRICT_PROXY_CODE} enabled`."
        yield Finding(Result.WARNING, "proxy code", text, advice)


def _check_versions(facts: Facts) -> Iterator[Finding]:
    by_release: dict[str, list[str]] = {}
    for name, release in sorted(facts.releases.items()):
        by_release.setdefault(f"lictor {release}" if release else "Consul or an early lictor", []).append(name)
    if len(by_release) > 1:
        text = "; ".join(f"{release}: {shorten(names)}" for release, names in sorted(by_release.items()))
        yield Finding(Result.WARNING, "versions", text, "Finish the upgrade: servers first, then clients.")
    elif by_release:
        yield Finding(Result.OK, "versions", f"all members run {next(iter(by_release))}")


def _check_namespaces(facts: Facts) -> Iterator[Finding]:
    if not facts.has_namespaces:
        return
    if older := [member.name for member in find_without_namespaces(facts.members)]:
        text = f"these agents take every namespace for default: {shorten(older, 10)}"
        advice = "Upgrade them to lictor 0.7 or later, or stop them. If one is gone for good: lictor force-leave NAME"
        yield Finding(Result.FAULT, "namespaces", text, advice)
    else:
        yield Finding(Result.OK, "namespaces", "all members support namespaces")
