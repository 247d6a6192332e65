"""Build recorded meshes with a Consul-compatible agent and Envoy, and compare what callers see.

    python -m tests.system.mesh.replay --bin .venv/bin/lictor --envoy .venv/bin/envoy                  # all scenarios
    python -m tests.system.mesh.replay --bin .venv/bin/lictor --envoy .venv/bin/envoy intentions/ -v   # with logs
    python -m tests.system.mesh.replay --bin .venv/bin/lictor --builtin tcp/ http/   # the built-in proxy
    python -m tests.system.mesh.replay --bin consul --envoy envoy --record http/new-name               # record one

A request is repeated until it gives the recorded answer or its time is over, since configuration reaches the proxies
a moment after it was written.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.support.consul.recordings import chosen, command_of, spelled, worse_than
from tests.support.tools import ROOT
from tests.system.mesh.replay import processes
from tests.system.mesh.replay.apps import APART
from tests.system.mesh.replay.mesh import Mesh
from tests.system.mesh.replay.requests import Seen, Step
from tests.system.mesh.replay.steps import is_good, is_same, take, title

SCENARIOS = ROOT / "tests" / "system" / "mesh" / "scenarios"


@dataclass
class Report:
    """The result of one scenario: each step with its difference or None, logs if requested, and seconds taken."""

    steps: list[tuple[str, str | None]] = field(default_factory=list)
    logs: dict[str, str] = field(default_factory=dict)
    took: float = 0

    @property
    def passed(self) -> int:
        """The number of steps without a difference."""
        return sum(difference is None for _, difference in self.steps)


class Player:
    """Plays scenarios as the options of the command line say."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options

    def play(self, path: Path) -> Report:
        """Play one scenario."""
        scenario = json.loads(path.read_text())
        if scenario.get("apart") and APART not in os.environ:
            return self._play_apart(path)
        begun = time.monotonic()
        try:
            mesh = Mesh(scenario, self._options.bin, self._options.envoy)
        except Exception as error:  # The error fails all steps; other scenarios continue.
            steps = [step for step in scenario["steps"] if "seen" in step]
            return Report([(title(step), "nothing to test" if i else str(error)) for i, step in enumerate(steps)])
        try:
            report = self._take_steps(mesh, scenario["steps"], path)
            failed = report.passed < len(report.steps)
            if self._options.v and failed:
                report.logs = {name: log.strip() for name, log in mesh.logs(2000).items()}
        finally:
            mesh.end()
        if self._options.record:
            path.write_text(spelled(scenario))
        report.took = time.monotonic() - begun
        return report

    def _take_steps(self, mesh: Mesh, steps: list[Step], path: Path) -> Report:
        options, report = self._options, Report()
        limit = options.limit * 2  # The first step waits for the proxies' start as well.
        for step in steps:
            if options.record:
                for each in mesh.meshes.values():
                    each.settle()
            seen = take(mesh, step, partial(self._is_enough, step), step.get("limit", limit))
            if seen is None:
                continue
            difference = None
            if self._is_enough(step, seen) or options.record:
                limit = min(options.limit, limit)
            else:
                limit = 0.2 if mesh.ended() else 1.5
                difference = f"{json.dumps(seen)}\n      expected {json.dumps(step.get('seen'))}"
                if report.passed == len(report.steps):
                    difference += "".join(f"\n      {name} ended: {mesh.last_line(name)}" for name in mesh.ended())
            report.steps.append((title(step), difference))
            if options.record:
                step["seen"] = seen
            if options.resources and len(report.steps) == 1:
                self._write_resources(mesh, options.resources / path.parent.name / path.stem)
        return report

    def _is_enough(self, step: Step, seen: Seen | None) -> bool:
        """Return whether a step need not be repeated; when recording, the previous (or partial) result is expected."""
        if self._options.record:
            return is_same(step.get("seen"), seen, whole=False)
        return is_good(step, seen, self._options.better)

    def _write_resources(self, mesh: Mesh, folder: Path) -> None:
        for where, each in mesh.meshes.items():
            each.settle()
            for proxy, kinds in each.resources().items():
                file = folder / where / f"{proxy}.json"
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(spelled(kinds))

    def _play_apart(self, path: Path) -> Report:
        """Play a scenario that redirects connections in its own network namespace, if one can be created."""
        if os.geteuid() or not all(map(shutil.which, ("unshare", "ip", "iptables"))):
            return Report()
        options, begun = self._options, time.monotonic()
        result = Path(tempfile.mkdtemp(), "report.json")
        command = ["unshare", "-n", "-p", "-f", "--kill-child", sys.executable, "-m", "tests.system.mesh.replay"]
        command += ["--bin", shlex.join(options.bin), *(["--envoy", options.envoy] if options.envoy else ["--builtin"])]
        command += ["--json", str(result), "--limit", str(options.limit), "--scenarios", str(path.parent.resolve())]
        command += ["--record"] * options.record + ["--better"] * options.better + [f"{path.stem}.json"]
        environment = os.environ | {APART: "1", "TMPDIR": tempfile.gettempdir()}
        process = processes.start(command, env=environment, stdout=subprocess.DEVNULL, cwd=ROOT)
        process.wait()
        processes.end(process)
        steps = json.loads(result.read_text())[path.stem]
        return Report([(step, difference) for step, difference in steps], took=time.monotonic() - begun)


