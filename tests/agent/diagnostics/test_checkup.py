"""What `lictor check` finds, and what it advises."""

import dataclasses
from typing import Any

import pytest

from agent.diagnostics.backups import BackupFacts
from agent.diagnostics.catalog_sync import SyncFacts, SyncFailure
from agent.diagnostics.checkup import Facts, describe_offset, diagnose, hide_members
from agent.diagnostics.findings import Result, is_healthy
from agent.diagnostics.membership import JoinFacts
from agent.diagnostics.preinstall import HostFacts, KubernetesFacts, diagnose_host, diagnose_kubernetes
from agent.diagnostics.security import AclFacts, LoopbackFacts, SecurityFacts, TlsFacts, TokenState
from agent.diagnostics.snapshot_agents import ALIVE_CHECK, SAVING_CHECK, read_snapshot_agents
from agent.diagnostics.trust import TrustFacts
from gossip.core import Status
from gossip.keyring import NO_KEY_FITS
from model.structs.catalog import CheckServiceNode, HealthCheck
from model.structs.trust import DAY, Expiry
from tests.agent.diagnostics.members import CLIENT, server


def expiring(name, not_after, **more):
    return TrustFacts(
        [
            Expiry(
                "agent-certificate",
                name,
                not_after,
                advice="Replace it (`lictor tls cert create`), and `lictor reload`.",
                **more,
            )
        ]
    )


SECURED = SecurityFacts(AclFacts(), TlsFacts(True, True, True), is_encrypted=True)
WELL: dict[str, Any] = {
    "node": "s1",
    "release": "0.2.0",
    "is_server": True,
    "members": [server(1), server(2), server(3), CLIENT],
    "now": 1e9,
    "clock_offsets": {"s2": 0.3, "s3": -0.2},
    "probed": 3,
    "dns_name": "s1.node.consul",
    "dns_error": "",
    "dns_port": 8600,
    "data_dir": "/data",
    "free_disk": 50 << 30,
    "trust": expiring("a.pem", 1e9 + 100 * DAY),
    "sidecars": 2,
    "security": SECURED,
    "releases": {"s1": "0.2.0", "s2": "0.2.0"},
}


def test_a_healthy_cluster_has_one_good_line_for_each_subject() -> None:
    findings = diagnose(Facts(**WELL))
    assert {finding.result for finding in findings} == {Result.OK}
    assert not any(finding.advice for finding in findings)
    subjects = ["agent", "joining", "leader", "servers", "clocks", "ports", "catalog", "DNS", "disk", "sidecars"]
    security = ["ACLs", "token", "TLS", "certificates", "gossip"]
    assert [finding.subject for finding in findings] == [*subjects, *security, "versions"]


def test_pods_that_could_not_be_checked_are_reported() -> None:
    findings = diagnose(Facts(**WELL, loopback=LoopbackFacts(problem="rate limit exceeded")))
    (warning,) = (finding for finding in findings if finding.result is Result.WARNING)
    assert warning.subject == "Pods" and warning.text.endswith("127.0.0.1: rate limit exceeded")


def test_what_needs_a_leader_is_not_reported_as_fine_without_one() -> None:
    security = SECURED._replace(acl=AclFacts("deny", *[TokenState.UNCHECKED] * 3))
    findings = diagnose(Facts(**WELL | {"unavailability": None, "dns_error": None, "security": security}))
    assert [row.subject for row in findings if row.text.startswith("not checked")] == ["catalog", "DNS", "token"]


