"""What this machine remembers of its runs within a budget, so that the next run continues where they ended."""

import sys
from collections.abc import Collection
from pathlib import Path

import msgspec


class History(msgspec.Struct):
    passed_commit: str = ""
    """The commit of the last run that passed."""
    last_runs: dict[str, int] = {}
    """For each module, the serial number of the last such run that included it."""
    failed: set[str] = set()
    """Modules that have not passed since they failed, so that a second try cannot pass by choosing others."""
    postponed: set[str] = set()
    """Changed modules for which the budget had no room. They count as changed until they have run."""

    def add_pass(self, commit: str, modules: Collection[str], changed_modules: Collection[str]) -> None:
        number = max(self.last_runs.values(), default=0) + 1
        self.passed_commit = commit
        self.last_runs.update(dict.fromkeys(modules, number))
        self.failed.difference_update(modules)
        self.postponed = set(changed_modules).difference(modules)


def read_history(file: Path) -> History:
    try:
        return msgspec.json.decode(file.read_bytes(), type=History)
    except FileNotFoundError:
        return History()
    except msgspec.DecodeError as error:
        print(f"{file} is damaged, so the rotation starts again: {error}", file=sys.stderr)
        return History()


def write_history(file: Path, history: History) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(msgspec.json.encode(history, order="sorted"))
