"""What the players of recorded conversations and of recorded meshes share: files, commands, baselines."""

from __future__ import annotations

import json
import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any


def command_of(text: str) -> list[str]:
    """Split the command under test into words; its program is found from here, as processes start elsewhere.

    Raises ValueError where there is no such program.
    """
    program, *arguments = shlex.split(text) or [""]
    found = shutil.which(program)
    if found is None:
        raise ValueError(f"no program {program!r}")
    return [os.path.abspath(found), *arguments]


def chosen(root: Path, words: Sequence[str]) -> dict[str, Path]:
    """Find the scenarios below a folder by their names, FAMILY/NAME.

    With `words`, only those whose name contains one of them, or whose path starts with one.
    """
    found = {path.relative_to(root).with_suffix("").as_posix(): path for path in sorted(root.rglob("*.json"))}
    if not words:
        return found
    places = tuple(map(os.path.abspath, words))
    return {
        name: path
        for name, path in found.items()
        if os.path.abspath(path).startswith(places) or any(word in f"{name}.json" for word in words)
    }


def spelled(scenario: dict[str, Any]) -> str:
    """Format a scenario as JSON with one step, answer, service or entry per line."""

    def rows(value: Any) -> str:
        if isinstance(value, dict):
            opening, items, closing = "{", [f"{_compact(key)}: {_compact(item)}" for key, item in value.items()], "}"
        elif isinstance(value, list):
            opening, items, closing = "[", [_compact(item) for item in value], "]"
        else:
            return _compact(value)
        return opening + ("\n  " + ",\n  ".join(items) + "\n " if items else "") + closing

    return "{\n " + ",\n ".join(f"{_compact(key)}: {rows(value)}" for key, value in scenario.items()) + "\n}\n"


def _compact(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def worse_than(baseline: Path, passed: dict[str, int], write_progress: bool) -> list[str]:
    """Return the scenarios that pass fewer steps than their baseline; update it for those that pass more."""
    held: dict[str, int] = json.loads(baseline.read_text()) if baseline.exists() else {}
    if write_progress:
        best = held | {name: max(count, held.get(name, 0)) for name, count in passed.items()}
        baseline.write_text(json.dumps(dict(sorted(best.items())), indent=1) + "\n")
    return [
        f"{name}: {count} steps pass, {held[name]} did"
        for name, count in sorted(passed.items())
        if count < held.get(name, 0)
    ]
