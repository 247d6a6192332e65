"""Replay recorded conversations with a Consul-compatible agent, and compare.

    python -m tests.system.conformance.replay --bin .venv/bin/lictor                # all scenarios
    python -m tests.system.conformance.replay --bin .venv/bin/lictor kv/ dns/ -v    # with every difference
    python -m tests.system.conformance.replay --bin .venv/bin/lictor --baseline tests/system/conformance/baseline.json

Each scenario gets a fresh agent. A step fails when status, shape or values differ; where only the wording of an error
or of a command's output does, it passes and is counted apart.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Any

from tests.support.consul.recordings import chosen, command_of, worse_than
from tests.system.conformance.agent import Agent
from tests.system.conformance.compare import Comparer, Differences
from tests.system.conformance.steps import Answer, Conversation, title

SCENARIOS = Path(__file__).with_name("scenarios")
Result = tuple[str, Differences]
"""What a step is called, and how its answer differs."""


def play(scenario: dict[str, Any], command: list[str]) -> tuple[list[Answer | None], dict[str, int]]:
    """Take a scenario's steps with a fresh agent; returns their answers and the agent's ports.

    Raises RuntimeError where the agent does not start.
    """
    agent = Agent(command, scenario)
    conversation = Conversation(agent)
    answers: list[Answer | None] = []
    try:
        agent.wait_until_ready()
        for step in scenario["steps"]:
            try:
                answers.append(conversation.take(step))
            except Exception as error:  # The error becomes the step's result.
                answers.append({"error": f"{type(error).__name__}: {error}"})
        return json.loads(json.dumps(answers).replace(str(agent.root), "<dir>")), agent.ports
    finally:
        agent.stop()


def check(path: Path, command: list[str]) -> list[Result]:
    """Play a scenario and compare each answer with the recorded one."""
    scenario = json.loads(path.read_text())
    steps, recorded = scenario["steps"], scenario["recorded"]
    try:
        answers, ports = play(scenario, command)
    except (OSError, RuntimeError) as error:
        return [
            (title(step), Differences([f"agent: {error}" if i == 0 else "agent did not start"]))
            for i, step in enumerate(step for step, want in zip(steps, recorded, strict=True) if want is not None)
        ]
    comparer, results = Comparer(scenario["ports"], ports), []
    background = {step["bg"]: step for step in steps if "bg" in step}
    for step, want, got in zip(steps, recorded, answers, strict=True):
        if want is None:
            continue
        step = background.get(step.get("join"), {}) | step
        failed = got is None or "error" in got
        results.append((title(step), Differences([str(got)]) if failed else comparer.compare(step, want, got or {})))
    return results


def _tell(name: str, results: list[Result], everything: bool) -> None:
    differing = [(step, found) for step, found in results if found.hard or found.wording]
    verdict = "ok  " if not differing else "FAIL" if any(found.hard for _, found in differing) else "word"
    print(f"{verdict} {name} ({len(results) - len(differing)}/{len(results)})")
    for step, found in differing:
        print(f"   {step}")
        for line in (found.hard + found.wording)[: None if everything else 3]:
            print(f"    {line}")
    sys.stdout.flush()


def _count(report: dict[str, list[Result]]) -> Counter[str]:
    """Print the counts of each family; returns those of all."""
    families: dict[str, Counter[str]] = {}
    for name, results in sorted(report.items()):
        counts = families.setdefault(name.split("/")[0], Counter())
        counts.update("differ" if found.hard else "wording" if found.wording else "same" for _, found in results)
    for family, counts in families.items():
        print(f"{family:24} {counts['same']:5} same {counts['wording']:5} wording {counts['differ']:5} differ")
    return sum(families.values(), Counter())


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", required=True, help="the command under test, such as .venv/bin/lictor")
    parser.add_argument("-v", action="store_true", help="every difference, not the first three of a step")
    parser.add_argument("-j", type=int, default=2, help="scenarios at once")
    parser.add_argument("--json", type=Path, help="write the report here")
    parser.add_argument("--baseline", type=Path, help="steps passed per scenario: exit 1 only where one got worse")
    parser.add_argument("--raise", dest="progress", action="store_true", help="write progress into the baseline")
    parser.add_argument("--quiet", action="store_true", help="the closing lines only")
    parser.add_argument("--scenarios", type=Path, default=SCENARIOS, help="the folder of the recordings")
    parser.add_argument("words", nargs="*", metavar="WORD", help="play only scenarios with this in FAMILY/NAME")
    options = parser.parse_args(arguments)
    try:
        command = command_of(options.bin)
    except ValueError as error:
        parser.error(str(error))
    report: dict[str, list[Result]] = {}
    with ThreadPoolExecutor(options.j) as pool:
        paths = chosen(options.scenarios, options.words)
        jobs = {pool.submit(check, path, command): name for name, path in paths.items()}
        for job in as_completed(jobs):
            report[jobs[job]] = job.result()
            if not options.quiet:
                _tell(jobs[job], job.result(), options.v)
    counts = _count(report)
    if options.json:
        plain = {name: [(step, found.hard, found.wording) for step, found in steps] for name, steps in report.items()}
        options.json.write_text(json.dumps(plain, indent=1))
    failed = counts["differ"]
    if options.baseline:
        passed = {name: sum(not found.hard for _, found in results) for name, results in report.items()}
        worse = worse_than(options.baseline, passed, options.progress)
        print(*worse, f"{len(worse)} scenarios worse than {options.baseline}", sep="\n")
        failed = len(worse)
    print(f"{counts['same'] + counts['wording']} passed, {counts['differ']} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