@pytest.mark.parametrize(
    ("facts", "result", "text", "advice"),
    [
        ({"unavailability": "waiting for 2 more servers"}, "fault", "has no leader", "waiting for 2 more servers"),
        ({"unavailability": None}, "fault", "no server responded in time", "logs"),
        ({"members": [CLIENT]}, "fault", "no server is known", "retry_join"),
        (
            {"members": [server(1), server(2), server(3, status=Status.FAILED)]},
            "warning",
            "2 of 3 servers alive",
            "Start s3 again. If one is gone for good: lictor force-leave",
        ),
        ({"members": [server(1, 2), server(2, 2)]}, "warning", "the cluster stops when one fails", "third server"),
        (
            {"clock_offsets": {"s2": -7 * DAY, "s3": -7 * DAY}},
            "fault",
            "this host's clock is 7 days ahead",
            "Set the clock",
        ),
        ({"clock_offsets": {"s2": 0.1, "s3": 120.0, "s4": 0}}, "fault", "the clock of s3 is 2 minutes ahead", "chrony"),
        ({"unreachable": {"c": "i/o timeout"}}, "fault", "c cannot be reached: i/o timeout", "8301"),
        ({"health_score": 5}, "warning", "UDP packets get no response", "UDP"),
        ({"dns_error": "no such host", "dns_port": -1}, "warning", "cannot resolve .consul names", "ports.dns"),
        ({"free_disk": 100 << 20}, "fault", "100 MB free in /data", "Free some space"),
        ({"free_disk": 1 << 30}, "warning", "1.0 GB free in /data", "Free some space"),
        ({"trust": expiring("a.pem", 2e9, not_before=1e9 + 60)}, "fault", "not yet valid", "clock"),
        ({"trust": expiring("a.pem", 1e9 - 1)}, "fault", "a.pem has expired", "lictor reload"),
        (
            {"trust": expiring("a.pem", 1e9 + 3 * DAY)},
            "warning",
            "a.pem expires in 3 days",
            "lictor tls cert create",
        ),
        ({"trust": expiring("a.pem", 0, problem="no such file")}, "fault", "a.pem: no such file", "Replace"),
        ({"idle_sidecars": ["web"]}, "fault", "no proxy is running for web", "lictor connect envoy -sidecar-for=web"),
        ({"has_namespaces": True}, "fault", "take every namespace for default: c", "Upgrade them"),
        ({"security": SECURED._replace(is_encrypted=False)}, "warning", "is not encrypted", "members.md#gossip-keys"),
        ({"joining": JoinFacts(absent={"10.0.0.9:8301": NO_KEY_FITS})}, "warning", "that of 10.0.0.9:8301", "keyring"),
        ({"joining": JoinFacts(name_conflict="10.0.0.9:8301")}, "fault", "has the same name", "-node=NAME"),
        ({"sync": SyncFacts(is_settled=False)}, "warning", "not checked: a sync", "again"),
        ({"sync": SyncFacts(failures=[SyncFailure("check a", "too large")])}, "fault", "sync check a: too", "log"),
        ({"sidecar_problems": {"web": "bad listener"}}, "warning", "the proxy of web: bad listener", "lictor explain"),
        ({"disk_problem": "the agent may not write there"}, "fault", "/data: the agent may not", "writable"),
        (
            {"releases": {"a": "0.1.0", "b": "0.2.0", "c": ""}},
            "warning",
            "Consul or an early lictor: c; lictor 0.1.0: a; lictor 0.2.0: b",
            "Finish the upgrade",
        ),
    ],
)
def test_each_problem_is_reported_with_advice(facts: dict[str, Any], result: str, text: str, advice: str) -> None:
    findings = diagnose(Facts(**{**WELL, **facts}))
    problem = next(finding for finding in findings if text in finding.text)
    assert problem.result == result and advice in problem.advice
    assert is_healthy(findings) is (result == "warning")


def test_clock_offsets_are_human_readable() -> None:
    assert [describe_offset(seconds) for seconds in (0.4, 61, -7200, 86400 * 3.1)] == [
        "0 seconds ahead",
        "1 minute ahead",
        "2 hours behind",
        "3 days ahead",
    ]


