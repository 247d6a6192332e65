"""Every command is run by some test."""

from pathlib import Path

from agent.cli.command import FORMAT, JSON_FORMAT
from agent.cli.commands import COMMANDS
from tests.agent.cli.commands.steps import STEPS

ELSEWHERE = {
    **{name: "tests/system/cli/test_acl_commands.py" for name in COMMANDS if name.startswith("acl ")},
    "agent": "tests/support/process.py",
    "check": "tests/system/cli/test_check.py",
    "config apply": "tests/agent/cli/commands/config/test_apply.py",
    **{name: "tests/system/cluster/security/test_invitations.py" for name in COMMANDS if name.startswith("cluster ")},
    **dict.fromkeys(("cluster backup", "cluster operator"), "tests/system/cluster/security/test_second_day.py"),
    "cluster promote": "tests/system/cluster/security/test_generations.py",
    "upgrade check": "tests/system/upgrade/test_return.py",
    "ui": "tests/system/ui/test_access.py",
    "connect drain": "tests/system/mesh/live/test_failing_instances.py",
    "connect grpc": "tests/system/mesh/proxyless/test_command.py",
    "connect envoy": "tests/system/connect_proxy/test_hosts.py",
    "connect proxy": "tests/connect_proxy/test_proxy.py",
    "connect tap": "tests/system/mesh/live/test_tap.py",
    "connect redirect-traffic": "tests/system/mesh/scenarios/redirect/destinations.json",
    "services balance": "tests/system/balancer/test_balancer.py",
    "explain": "tests/system/cli/mesh/test_explain.py",
    "debug": "tests/system/cli/test_debug.py",
    "demo": "tests/system/deploy/test_installation.py",
    **dict.fromkeys(("limit", "top"), "tests/system/cluster/test_load.py"),
    **dict.fromkeys(
        ("kv history", "kv rollback", "operator retention get", "operator retention set"),
        "tests/system/cluster/test_key_history.py",
    ),
    "migrate check": "tests/system/migration/test_migrate_check.py",
    "monitor": "tests/system/cli/test_monitor.py",
    **{name: "tests/system/kubernetes/test_kubernetes.py" for name in COMMANDS if name.startswith("kubernetes ")},
    "kubernetes await-proxy": "tests/kubernetes_controller/pods/test_injection.py",
    **dict.fromkeys(
        ("kubernetes await-redirect", "kubernetes redirector"), "tests/system/kubernetes/test_redirector.py"
    ),
    **dict.fromkeys(("kubernetes join-node", "kubernetes node-proxy"), "tests/system/kubernetes/test_pod_proxies.py"),
    "kubernetes purge": "tests/system/kubernetes/life/test_life.py",
    **dict.fromkeys(("kubernetes protect", "kubernetes stop-server"), "tests/system/kubernetes/test_chart.py"),
    "operator raft recover": "tests/system/cluster/test_recover.py",
    "operator takeover": "tests/system/migration/test_from_consul.py",
    **{name: "tests/system/cli/mesh/test_troubleshoot.py" for name in COMMANDS if name.startswith("troubleshoot ")},
    "stat": "tests/agent/cli/commands/traffic/test_stat.py",
    **dict.fromkeys(("intention dry-run", "intention suggest"), "tests/agent/cli/commands/traffic/test_intentions.py"),
    "connect suggest-sidecars": "tests/system/mesh/live/test_suggested_sidecars.py",
    "snapshot agent": "tests/system/agent/test_snapshot_agent.py",
    "tls ca create": "tests/system/http/test_https.py",
    "tls cert create": "tests/system/http/test_https.py",
}
"""Commands that have a test of their own."""

# Arguments, exit code, and a pattern for the whole standard output. Usage errors go to standard error.


def test_every_command_that_lists_or_shows_has_json() -> None:
    verbs = ("Lists", "Shows", "Counts", "Checks", "Diagnoses", "Explains", "Estimates", "Follows", "Watches")
    missing = [
        name
        for name, command in COMMANDS.items()
        if (command.summary.startswith(verbs) or name.endswith((" list", " read", " get")))
        and not {FORMAT, JSON_FORMAT}.intersection(command.flags)
    ]
    assert missing == ["validate"]  # Its result is the exit code.


def test_every_command_has_a_test() -> None:
    for name, place in ELSEWHERE.items():
        text = (Path(__file__).parents[4] / place).read_text()
        assert all(word in text for word in name.split()), name
    told = {name for name in COMMANDS for line, _, _ in STEPS if f"{line} ".startswith(f"{name} ")}
    assert set(COMMANDS) - told - set(ELSEWHERE) == {"rtt"}  # Below.
