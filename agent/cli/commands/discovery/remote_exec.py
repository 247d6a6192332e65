"""`exec`: runs a command on many nodes. The job is stored in the KV store, and announced by an event.

See `agent.remote_exec` for the agents' side.
"""

import base64
import codecs
import json
import posixpath
import re
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from agent.cli.child_process import StopRequested, handle_stop_signals
from agent.cli.client import create_client
from agent.cli.commands.kv.keys import clean_folder
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.durations import SECOND, format_duration
from model.go.regexp import RegexpError, compile_regexp
from model.namespaces import DEFAULT_NAMESPACE

SESSION_TTL = 15
NODE_FAILED_EXIT_CODE = 2
_UTF8_DECODER = codecs.getincrementaldecoder("utf-8")
_RESULT_KEY = re.compile(r"(?P<node>.+)/(?P<kind>ack|exit|out/[^/]+)", re.DOTALL)


class JobResults:
    """The results of the nodes so far."""

    def __init__(self, prefix: str, verbose: bool) -> None:
        self._prefix = prefix
        self._verbose = verbose
        self._seen: set[str] = set()
        # A character may be divided between two chunks of a node's output.
        self._decoders = defaultdict[str, codecs.IncrementalDecoder](lambda: _UTF8_DECODER("replace"))
        self.acknowledged: set[str] = set()
        self.codes: dict[str, int] = {}

    @property
    def is_running(self) -> bool:
        """Whether a node has acknowledged the job, but not finished it."""
        return not self.acknowledged.issubset(self.codes)

    def process_rows(self, rows: list[dict[str, Any]]) -> bool:
        """Print new results among the job's keys; returns whether there were any."""
        new_rows = [row for row in rows if row["Key"] not in self._seen and row["Key"].startswith(self._prefix)]
        for row in sorted(new_rows, key=_sort_key):
            self._seen.add(row["Key"])
            if key := _RESULT_KEY.fullmatch(row["Key"].removeprefix(self._prefix)):
                self._print_result(printable(key["node"]), key["kind"], base64.b64decode(row["Value"] or ""))
        return bool(new_rows)

    def _print_result(self, node: str, kind: str, value: bytes) -> None:
        if kind == "ack":
            self.acknowledged.add(node)
            if self._verbose:
                print(f"==> {node}: acknowledged", flush=True)
        elif kind == "exit":
            self._print_output(node, b"")
            self.codes[node] = int(value) if re.fullmatch(rb"[+-]?[0-9]{1,10}", value) else 1
            print(f"==> {node}: finished with exit code {self.codes[node]}", flush=True)
        elif value:
            self._print_output(node, value)
        elif self._verbose:
            print(f"==> {node}: heartbeat received", flush=True)

    def _print_output(self, node: str, chunk: bytes) -> None:
        if text := self._decoders[node].decode(chunk, final=not chunk):
            print("\n".join(f"    {node}: {line}" for line in text.split("\n")).rstrip(), flush=True)


def _sort_key(row: dict[str, Any]) -> tuple[bool, str]:
    return row["Key"].endswith("/exit"), row["Key"]


def execute(flags: Flags) -> int:
    """Run the command in the arguments on the nodes; returns 2 when it failed on one of them."""
    job = _compose_job(flags)
    if isinstance(job, str):
        return fail(job)
    problem = check_filters(flags)
    if problem:
        return fail(problem)
    api = create_client(flags)
    try:
        with handle_stop_signals(), _open_session(api, flags) as session:
            return _run_job(api, flags, session, job)
    except StopRequested:
        return fail("Interrupted; commands that have started on nodes continue")


def _print_progress(flags: Flags, text: str) -> None:
    if flags["verbose"]:
        print(text, flush=True)


def check_filters(flags: Flags) -> str:
    """Return an error in -node, -service or -tag; "" if there is none."""
    for name in ("node", "service", "tag"):
        try:
            compile_regexp(flags[name])
        except RegexpError as error:
            return f"Failed to compile {name} filter regexp: {error}"
    if flags["tag"] and not flags["service"]:
        return "Cannot provide tag filter without service filter."
    return ""


def _compose_job(flags: Flags) -> dict[str, Any] | str:
    """Return the job for the nodes, or an error in the arguments."""
    if not any(flags.arguments):
        return "Must specify a command to execute"
    job: dict[str, Any] = {"Wait": flags["wait"]}
    if flags.arguments == ["-"]:
        script = sys.stdin.buffer.read()
        if not script:
            return "The script on standard input is empty"
        return {**job, "Script": base64.b64encode(script).decode()}
    if flags["shell"]:
        return {**job, "Command": " ".join(flags.arguments)}
    return {**job, "Args": flags.arguments}