def test_host_preinstall_findings_have_a_severity_and_advice() -> None:
    good = HostFacts(
        "web1", "10.0.0.1", free_disk=50 << 30, disk="/var/lib", free_memory=1 << 30, reachable=["10.0.0.2"]
    )
    assert {finding.result for finding in diagnose_host(good)} == {Result.OK}
    bad = HostFacts(
        "localhost",
        "",
        "Multiple private IPv4 addresses found (10.0.0.1, 172.17.0.1)",
        {"http": 8500},
        1 << 30,
        "/var/lib",
        1 << 20,
        {"10.0.0.3": "no route to host"},
    )
    findings = list(diagnose_host(bad))
    assert [finding.result for finding in findings] == ["fault", "fault", "fault", "warning", "warning", "fault"]
    assert all(finding.advice for finding in findings)


def test_kubernetes_preinstall_checks_version_nodes_and_permissions() -> None:
    assert {finding.result for finding in diagnose_kubernetes(KubernetesFacts((1, 30), (1, 28), 3))} == {Result.OK}
    findings = list(diagnose_kubernetes(KubernetesFacts((1, 9), (1, 28), 1, ["Namespace"])))
    assert [finding.result for finding in findings] == ["fault", "warning", "fault"]
    assert "1.28 or newer" in findings[0].text and "Namespace" in findings[2].text


def _snapshot_agent(node: str, saving: str = "", alive: str = "passing", gossip: str = "passing") -> CheckServiceNode:
    checks = [
        HealthCheck(node=node, check_id="serfHealth", status=gossip),
        HealthCheck(node=node, name=ALIVE_CHECK, service_name="backup", status=alive),
        HealthCheck(node=node, name=SAVING_CHECK, service_name="backup", status=saving, output="status 403"),
    ]
    return CheckServiceNode(checks=checks if saving else checks[:2])


@pytest.mark.parametrize(
    ("instances", "result", "text"),
    [
        ([_snapshot_agent("a", "critical"), _snapshot_agent("b", "passing")], "ok", "backup saves them on b"),
        ([_snapshot_agent("a"), _snapshot_agent("b", "critical")], "fault", "cannot save them on b: status 403"),
        ([_snapshot_agent("a", "passing", gossip="critical"), _snapshot_agent("b")], "warning", "no agent of backup"),
        ([_snapshot_agent("a", "critical", alive="critical")], "fault", "no agent of backup is running"),
    ],
)
def test_snapshots_need_one_agent_that_saves_them(instances: list[CheckServiceNode], result: str, text: str) -> None:
    findings = diagnose(Facts(**WELL, backups=BackupFacts(read_snapshot_agents(instances))))
    (finding,) = [finding for finding in findings if finding.subject == "snapshots"]
    assert finding.result == result and text in finding.text


def test_an_unexpected_service_with_the_checks_of_a_snapshot_agent_only_warns() -> None:
    agents = [agent._replace(is_expected=False) for agent in read_snapshot_agents([_snapshot_agent("b", "critical")])]
    [finding] = [
        finding for finding in diagnose(Facts(**WELL, backups=BackupFacts(agents))) if finding.subject == "snapshots"
    ]
    assert finding.result is Result.WARNING and "-snapshot-service" in finding.advice


def test_hidden_members_are_checked_without_their_names() -> None:
    trouble = {
        "members": [server(1), server(2), server(3, status=Status.FAILED)],
        "clock_offsets": {"s2": 100.0, "s1": 0.0},
        "unreachable": {"s2": "its RPC port (10.0.0.2:8300) is not responding"},
        "releases": {"s1": "0.2.0", "s2": "0.1.0"},
    }
    facts = Facts(**WELL | trouble)
    shown, hidden = diagnose(facts), diagnose(hide_members(facts, lambda name: False))
    assert [finding[:2] for finding in hidden] == [finding[:2] for finding in shown]
    assert all(word in str(shown) and word not in str(hidden) for word in ("s2", "s3", "10.0.0.2"))


def test_the_former_name_of_a_running_server_is_not_missed() -> None:
    former = dataclasses.replace(server(3, status=Status.FAILED), name="former")
    findings = diagnose(Facts(**WELL | {"members": [server(1), server(2), server(3), former]}))
    assert [row.text for row in findings if row.subject == "servers"] == ["3 of 3 servers alive"]
