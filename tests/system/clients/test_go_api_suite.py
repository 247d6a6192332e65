"""The tests that Consul's own Go clients come with, unmodified: each starts `consul agent` with a configuration of its
own, which is our command here, and stops it again. They wait two seconds for it, whether it needs them or not.

`NOT_YET` names the tests that fail. One that begins to pass fails this test, so that it leaves the list.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Collection
from pathlib import Path

import pytest

from tests.support.fork_client import preloaded_command
from tests.support.netns import ports_of_its_own
from tests.support.runner.retries import report_retry
from tests.system.clients.fetch import run
from tests.system.clients.go_build import API_SUITE, build, copy_module

pytestmark = [
    pytest.mark.timeout(1500),
    pytest.mark.xdist_group("go suites"),
]

MODULE = "github.com/hashicorp/consul/api"
PACKAGES = {MODULE: 228, f"{MODULE}/watch": 22, f"{MODULE}/v2": 227, f"{MODULE}/v2/watch": 22}
"""The packages with tests, and the minimum number of tests, so that none goes missing unnoticed."""

NOT_YET = {
    **dict.fromkeys(
        ("TestAPI_DebugGoroutine", "TestAPI_DebugHeap", "TestAPI_DebugProfile", "TestAPI_DebugTrace"),
        "profiles and traces are the Go runtime's own",
    ),
    "TestAPI_AgentMetrics": "expects the host in the names of gauges, which Consul 1.16 writes only to sinks",
    "TestAPI_AgentService": "expects the ContentHash of Consul 2.1, which each version computes over other fields",
    "TestAPI_RawV2ExportedServices": "asks the experimental resource API below /api/, which lictor does not have",
}
"""The tests that fail, each with its reason."""
NOT_YET_WITH_NAMESPACES = {
    **NOT_YET,
    "TestAPI_Internal_AssignServiceVirtualIP": "creates an admin partition",
    "TestAPI_ClientTxnWrite": "its last list of keys expects no Namespace, with the tag as without",
}
"""The tests that fail with the tag of Consul Enterprise."""
TIMED = {"TestAPI_LockOneShot", "TestAPI_SemaphoreOneShot", "TestAPI_Peering_GenerateToken_Read_Establish_Delete"}
"""These run alone: they allow 250 ms for several requests, or must read a peering before it has become active."""
ENTERPRISE_CONSTANTS = 'package api\n\nconst defaultNamespace, defaultPartition = "default", "default"\n'
"""What the suite needs with that tag, and the public module lacks."""
WITH_NAMESPACES = """#!/bin/sh
if [ "$1" = agent ] && grep -q '"server":true' "$3"; then
    set -- "$@" -hcl 'feature_gates { bootstrap { namespaces = true } }'
fi
exec "$(dirname "$0")/lictor" "$@"
"""
_TEST = re.compile(r"^func (Test\w+)\(.*?^}", re.MULTILINE | re.DOTALL)
_OUTCOME = re.compile(r"^--- (PASS|FAIL|SKIP): (\w+) ", re.MULTILINE)


def make_files(folder: Path, command: Path) -> Path:
    """Return the tests' working folder. The certificates they need, which no module ships, are created next to it."""
    here, made = folder / "api", folder / "made"
    certificates, hosts, path = (folder / "test" / name for name in ("client_certs", "hostname", "ca_path"))
    for one in (here, made, certificates, hosts, path):
        one.mkdir(parents=True)
    for words in ("ca create", "cert create -server -additional-dnsname=consul.test", "cert create -client"):
        done = run([command, "tls", *words.split()], made, {}, 60)
        assert done.returncode == 0, done.stdout
    for name in (certificates / "rootca.crt", hosts / "CertAuth.crt", path / "one.crt"):
        shutil.copy(made / "consul-agent-ca.pem", name)
    wanted = (("server", certificates / "server"), ("client", certificates / "client"), ("client", hosts / "Alice"))
    for role, name in wanted:
        shutil.copy(made / f"dc1-{role}-consul-0.pem", name.with_suffix(".crt"))
        shutil.copy(made / f"dc1-{role}-consul-0-key.pem", name.with_suffix(".key"))
    return here


