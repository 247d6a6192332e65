"""Plays stories: `python -m tests.system.simulation FIRST COUNT`. Exits with 1 if one fails.

A seed always produces the same story, with the same version of Python and of lictor.
"""

import argparse
import gc
import logging
import os
import sys
import time
import traceback
from collections import Counter

from tests.server.raft.simulated_disk import DiskError
from tests.system.simulation.datacenter import Wrong
from tests.system.simulation.faults import LONE_WEIGHTS, WEIGHTS
from tests.system.simulation.mutants import MUTANTS
from tests.system.simulation.story import CALM, Story
from tests.system.simulation.virtual_time import PROCESS
from tests.system.simulation.workloads import WORKLOADS

HASH_SEED = {"PYTHONHASHSEED": "0"}
PROGRESS_EVERY = 250


class AgentLog(logging.Handler):
    """Adds what agents log to a story, and collects their unexpected exceptions."""

    def __init__(self) -> None:
        super().__init__()
        self.story: Story
        self.errors: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if (process := PROCESS.get()) is not None and process.is_alive:
            self.story.datacenter.note(f"{process.name}: {record.getMessage()}")
            if record.exc_info and not isinstance(record.exc_info[1], DiskError):
                self.errors.append(self.format(record))


def play(story: Story, log: AgentLog) -> Wrong | None:
    """Play a story; return what was wrong in it."""
    log.story, log.errors = story, []
    try:
        story.play()
    except Wrong as error:
        if not log.errors or error.check != "recovery":  # Otherwise a server has stopped and logged why.
            return error
    except Exception:
        return Wrong("no internal error", traceback.format_exc())
    finally:
        gc.collect()  # Never within a story: it would drop cached replies at moments that depend on earlier ones.
    return Wrong("no internal error", log.errors[0]) if log.errors else None


def play_all(seeds: range, workload: str, fault: str, is_verbose: bool, log: AgentLog) -> bool:
    """Play stories, and print their failures and figures; return whether all passed."""
    counts: Counter[str] = Counter()
    faults: Counter[str] = Counter()
    for seed in seeds:
        story = Story(seed, workload, fault)
        wrong = play(story, log)
        if is_verbose:
            print(*story.describe(), sep="\n")
        if wrong is not None:
            print(f"story {seed} ({', '.join(story.workload_names)}): {wrong}", flush=True)
        faults += story.faults
        counts.update(story.count() | {"failed": wrong is not None})
        if counts["stories"] % PROGRESS_EVERY == 0 or seed == seeds[-1]:
            figures = ", ".join(f"{count:.0f} {name}" for name, count in counts.items())
            print(f"{figures}; {faults.total()} faults; {time.process_time():.0f} s of CPU", flush=True)
    print(", ".join(f"{count} {kind}" for kind, count in faults.most_common()))
    return not counts["failed"]


def hunt(name: str, seeds: range, log: AgentLog) -> bool:
    """Play stories until the check that is meant for a mutant notices it; return whether it did."""
    mutant = MUTANTS[name]
    with mutant.apply():
        for seed in seeds:
            wrong = play(Story(seed, mutant.workload, mutant.fault), log)
            if wrong is not None and wrong.check == mutant.check:
                print(f"{name} is noticed in story {seed}: {str(wrong)[:200]!r}", flush=True)
                return True
    print(f"{name} is not noticed by {mutant.check!r}", flush=True)
    return False


def main() -> int:
    """Run the command."""
    if os.environ.get("PYTHONHASHSEED") != "0":  # The order of sets is part of a story.
        os.execve(sys.executable, [sys.executable, "-m", __spec__.name, *sys.argv[1:]], os.environ | HASH_SEED)
    parser = argparse.ArgumentParser("python -m tests.system.simulation", description=__doc__)
    parser.add_argument("first", type=int, help="the seed of the first story")
    parser.add_argument("count", type=int, help="how many to play")
    parser.add_argument("--workload", choices=WORKLOADS, default="", help="only this one")
    parser.add_argument("--fault", choices=[*WEIGHTS, *LONE_WEIGHTS, CALM], default="", help="in each sequence")
    parser.add_argument("--mutants", choices=MUTANTS, nargs="+", metavar="NAME", help="exit with 0 if all are noticed")
    parser.add_argument("--verbose", action="store_true", help="show all requests, entries and log lines")
    options = parser.parse_args()
    seeds, log = range(options.first, options.first + options.count), AgentLog()
    logging.basicConfig(level=logging.INFO if options.verbose else logging.ERROR, handlers=[log])
    gc.disable()
    gc.freeze()
    if options.mutants:
        return sum(not hunt(name, seeds, log) for name in options.mutants) > 0
    return not play_all(seeds, options.workload, options.fault, options.verbose, log)


if __name__ == "__main__":
    sys.exit(main())
