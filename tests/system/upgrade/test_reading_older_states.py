"""What each release wrote to disk is read by this one: nothing is lost, and the agents go on with it."""

import json
import re
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.support.consul.archives import extract
from tests.support.process import Agent
from tests.system.upgrade.state import STATES
from tests.system.upgrade.stored_data import NAMES, TOKEN, agent_of, answer, ask, losses, running

pytestmark = [pytest.mark.xdist_group("kept states")]  # They have the same addresses.

RESTORED = re.compile(
    r"s1 (config|namespaces|connect|acl|query|kv/app|catalog/node-services/outside|catalog/service/api)[^ ]*"
)
"""Queries for data that is in a snapshot and does not depend on the cluster that restores it."""


@pytest.fixture(params=sorted(path.name.partition(".")[0] for path in STATES.iterdir()))
def old(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The unpacked state of a release."""
    with tarfile.open(STATES / f"{request.param}.tar.gz") as archive:
        extract(archive, tmp_path)
    return tmp_path


def without_retired_roots(answers: dict[str, Any]) -> dict[str, Any]:
    """The states have aged: a leader drops a root once all certificates that it signed have expired."""
    return {
        question: {**found, "Roots": [root for root in found["Roots"] if root["Active"]]}
        if "ca/roots" in question
        else found
        for question, found in answers.items()
        if "ca/roots?pem" not in question
    }


def without_links_to_native_services(answers: dict[str, Any]) -> dict[str, Any]:
    """Releases before 0.9 wrongly let a terminating gateway's wildcard cover `web-tok`, which is native."""
    corrected = dict(answers)
    for question, rows in answers.items():
        if question.endswith("catalog/gateway-services/out"):
            corrected[question] = [row for row in rows if row["Service"]["Name"] != "web-tok"]
        elif question.endswith("health/connect/web-tok"):
            corrected[question] = [row for row in rows if row["Service"].get("Kind") != "terminating-gateway"]
        elif question.endswith("catalog/connect/web-tok"):
            corrected[question] = [row for row in rows if row.get("ServiceKind") != "terminating-gateway"]
    return corrected


def compare(agents: dict[str, Agent], before: dict[str, Any]) -> None:
    """Repeat all queries until they match: agents sync with the catalog after they start."""
    before = without_links_to_native_services(without_retired_roots(before))
    lost: dict[str, list[str]] = {}

    def is_whole() -> bool:
        for question in list(lost) or before:
            try:
                found = list(losses(before[question], answer(agents, question), is_key=" kv/" in question))
            except AssertionError as error:
                found = [str(error)]
            lost.pop(question, None)
            if found:
                lost[question] = found
        return not lost

    try:
        agents["s1"].until(is_whole)
    except AssertionError:
        lines = [line for question, found in lost.items() for line in (question, *(f"    {one}" for one in found))]
        pytest.fail(f"{len(lost)} of {len(before)} answers are not whole:\n" + "\n".join(lines[:100]))


def test_a_cluster_continues_with_its_old_data(old: Path) -> None:
    agents = {name: agent_of(old, name) for name in NAMES}
    with running(agents):
        compare(agents, json.loads((old / "answers.json").read_text()))
        assert ask(agents["c1"], "PUT", "kv/app/new", b"written now")
        assert [agents[name].stop() for name in reversed(NAMES)] == [0] * len(NAMES)


def test_an_empty_cluster_restores_an_old_snapshot(old: Path) -> None:
    kept = json.loads((old / "answers.json").read_text())
    (old / "s1/data").rename(old / "before")
    agents = {"s1": agent_of(old, "s1", bootstrap_expect=1, retry_join=[])}
    with running(agents):
        status, said = agents["s1"].request("PUT", f"/v1/snapshot?token={TOKEN}", (old / "cluster.snap").read_bytes())
        assert status == 200, said
        compare(agents, {question: found for question, found in kept.items() if RESTORED.fullmatch(question)})