def outcomes(binary: Path, here: Path, *options: str) -> tuple[dict[str, str], str]:
    """Run tests; return each one's outcome, and the output."""
    found = {"PATH": f"{here.parent / 'bin'}:{Path('/usr/bin')}:{Path('/bin')}", "TEST_LOGGING_ONLY_FAILED": "1"}
    done = run([binary, "-test.v", "-test.timeout=590s", *options], here, found, 600)
    return {name: outcome for outcome, name in _OUTCOME.findall(done.stdout)}, done.stdout


def select(names: Collection[str]) -> str:
    """Return the option that runs only these tests."""
    return f"-test.run=^({'|'.join(sorted(names))})$"


def explain(name: str, output: str) -> str:
    """Return a test's own messages from the output of a run."""
    parts = re.findall(rf"^=== \w+ +{name}\b(.*?)(?=^===|\Z)", output, re.MULTILINE | re.DOTALL)
    return "\n".join(line[:200] for part in parts for line in part.splitlines() if line.startswith(" "))[:2000]


def check_suite(binary: Path, here: Path, known_failures: Collection[str], names: Collection[str] = ()) -> set[str]:
    """Run a suite, and again what failed unexpectedly; check that only the known failures remain. Returns what ran."""
    listed = set(names or re.findall(r"^Test\w+$", outcomes(binary, here, "-test.list=.")[1], re.MULTILINE))
    ended, said = outcomes(binary, here, select(listed - TIMED), "-test.parallel=8")
    if "panic: " in said:  # On a busy machine, one test that checks too early may abort them all.
        report_retry(["a whole Go suite"], said[said.index("panic: ") :][:3000])
        ended, said = outcomes(binary, here, select(listed - TIMED), "-test.parallel=2")
    timed, more = outcomes(binary, here, select(listed & TIMED), "-test.parallel=1")
    ended, said = ended | timed, said + more
    assert "panic: " not in said, said[said.index("panic: ") :][:3000]
    again = {name for name, outcome in ended.items() if outcome == "FAIL" and name not in known_failures}
    for attempt in range(3):  # An agent has two seconds to respond, which a busy machine may miss.
        if again:
            (log := here / f"attempt-{attempt}.log").write_text(said)
            report_retry(again, "\n".join([*(explain(name, said) for name in sorted(again)), f"agents' logs: {log}"]))
            ended_again, said = outcomes(binary, here, select(again), "-test.parallel=1")
            again = {name for name in again if ended_again.get(name) != "PASS"}
    assert again == set(), said[-8000:]
    assert {name for name in known_failures if ended.get(name) == "PASS"} == set(), "these pass: they leave the list"
    return set(ended)


@pytest.mark.parametrize("package", PACKAGES)
def test_the_go_clients_own_suite_passes(tmp_path: Path, package: str) -> None:
    binary = build(API_SUITE, package, tmp_path / "suite.test", tests=True, may_be_refused="/v2" in package)
    command = tmp_path / "bin" / "consul"
    command.parent.mkdir()
    # The tests cycle through hundreds of ports, and must not take one from another test's restarting agent.
    with ports_of_its_own(), preloaded_command(command):
        ran = check_suite(binary, make_files(tmp_path, command), NOT_YET)
    assert len(ran) >= PACKAGES[package], sorted(ran)


def test_the_enterprise_suite_passes_with_namespaces(tmp_path: Path) -> None:
    """Runs only the tests that mention namespaces or partitions; the others expect what they do without the tag."""
    source = copy_module(API_SUITE, MODULE, tmp_path / "module")
    (source / "enterprise_test.go").write_text(ENTERPRISE_CONSTANTS)
    binary = build(source.parent, MODULE, tmp_path / "suite.test", "-tags=consulent", tests=True)
    tests = [test for file in source.glob("*_test.go") for test in _TEST.finditer(file.read_text())]
    names = {test[1] for test in tests if re.search("Namespace|Partition", test[0])}
    command, wrapper = tmp_path / "bin" / "lictor", tmp_path / "bin" / "consul"
    command.parent.mkdir()
    wrapper.write_text(WITH_NAMESPACES)
    wrapper.chmod(0o755)
    with ports_of_its_own(), preloaded_command(command):
        ran = check_suite(binary, make_files(tmp_path, command), NOT_YET_WITH_NAMESPACES, names)
    assert "TestAPI_Namespaces" in ran
    assert ran == names
