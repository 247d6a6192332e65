"""The steps of a recorded mesh, and whether what was seen is what was recorded."""

from __future__ import annotations

import json
import math
import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable
from typing import Any

from tests.system.mesh.replay.mesh import HERE, Mesh
from tests.system.mesh.replay.requests import Seen, Step, ask, greet, send_bytes


def title(step: Step) -> str:
    """Name a step in a report."""
    return json.dumps({key: value for key, value in step.items() if key != "seen"})[:160]


def take(mesh: Mesh, step: Step, enough: Callable[[Seen | None], bool], limit: float) -> Seen | None:
    """Run a step; a read-only one is repeated until its result satisfies `enough` or it times out."""
    mesh = mesh.meshes[step.get("in", "")]
    look = next((look for key, look in _LOOKS.items() if key in step), None)
    if look is None:
        if not step.get("api", "").startswith("GET"):
            return _change(mesh, step)
        look = _change
    if "meanwhile" in step:
        limit = 0
    begun = time.monotonic()
    while True:
        try:
            seen = look(mesh, step)
        except Exception as error:  # The failure may be transient.
            seen = {"error": f"{type(error).__name__}: {error}"}
        if enough(seen) or time.monotonic() - begun > (min(limit, 1.5) if mesh.ended() else limit):
            return seen
        time.sleep(0.1)


def _metrics(mesh: Mesh, step: Step) -> Seen:
    """List names and labels of metrics that match, without values: from a port's page or sent to an application."""
    if step["metrics"] in mesh.apps:
        lines = [re.sub(r":-?[\d.]+\|", ":|", line) for line in mesh.apps[step["metrics"]].lines]
    else:
        page = f"http://{HERE}:{mesh.port(step['metrics'])}{step.get('path', '/metrics')}"
        with urllib.request.urlopen(page, timeout=5) as response:
            text = response.read().decode()
        lines = [re.sub(r":? [\d.e+-]+$", "", line) for line in text.splitlines() if not line.startswith("#")]
    return {"lines": sorted({mesh.clean(line) for line in lines if re.search(step["match"], line)})}


def _cli(mesh: Mesh, step: Step) -> Seen:
    """Run a command; return the parts of its JSON output that the step names."""
    done = subprocess.run(
        mesh.command + [str(argument) for argument in mesh.fill(step["cli"])],
        capture_output=True,
        text=True,
        timeout=30,
        env=os.environ | mesh.environment() | mesh.fill(step.get("env", {})),
        cwd=mesh.root,
        check=False,
    )
    seen: Seen = {"exit": done.returncode}
    if done.returncode:
        return seen | {"text": mesh.clean(done.stdout + done.stderr).strip()[:300]}
    return seen | ({"at": _parts(mesh, json.loads(done.stdout), step["at"])} if "at" in step else {})


def _parts(mesh: Mesh, value: Any, paths: list[str]) -> Any:
    """Find parts of a JSON value by their paths, such as 0/Status; those that are not there are null."""
    found = {}
    for path in paths:
        part = value
        for key in path.split("/"):
            if isinstance(part, list) and int(key) < len(part):
                part = part[int(key)]
            else:
                part = part.get(key) if isinstance(part, dict) else None
        found[path] = part
    return mesh.clean_json(found)


def _change(mesh: Mesh, step: Step) -> Seen | None:
    """Run a step that changes something, exactly once."""
    if "write" in step:
        status, text = mesh.api("PUT", "/v1/config", step["write"])
    elif "delete" in step:
        status, text = mesh.api("DELETE", f"/v1/config/{step['delete']}")
    elif "api" in step:
        method, path = step["api"].split(" ", 1)
        status, text = mesh.api(method, path, step.get("json"))
        if "at" in step and status == 200:
            return {"status": status, "at": _parts(mesh, json.loads(text), step["at"])}
    else:
        if "stop" in step:
            mesh.apps[step["stop"]].stop()
        if "start" in step:
            mesh.apps[step["start"]].start()
        for name in (step[key] for key in ("kill", "restart") if key in step):
            mesh.kill(name)
        if "restart" in step:
            mesh.start_agent()
        return None
    return {"status": status} | ({"text": mesh.clean(text.strip())[:300]} if status != 200 else {})


_LOOKS: dict[str, Callable[[Mesh, Step], Seen]] = {
    "raw": send_bytes,
    "tcp": greet,
    "to": lambda mesh, step: ask(mesh, step, _change),
    "metrics": _metrics,
    "cli": _cli,
}
"""The handler of a read-only step, chosen by the first of these keys that the step has."""


def is_good(step: Step, seen: Seen | None, only_better: bool = False) -> bool:
    """Return whether a result is the recorded one, or one that the step marks as better."""
    if "better" in step and is_same(step["better"], seen, whole=False):
        return True
    return is_same(step.get("seen"), seen) and not ("better" in step and only_better)


def is_same(want: Seen | None, seen: Seen | None, whole: bool = True) -> bool:
    """Return whether two results agree; texts may differ, and shares may vary by chance."""
    if want is None:
        return True
    if seen is None:
        return False
    if "tally" in want:
        return _is_same_tally(want["tally"], seen.get("tally", {}))
    if whole and want.keys() - {"text"} != seen.keys() - {"text"}:
        return False
    return all(seen.get(key) == value for key, value in want.items() if key != "text")


def _is_same_tally(want: dict[str, int], seen: dict[str, int]) -> bool:
    """Return whether all shares agree within four standard errors."""
    if want.keys() != seen.keys():
        return False
    all_wanted, all_seen = sum(want.values()), sum(seen.values())
    for name, count in want.items():
        share = (count + seen[name]) / (all_wanted + all_seen)
        error = math.sqrt(share * (1 - share) * (1 / all_wanted + 1 / all_seen))
        if abs(count / all_wanted - seen[name] / all_seen) > 4 * error + 1e-9:
            return False
    return True
