"""`debug`: records data of an agent for a while and saves it as one archive, for support."""

import json
import math
import os
import shutil
import sys
import tarfile
import tempfile
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any

from agent.cli.child_process import StopRequested, handle_stop_signals
from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from agent.cli.progress import erase_progress, show_progress
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, status_error
from model.durable_files import make_directory
from model.go.durations import SECOND, format_duration
from model.go.errors import go_text

MIN_DURATION = 10 * SECOND
MIN_INTERVAL = 5 * SECOND
RETRY_SECONDS = 10.0
STATIC_TARGETS = {
    "agent": "/v1/agent/self",
    "host": "/v1/agent/host",
    "members": "/v1/agent/members",
}
"""The targets that are captured once, with their paths."""
STREAMS = {
    "logs": ("consul.log", "/v1/agent/monitor", {"loglevel": "TRACE"}),
    "metrics": ("metrics.json", "/v1/agent/metrics/stream", {}),
}
"""The targets that are recorded throughout, with their files, paths and parameters."""
TARGETS = (*STATIC_TARGETS, *STREAMS)
ALIASES = {"cluster": "members"}
"""Alternative names of targets."""
PROFILES = "pprof"
"""A Consul target that lictor does not support: Go profiles."""


def debug(flags: Flags) -> int:
    """Capture and save the selected targets; failed ones are reported and left out."""
    limit_arguments(flags)
    problem = _check_flags(flags)
    if problem:
        return fail(problem)
    requested = _requested_targets(flags)
    targets = sorted(target for target in TARGETS if target in requested)
    if flags["since"]:
        print("Warning: -since saves no logs or metrics; see the agent's log file or the journal", file=sys.stderr)
        targets = [target for target in targets if target in STATIC_TARGETS]
    output = Path(flags["output"] or f"lictor-debug-{time.strftime('%Y-%m-%dT%H-%M-%SZ', time.gmtime())}")
    if output.name in ("", ".."):
        return fail(f"Output directory already exists: {output}")
    result = output.with_name(f"{output.name}.tar.gz") if flags["archive"] else output
    if not flags["archive"] and result.exists():
        return fail(f"Output directory already exists: {result}")
    api = create_client(flags)
    version = api.get("/v1/agent/self")["Config"]["Version"]
    print("==> Starting debugger and capturing static information...")
    rows = [
        ("Agent Version", version),
        ("Interval", format_duration(flags["interval"])),
        ("Duration", format_duration(flags["duration"])),
        ("Output", result),
        ("Capture", ", ".join(targets)),
    ]
    print("\n".join(f"{name:>18}: '{value}'" for name, value in rows), flush=True)
    if PROFILES in requested:
        print("Go profiles (pprof) cannot be captured: lictor is not a Go program", flush=True)
    try:
        make_directory(output.parent)
        with tempfile.TemporaryDirectory(dir=output.parent, prefix=f".{output.name}-") as temporary_directory:
            bundle = Path(temporary_directory) / output.name
            bundle.mkdir(0o755)
            index = {"AgentVersion": version, "Interval": rows[1][1], "Duration": rows[2][1], "Targets": targets}
            _write_json(bundle / "index.json", {"Version": 1, **index})
            _capture(api, flags, targets, bundle)
            _save_bundle(bundle, result, flags["archive"])
    except OSError as error:
        return fail(f"Error writing {result}: {go_text(error)}")
    print(f"Saved debug {'archive' if flags['archive'] else 'directory'}: {result}")
    return 0


def _requested_targets(flags: Flags) -> list[str]:
    return [ALIASES.get(target, target) for target in flags["capture"]] or list(TARGETS)


def _check_flags(flags: Flags) -> str:
    """Return an error in the command line; "" if there is none."""
    if flags["duration"] < MIN_DURATION:
        return f"duration must be at least {format_duration(MIN_DURATION)}"
    if flags["interval"] < MIN_INTERVAL:
        return f"interval must be at least {format_duration(MIN_INTERVAL)}"
    if flags["interval"] > flags["duration"]:
        formatted = format_duration(flags["interval"]), format_duration(flags["duration"])
        return f"the interval ({formatted[0]}) must not be longer than the duration ({formatted[1]})"
    unknown = sorted(set(_requested_targets(flags)) - {*TARGETS, PROFILES})
    if unknown:
        return f"invalid target for -capture: {', '.join(unknown)}; valid targets are {', '.join((*TARGETS, PROFILES))}"
    return ""


def _write_json(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent="\t", ensure_ascii=False) + "\n")


def _capture(api: ApiClient, flags: Flags, targets: list[str], bundle: Path) -> None:
    """Capture static targets once, and record the others; ends early after a stop signal."""
    for target in sorted(STATIC_TARGETS.keys() & targets):
        try:
            _write_json(bundle / f"{target}.json", api.get(STATIC_TARGETS[target]))
        except ApiError as error:
            _report_failure(target, error)
    streams = STREAMS.keys() & targets
    if not streams:
        return
    seconds, finished = flags["duration"] / SECOND, threading.Event()
    try:
        with handle_stop_signals(), show_progress(partial(_describe_countdown, time.monotonic() + seconds)):
            for target in streams:
                args = create_client(flags, timeout=None), target, bundle, finished
                threading.Thread(target=_record_stream, args=args, daemon=True).start()
            time.sleep(seconds)
    except StopRequested:
        print("Interrupted, saving what was recorded", flush=True)
    finally:
        finished.set()


def _describe_countdown(deadline: float) -> str:
    remaining = max(0, math.ceil(deadline - time.monotonic()))
    return f"Recording: {format_duration(remaining * SECOND)} left; Ctrl-C stops and saves"


def _report_failure(target: str, error: Exception) -> None:
    erase_progress()
    print(f"Could not capture {target}: {error}", file=sys.stderr)


def _record_stream(api: ApiClient, target: str, bundle: Path, finished: threading.Event) -> None:
    """Copy a stream into its file until `finished` is set, also after a restart of the agent; runs in a thread."""
    name, path, params = STREAMS[target]
    while not finished.is_set():
        try:
            with api.open("GET", path, params) as response:
                if response.status != 200:
                    raise status_error(response.status, response.read())
                with (bundle / name).open("ab", buffering=0) as file:
                    while (line := response.readline()) and not finished.is_set():
                        file.write(line)
        except (ApiError, OSError) as error:
            if not finished.is_set():
                _report_failure(target, error)
        finished.wait(RETRY_SECONDS)


def _save_bundle(bundle: Path, result: Path, archive: bool) -> None:
    """Move the bundle to its destination atomically. Raises OSError."""
    if not archive:
        result.mkdir(parents=True)
        try:
            shutil.copytree(bundle, result, dirs_exist_ok=True)
        except BaseException:
            shutil.rmtree(result, ignore_errors=True)
            raise
        return
    draft = bundle.with_name("draft.tar.gz")
    with tarfile.open(draft, "w:gz") as file:
        file.add(bundle, arcname=bundle.name)
    draft.chmod(0o600)
    os.replace(draft, result)
