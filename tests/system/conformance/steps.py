"""The steps of a recorded conversation: HTTP requests, command lines, DNS queries, and what lies between them."""

from __future__ import annotations

import base64
import http.client
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from dnslib import EDNS0, QTYPE, RCODE, DNSRecord

from tests.system.conformance.agent import Agent

Step = dict[str, Any]
Answer = dict[str, Any]

HEADERS = (
    "content-type",
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-consul-contenthash",
    "x-consul-effective-consistency",
    "x-consul-default-acl-policy",
    "x-consul-query-backend",
    "x-consul-results-filtered-by-acls",
    "location",
    "allow",
    "x-cache",
)
_ABSENT = (KeyError, IndexError, TypeError, ValueError, AttributeError)


def title(step: Step) -> str:
    """Name a step in a report."""
    if "path" in step:
        return f"{step['method']} {step['path'][:150]}"
    if "cli" in step:
        return " ".join(step["cli"])
    return f"dns {step.get('type', 'A')} {step['dns']}" if "dns" in step else json.dumps(step)


class Conversation:
    """Runs steps against one agent. Background steps are joined by name."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._background: dict[str, Future[Answer]] = {}
        self._headers: dict[str, str] = {}

    def take(self, step: Step) -> Answer | None:
        """Run one step; return its result, or None for a step that has none."""
        agent = self._agent
        if "sleep" in step:
            time.sleep(step["sleep"])
        elif "join" in step:
            return self._background.pop(step["join"]).result(timeout=60)
        elif "signal" in step:
            os.kill(agent.process.pid, getattr(signal, f"SIG{step['signal']}"))
            time.sleep(0.5)
        elif "write" in step:
            (agent.root / step["write"]).write_text(agent.fill(step["text"]))
        elif "bg" in step:
            self._background[step["bg"]] = ThreadPoolExecutor(1).submit(self._look(step), step)
            time.sleep(0.3)
        else:
            seen = self._look_until(step) if "until" in step else self._look(step)(step)
            self._save(step, seen)
            return seen
        return None

    def _look(self, step: Step) -> Callable[[Step], Answer]:
        return self._http if "path" in step else self._cli if "cli" in step else self._dns

    def _look_until(self, step: Step) -> Answer:
        """Repeat a step until its condition holds or its time is over; returns the last answer."""
        end = time.monotonic() + step.get("limit", 15)
        while True:
            seen = self._look(step)(step)
            try:
                if _holds(seen, step["until"]):
                    return seen
            except _ABSENT:
                pass
            if time.monotonic() > end:
                return seen
            time.sleep(0.1)

    def _save(self, step: Step, seen: Answer) -> None:
        """Keep parts of an answer as variables for later steps."""
        for name, where in (step.get("save") or {}).items():
            kind, _, rest = where.partition(":")
            try:
                if kind == "header":
                    found = self._headers[rest.lower()]
                elif kind == "json":
                    found = _part(seen["json"], rest)
                elif kind == "stdout":
                    found = re.search(rest, "\n".join(seen["stdout"]))[1]  # type: ignore[index]
                else:
                    found = seen["text"]
                self._agent.variables[name] = str(found)
            except _ABSENT:
                self._agent.variables[name] = f"<{name}: not in the answer>"

    def _http(self, step: Step) -> Answer:
        agent = self._agent
        headers = {name: agent.fill(str(value)) for name, value in (step.get("headers") or {}).items()}
        body = None
        if "json" in step:
            body = agent.fill(json.dumps(step["json"])).encode()
            headers.setdefault("Content-Type", "application/json")
        elif "body" in step:
            body = agent.fill(step["body"]).encode() * step.get("times", 1)
        elif "base64" in step:
            body = base64.b64decode(step["base64"])
        connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=step.get("timeout", 30))
        begun = time.monotonic()
        connection.request(step["method"], agent.fill(step["path"]), body, headers)
        response = connection.getresponse()
        received = response.read()
        took = time.monotonic() - begun
        connection.close()
        self._headers = {name.lower(): value for name, value in response.getheaders()}
        seen = {name: value for name in HEADERS if (value := response.getheader(name)) is not None}
        answer = {"status": response.status, "headers": seen}
        answer |= {"bytes": len(received) > 0} if step.get("stream") else _body(received)
        if "within" in step or "atleast" in step:
            answer["timing"] = step.get("atleast", 0) <= took <= step.get("within", 1e9)
        return answer

    def _cli(self, step: Step) -> Answer:
        agent = self._agent
        environment = os.environ | {
            "CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}",
            "CONSUL_GRPC_ADDR": f"127.0.0.1:{agent.ports['grpc']}",
            "COLUMNS": "200",
            "NO_COLOR": "1",
            "TERM": "dumb",
        }
        if "token" in agent.variables:
            environment["CONSUL_HTTP_TOKEN"] = agent.variables["token"]
        environment |= {name: agent.fill(value) for name, value in (step.get("env") or {}).items()}
        done = subprocess.run(
            [*agent.command, *map(agent.fill, step["cli"])],
            capture_output=True,
            text=True,
            env=environment,
            cwd=agent.root,
            input=agent.fill(step["stdin"]) if "stdin" in step else None,
            timeout=step.get("timeout", 30),
            check=False,
        )
        return {"exit": done.returncode, "stdout": done.stdout.splitlines(), "stderr_empty": not done.stderr.strip()}

    def _dns(self, step: Step) -> Answer:
        question = DNSRecord.question(self._agent.fill(step["dns"]), step.get("type", "A"))
        question.header.rd = step.get("rd", 1)
        if step.get("edns"):
            question.add_ar(EDNS0(udp_len=step["edns"]))
        port = self._agent.ports["dns"]
        reply = DNSRecord.parse(question.send("127.0.0.1", port, tcp=step.get("tcp", False), timeout=5))
        header = reply.header
        if step.get("count_only"):
            return {"rcode": RCODE[header.rcode], "tc": header.tc, "answers": len(reply.rr)}
        return {
            "rcode": RCODE[header.rcode],
            "aa": header.aa,
            "tc": header.tc,
            "ra": header.ra,
            "answers": _records(reply.rr),
            "authority": [
                [name, kind, ttl, re.sub(r" \d{9,}", " <serial>", data) if kind == "SOA" else data]
                for name, kind, ttl, data in _records(reply.auth)
            ],
            "additional": _records(reply.ar),
        }


def _body(received: bytes) -> Answer:
    try:
        return {"json": json.loads(received)}
    except ValueError:
        pass
    try:
        return {"text": received.decode()}
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(received).decode()}


def _records(section: list[Any]) -> list[list[Any]]:
    return sorted(
        [str(record.rname).lower(), QTYPE[record.rtype], record.ttl, str(record.rdata)]
        for record in section
        if QTYPE[record.rtype] != "OPT"
    )


def _part(value: Any, path: str) -> Any:
    """Find a part of a JSON value by its path, such as 0.Node.Address."""
    for key in filter(None, path.split(".")):
        value = value[int(key)] if isinstance(value, list) else value[key]
    return value


def _holds(seen: Answer, until: dict[str, Any]) -> bool:
    if "length" in until:
        return bool(len(_part(seen["json"], until.get("at", ""))) == until["length"])
    if "status" in until:
        return bool(seen["status"] == until["status"])
    if "answers" in until:
        return bool(len(seen["answers"]) == until["answers"])
    if "stdout" in until:
        return bool(re.search(until["stdout"], "\n".join(seen["stdout"])))
    value = _part(seen["json"], until.get("at", ""))
    return bool(value == until["equals"]) if "equals" in until else bool(value)
