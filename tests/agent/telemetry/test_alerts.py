"""The alerting rules, evaluated by Prometheus' own tool over conditions that take days to arise."""

import json
import subprocess

import pytest

from agent.telemetry.alerts import ALERTS
from tests.support.tools import need_program

LEADER, FOLLOWER = {"server_isLeader": 1}, {"server_isLeader": 0}
HOUR, GIB = 3600, 1 << 30


def expiring(kind, remaining):
    return {f'expiry_remaining kind="{kind}",': remaining, f'expiry_notice kind="{kind}",': 6 * HOUR}


@pytest.mark.parametrize(
    ("name", "gauges", "fires"),
    [
        ("BackupOld", {**LEADER, "backup_age": 3 * HOUR, "backup_interval": HOUR}, True),
        ("BackupOld", {**LEADER, "backup_age": 2 * HOUR + 60, "backup_interval": HOUR}, False),
        ("BackupOld", {**FOLLOWER, "backup_age": 3 * HOUR, "backup_interval": HOUR}, False),
        ("BackupOld", LEADER, False),
        ("NoFailureTolerance", {**LEADER, "autopilot_failure_tolerance": 0, "raft_peers": 2}, True),
        ("NoFailureTolerance", {**LEADER, "autopilot_failure_tolerance": 0, "raft_peers": 1}, False),
        ("CertificateExpiring", expiring("agent-token", 5 * HOUR), True),
        ("CertificateExpiring", expiring("agent-certificate", 7 * HOUR), False),
        ("CertificateExpiring", {**LEADER, **expiring("peer-roots", 5 * HOUR)}, True),
        ("CertificateExpiring", {**FOLLOWER, **expiring("peer-roots", 5 * HOUR)}, False),
        ("CertificateExpiring", {**LEADER, **expiring("mesh-ca", 5 * HOUR)}, False),
        ("MeshCAExpiring", {**LEADER, **expiring("mesh-ca", 5 * HOUR)}, True),
        ("Overloaded", {'overload_seconds resource="cpu",source="10.0.0.7",': 61}, True),
        ("Overloaded", {'overload_seconds resource="cpu",source="10.0.0.7",': 20}, False),
        ("DiskFull", {"host_disk_available": GIB, "host_disk_size": 100 * GIB}, True),
        ("DiskFull", {"host_disk_available": GIB // 2, "host_disk_size": GIB}, False),
    ],
)
def test_an_alert_fires_only_beyond_its_threshold(tmp_path, name, gauges, fires):
    (query,) = (alert.query for alert in ALERTS if alert.name == f"Lictor{name}")
    selectors = ('consul_{0}{{{2}dc="dc1",instance="a"}}'.format(*key.partition(" ")) for key in gauges)
    series = [{"series": text, "values": str(item)} for text, item in zip(selectors, gauges.values(), strict=True)]
    expected = {"expr": f"count({query})", "exp_samples": [{"labels": "{}", "value": 1}] if fires else []}
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [expected]}]}))
    done = subprocess.run([need_program("promtool"), "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