def _tell(name: str, report: Report) -> None:
    total = len(report.steps)
    print(f"{'ok  ' if report.passed == total else 'FAIL'} {name} ({report.passed}/{total}, {report.took:.0f} s)")
    differing = [(step, difference) for step, difference in report.steps if difference is not None]
    for what, text in differing + [(f"log of {process}", log) for process, log in report.logs.items()]:
        print(f"   {what}\n      {text}")
    sys.stdout.flush()


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.mesh.replay",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--bin", required=True, help="the command under test, such as .venv/bin/lictor")
    proxy = parser.add_mutually_exclusive_group(required=True)
    proxy.add_argument("--envoy", help="the Envoy binary, a path or a name")
    proxy.add_argument("--builtin", action="store_true", help="use `BIN connect proxy` in Envoy's place")
    parser.add_argument("-v", action="store_true", help="with the processes' logs where something failed")
    parser.add_argument("-j", type=int, default=2, help="scenarios at once")
    parser.add_argument("--limit", type=float, default=10, help="seconds a change may take to show (10)")
    parser.add_argument("--resources", type=Path, metavar="DIR", help="write what each Envoy had after the first step")
    parser.add_argument("--scenarios", type=Path, default=SCENARIOS, help="the folder of the recordings")
    parser.add_argument("--record", action="store_true", help="write what is seen into the scenarios")
    parser.add_argument("--better", action="store_true", help="want the better answers that steps name")
    parser.add_argument("--json", type=Path, help="write the report here")
    parser.add_argument("--baseline", type=Path, help="steps passed per scenario: exit 1 only where one got worse")
    parser.add_argument("--raise", dest="progress", action="store_true", help="write progress into the baseline")
    parser.add_argument("words", nargs="*", metavar="WORD", help="play only scenarios with this in FAMILY/NAME")
    options = parser.parse_args(arguments)
    try:
        options.bin = command_of(options.bin)
        options.envoy = command_of(shlex.quote(options.envoy))[0] if options.envoy else None
    except ValueError as error:
        parser.error(str(error))
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    options = _options(arguments)
    processes.clear_on_signals()
    if APART in os.environ:
        for command in ("link set lo up", "addr add 10.9.9.1/24 dev lo", "route add default dev lo src 10.9.9.1"):
            subprocess.run(["ip", *command.split()], check=True)
    player, reports = Player(options), {}
    with ThreadPoolExecutor(options.j) as pool:
        paths = chosen(options.scenarios, options.words)
        jobs = {pool.submit(player.play, path): name for name, path in paths.items()}
        for job in as_completed(jobs):
            reports[jobs[job]] = job.result()
            _tell(jobs[job], job.result())
    processes.clear()
    if options.json:
        options.json.write_text(json.dumps({name: report.steps for name, report in reports.items()}, indent=1))
    passed = {name: report.passed for name, report in reports.items()}
    failed = sum(len(report.steps) for report in reports.values()) - sum(passed.values())
    worse = []
    if options.baseline:
        worse = worse_than(options.baseline, passed, options.progress)
        print(*worse, f"{len(worse)} scenarios worse than {options.baseline}", sep="\n")
    print(f"{sum(passed.values())} passed, {failed} failed")
    return 1 if (worse if options.baseline else failed) else 0


if __name__ == "__main__":
    sys.exit(main())
