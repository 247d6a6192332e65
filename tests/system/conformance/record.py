"""Record a new conversation, or re-record an old one, from any Consul binary.

    python -m tests.system.conformance.record --bin consul draft.yaml kv/new-name

The draft is YAML or JSON with the keys of a scenario, as README.md has them. A recorded scenario is a draft, too.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml

from tests.support.consul.recordings import command_of, spelled
from tests.system.conformance.replay import SCENARIOS, play
from tests.system.conformance.steps import title

_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")


def recorded(draft: dict[str, Any], command: list[str]) -> dict[str, Any]:
    """Run a drafted conversation; return the scenario with the responses.

    Raises ValueError where a step could not be taken, and RuntimeError where the agent does not start.
    """
    steps = [_written_out(step) for step in draft["steps"]]
    scenario = draft | {"steps": steps}
    answers, ports = play(scenario, command)
    for step, answer in zip(steps, answers, strict=True):
        if answer is not None and "error" in answer:
            raise ValueError(f"{title(step)}: {answer['error']}")
    return scenario | {"recorded": answers, "ports": ports}


def _written_out(step: dict[str, Any]) -> dict[str, Any]:
    """Turn the short form of a request, `get: /v1/kv/a`, into method and path."""
    method = next((method for method in _METHODS if method in step), None)
    if method is None:
        return step
    rest = {key: value for key, value in step.items() if key != method}
    return {"method": method.upper(), "path": step[method]} | rest


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", required=True, help="the Consul to record, such as consul")
    parser.add_argument("--scenarios", type=Path, default=SCENARIOS, help="the folder of the recordings")
    parser.add_argument("draft", type=Path, help="a file with the steps")
    parser.add_argument("name", help="FAMILY/NAME of the recording")
    options = parser.parse_args(arguments)
    try:
        scenario = recorded(yaml.safe_load(options.draft.read_text()), command_of(options.bin))
    except (OSError, ValueError, RuntimeError) as error:
        print(f"{options.draft}: {error}", file=sys.stderr)
        return 1
    target = options.scenarios / f"{options.name}.json"
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(spelled(scenario))
    print(f"{target}: {len(scenario['steps'])} steps")
    return 0


if __name__ == "__main__":
    sys.exit(main())
