"""Clients of a datacenter with faults get no wrong answer, and each check detects broken agents.

`python -m tests.system.simulation` plays more stories, or repeats one.
"""

import re
import subprocess
import sys

import pytest

from tests.support.tools import ROOT
from tests.system.simulation.mutants import MUTANTS
from tests.system.simulation.story import LONG_EVERY, SEQUENCES

STORIES, AT_ONCE = 200, 50
BATCHES = range(LONG_EVERY - STORIES + 1, LONG_EVERY, AT_ONCE)
"""The first story of each batch; the last batch ends with a long one."""
HUNT = 60
"""The number of stories within which a mutant must be detected; most are caught in the first."""


def play(*arguments: object) -> str:
    command = [sys.executable, "-m", "tests.system.simulation", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert not done.returncode and not done.stderr, done.stdout + done.stderr
    return done.stdout


@pytest.mark.timeout(900)
@pytest.mark.parametrize("first", BATCHES)
def test_clients_get_no_wrong_answer(first: int) -> None:
    assert f" {AT_ONCE * SEQUENCES} sequences, " in play(first, AT_ONCE)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("half", [0, 1])
def test_each_mutant_is_noticed_by_its_check(half: int) -> None:
    names = list(MUTANTS)[half::2]
    assert play(1, HUNT, "--mutants", *names).count(" is noticed in story ") == len(names)


def test_each_check_has_a_mutant() -> None:
    sources = "".join(file.read_text() for file in (ROOT / "tests/system/simulation").glob("*.py"))
    assert set(re.findall(r'Wrong\(\s*"([^"]+)"', sources)) == {mutant.check for mutant in MUTANTS.values()}


def test_a_story_is_the_same_whatever_was_played_before() -> None:
    alone = play(3, 1, "--verbose").rpartition("\n1 stories, ")[0]
    assert len(alone) > 10_000 and alone in play(2, 2, "--verbose")


def play_attachments(count: int, mutation: str = "pass") -> str:
    script = f"from tests.system.simulation import attachments; {mutation}; attachments.main(1, {count})"
    return subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True)


@pytest.mark.timeout(900)
def test_agents_without_gossip_outlast_single_faults_and_never_share_a_lock() -> None:
    assert play_attachments(6) == "6 stories passed\n"


@pytest.mark.parametrize(
    ("mutation", "complaint"),
    [
        ("agent.http.api.kv.sessions.SESSION_LEASE = 0", "a lock has two holders"),
        ("server.endpoints.membership.reporter.ISOLATION_TIMEOUT = 99", "a single fault has failed an agent"),
        ("server.endpoints.membership.streams.MAX_EVENT_AGE = 0", "an event did not arrive once"),
    ],
)
def test_broken_attachments_are_noticed(mutation: str, complaint: str) -> None:
    assert complaint in play_attachments(4, f"import {mutation.rpartition('.')[0]}; {mutation}")