def _find_session_node(api: ApiClient, flags: Flags) -> dict[str, Any]:
    """Return the fields that bind a session to a server if the datacenter is not the agent's. Raises CommandError."""
    datacenter = flags["datacenter"]
    fields: dict[str, Any] = {"NodeChecks": []}
    with suppress(ApiError):  # The token may lack agent:read.
        agent = api.within("").get("/v1/agent/self")["Config"]
        if agent["Datacenter"] == datacenter.lower():
            return {}
        fields["Name"] = f"Remote Exec via {agent['NodeName']}@{agent['Datacenter']}"
    _print_progress(flags, "Remote exec in foreign datacenter, using Session TTL")
    servers = api.within(DEFAULT_NAMESPACE if api.namespace else "").get("/v1/health/service/consul", passing=True)
    if not servers:
        raise CommandError(f"datacenter {datacenter} has no healthy server to hold the session")
    node = servers[0]["Node"]["Node"]
    _print_progress(flags, f"Binding session to remote node {printable(node)}@{datacenter}")
    return fields | {"Node": node}


def _compose_job_prefix(flags: Flags, session: str) -> str:
    return posixpath.join(clean_folder(flags["prefix"]), session, "")


@contextmanager
def _open_session(api: ApiClient, flags: Flags) -> Iterator[str]:
    """Keep a session alive for the block; deletes it and its keys afterwards."""
    body: dict[str, Any] = {"Name": "Remote Exec", "TTL": f"{SESSION_TTL}s", "Behavior": "delete"}
    if flags["datacenter"]:
        body |= _find_session_node(api, flags)
    session = str(api.put("/v1/session/create", body)["ID"])
    finished = threading.Event()

    def keep_alive() -> None:
        while not finished.wait(SESSION_TTL / 3):
            try:
                api.put(f"/v1/session/renew/{session}")
            except ApiError as error:
                print(f"Session renew failed: {error}", file=sys.stderr)

    threading.Thread(target=keep_alive, daemon=True).start()
    _print_progress(flags, f"Created remote execution session: {session}")
    try:
        yield session
    finally:
        finished.set()
        try:
            api.put(f"/v1/session/destroy/{session}")
            api.call("DELETE", f"/v1/kv/{_compose_job_prefix(flags, session)}", {"recurse": True})
        except ApiError as error:
            print(f"Failed to clean up: {error}", file=sys.stderr)


def _run_job(api: ApiClient, flags: Flags, session: str, job: dict[str, Any]) -> int:
    job_prefix = _compose_job_prefix(flags, session)
    if not api.put(f"/v1/kv/{job_prefix}job", json.dumps(job).encode(), acquire=session):  # Deleted with the session.
        raise CommandError(f"Failed to store the job: {job_prefix}job is locked")
    _print_progress(flags, "Uploaded remote execution spec")
    time.sleep(max(0, flags["wait-repl"]) / SECOND)
    filters = {name: flags[name] for name in ("node", "service", "tag")}
    payload = json.dumps({"Prefix": clean_folder(flags["prefix"]), "Session": session}, separators=(",", ":")).encode()
    event = api.call("PUT", "/v1/event/fire/_rexec", filters, payload)["ID"]
    _print_progress(flags, f"Fired remote execution event: {event}")
    started = time.monotonic()
    results = JobResults(job_prefix, flags["verbose"])
    _collect_results(api, job_prefix, results, flags["wait"])
    print(f"{len(results.codes)} / {len(results.acknowledged)} node(s) completed / acknowledged")
    _print_progress(flags, f"Completed in {time.monotonic() - started:.2f} seconds")
    failed = any(results.codes.values()) or results.is_running
    return NODE_FAILED_EXIT_CODE if failed else 0


def _collect_results(api: ApiClient, job_prefix: str, results: JobResults, quiet_period: int) -> None:
    """Process results until none has arrived for `quiet_period` nanoseconds.

    A node with a silent command sends a heartbeat after each such period, so it gets twice as long.
    """
    index = 0
    deadline = time.monotonic_ns() + quiet_period
    while (remaining := deadline - time.monotonic_ns()) > 0:
        params = {"recurse": True, "index": index, "wait": format_duration(remaining)}
        response = api.request("GET", f"/v1/kv/{job_prefix}", params).require(200, 404)
        index = response.next_index(index)
        if results.process_rows(json.loads(response.body) if response.status == 200 else []):
            deadline = time.monotonic_ns() + quiet_period * (2 if results.is_running else 1)
