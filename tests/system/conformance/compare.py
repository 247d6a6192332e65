"""Compares responses with recorded ones; values that change between runs are compared only by kind."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from tests.system.conformance.steps import Answer, Step

_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z| ?[+-]\d\d:?\d\d( [A-Z]+)?)?")
_VERSION = re.compile(r"\b1\.14\.0-?dev\b|\b\d+\.\d+\.\d+(-?(dev|rc|alpha|beta)\w*)?\b(?!\.\d)")
_PEM = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----\n?", re.DOTALL)
_VOLATILE_KEYS = re.compile(
    r"(Hash|SerialNumber|SigningKeyID|SubjectKeyID|AuthorityKeyID|Fingerprint|"
    r"CertPEM|PrivateKeyPEM|RootCert|ContentHash|LTime|Nonce)$"
)
_INDEX_KEYS = re.compile(r"(CreateIndex|ModifyIndex|RaftIndex|LastIndex|Index)$")
_INDEXES = ("CreateIndex", "ModifyIndex")
_BODIES = ("json", "text", "base64", "bytes", "timing")
_DNS_SECTIONS = ("answers", "authority", "additional")


@dataclass
class Differences:
    """What differs in a step: status, shape or values, or only the wording of an error or of a command's output."""

    hard: list[str] = field(default_factory=list)
    wording: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class _Rules:
    """What a step says about its comparison: paths to ignore, as patterns, and whether the order of lists counts."""

    ignore: tuple[str, ...]
    unordered: bool

    def ignores(self, path: str) -> bool:
        return any(re.fullmatch(pattern, path) for pattern in self.ignore)


class Comparer:
    """Compares the answers of one conversation, in which a UUID must always stand for the same thing."""

    def __init__(self, recorded_ports: dict[str, int], actual_ports: dict[str, int]) -> None:
        self._recorded_ports, self._actual_ports = recorded_ports, actual_ports
        self._actual_uuids: dict[str, str] = {}
        self._recorded_uuids: dict[str, str] = {}

    def compare(self, step: Step, want: Answer, got: Answer) -> Differences:
        """Return how a step's response differs from the recorded one."""
        rules = _Rules(tuple(step.get("ignore", ())), step.get("unordered", False))
        if "or_status" in step and got.get("status") == step["or_status"]:
            return Differences()
        if "status" in want:
            return self._http(rules, want, got)
        if "exit" in want:
            return self._cli(rules, want, got, bool(step.get("json_output")))
        found = Differences()
        for key, value in want.items():
            if key in _DNS_SECTIONS and isinstance(value, list):
                found.hard += self._values(value, got[key], key, _Rules(rules.ignore, unordered=True))
            elif value != got[key]:
                found.hard.append(f"{key}: {got[key]}, expected {value}")
        return found

    def _http(self, rules: _Rules, want: Answer, got: Answer) -> Differences:
        found, body = Differences(), str(got.get("text", got.get("json")))[:200]
        if want["status"] != got["status"]:
            found.hard.append(f"status {got['status']}, expected {want['status']}: {body}")
        for name, value in want["headers"].items():
            actual = got["headers"].get(name)
            if not self._same_header(name, value, actual) and not rules.ignores(f"headers.{name}"):
                found.hard.append(f"header {name}: {actual}, expected {value}")
        for kind in (kind for kind in _BODIES if kind in want):
            if kind not in got:
                kinds = [key for key in got if key not in ("status", "headers")]
                found.hard.append(f"body is {kinds}, expected {kind}: {body}")
            elif kind == "json":
                found.hard += self._values(want["json"], got["json"], "", rules)
            elif kind == "text":
                if not self._same_text(want["text"], got["text"]) and not rules.ignores("text"):
                    differences = found.wording if want["status"] >= 400 else found.hard
                    differences.append(f"text {got['text'][:200]!r}, expected {want['text'][:200]!r}")
            elif want[kind] != got[kind]:
                found.hard.append(f"{kind}: {got[kind]}, expected {want[kind]}")
        return found

    def _same_header(self, name: str, want: str, got: str | None) -> bool:
        if got is None:
            return False
        if name == "x-consul-index":
            return got.isdigit() and (want == "0") == (got == "0")
        if name in ("x-consul-lastcontact", "x-consul-contenthash", "x-cache"):
            return True
        if name == "content-type":
            return want.split(";")[0] == got.split(";")[0]
        return self._same_text(want, got)

    def _cli(self, rules: _Rules, want: Answer, got: Answer, is_json: bool) -> Differences:
        if want["exit"] != got["exit"]:
            said = " / ".join(got["stdout"])[:200]
            return Differences([f"exit {got['exit']}, expected {want['exit']}: {said}"])
        if rules.ignores("stdout"):
            return Differences()
        if is_json:
            try:
                recorded, actual = (json.loads("\n".join(answer["stdout"])) for answer in (want, got))
            except ValueError:
                return Differences(["stdout is not JSON"])
            return Differences(self._values(recorded, actual, "", rules))
        before, after = ([line for line in answer["stdout"] if line.strip()] for answer in (want, got))
        if rules.unordered:
            before, after = sorted(before), sorted(after)
        if len(before) == len(after) and all(map(self._same_text, before, after)):
            return Differences()
        lines = [f"- {line}" for line in before] + [f"+ {line}" for line in after]
        return Differences(wording=["stdout differs:\n      " + "\n      ".join(lines)])

    def _values(self, want: Any, got: Any, path: str, rules: _Rules) -> list[str]:
        """Compare two JSON values; returns a line for each difference."""
        if rules.ignores(path):
            return []
        if isinstance(want, dict) and isinstance(got, dict):
            return list(self._objects(want, got, path, rules))
        if isinstance(want, list) and isinstance(got, list):
            if len(want) != len(got):
                return [f"{path}: {len(got)} elements, expected {len(want)}"]
            if rules.unordered:
                return self._unordered(want, got, path, rules)
            pairs = enumerate(zip(want, got, strict=True))
            return [line for i, (a, b) in pairs for line in self._values(a, b, f"{path}.{i}", rules)]
        if type(want) is not type(got) and not (_is_number(want) and _is_number(got)):
            return [f"{path}: {json.dumps(got)[:100]}, expected {json.dumps(want)[:100]}"]
        if _is_number(want):
            return self._numbers(want, got, path)
        if not isinstance(want, str):
            return [] if want == got else [f"{path}: {got}, expected {want}"]
        if _VOLATILE_KEYS.search(_key(path)):
            return [] if bool(want) == bool(got) else [f"{path}: emptiness differs"]
        if self._same_text(want, got):
            return []
        return [f"{path}: {json.dumps(got)[:160]}, expected {json.dumps(want)[:160]}"]

    def _objects(self, want: dict[str, Any], got: dict[str, Any], path: str, rules: _Rules) -> Iterator[str]:
        got = {self._recorded_key(key, want): value for key, value in got.items()}
        for key in want:
            if key not in got and not rules.ignores(f"{path}.{key}"):
                yield f"{path}.{key}: missing"
        for key in got:
            if key not in want and not rules.ignores(f"{path}.{key}"):
                yield f"{path}.{key}: unexpected {json.dumps(got[key])[:80]}"
        if all(key in want and key in got and not rules.ignores(f"{path}.{key}") for key in _INDEXES):
            was_changed, is_changed = (value["CreateIndex"] != value["ModifyIndex"] for value in (want, got))
            if was_changed != is_changed:
                yield f"{path}: CreateIndex and ModifyIndex relate otherwise"
        for key, value in want.items():
            if key in got:
                yield from self._values(value, got[key], f"{path}.{key}", rules)

    def _unordered(self, want: list[Any], got: list[Any], path: str, rules: _Rules) -> list[str]:
        """Compare each element with the one that is most like it."""
        left, found = list(got), []
        for i, recorded in enumerate(want):
            nearest: tuple[int, list[str]] | None = None
            for j, actual in enumerate(left):
                known = dict(self._actual_uuids), dict(self._recorded_uuids)
                differences = self._values(recorded, actual, f"{path}.{i}", rules)
                if nearest is None or len(differences) < len(nearest[1]):
                    nearest = j, differences
                if not differences:
                    break
                self._actual_uuids, self._recorded_uuids = known
            assert nearest is not None
            left.pop(nearest[0])
            found += nearest[1]
        return found

    def _numbers(self, want: float, got: float, path: str) -> list[str]:
        names = [name for name, port in self._recorded_ports.items() if port == want]
        if names:
            is_port = any(self._actual_ports[name] == got for name in names)
            return [] if is_port else [f"{path}: {got}, expected <{names[0]} port>"]
        if _INDEX_KEYS.search(_key(path)) or _VOLATILE_KEYS.search(_key(path)):
            return [] if (want == 0) == (got == 0) else [f"{path}: {got}, expected {'non-' if want else ''}zero"]
        return [] if want == got else [f"{path}: {got}, expected {want}"]

    def _same_text(self, want: str, got: str) -> bool:
        a = _kinds(_UUID.sub("<uuid>", want), self._recorded_ports)
        b = _kinds(_UUID.sub("<uuid>", got), self._actual_ports)
        recorded, actual = _UUID.findall(want), _UUID.findall(got)
        return a.split() == b.split() and len(recorded) == len(actual) and all(map(self._same_uuid, recorded, actual))

    def _same_uuid(self, want: str, got: str) -> bool:
        if want in self._actual_uuids or got in self._recorded_uuids:
            return self._actual_uuids.get(want) == got and self._recorded_uuids.get(got) == want
        self._actual_uuids[want], self._recorded_uuids[got] = got, want
        return True

    def _recorded_key(self, key: str, want: Iterable[str]) -> str:
        """Find the recorded name of an object's key that is a UUID."""
        if key in want or not _UUID.fullmatch(key):
            return key
        if key in self._recorded_uuids:
            return self._recorded_uuids[key]
        free = [name for name in want if _UUID.fullmatch(name) and name not in self._actual_uuids]
        if len(free) != 1:
            return key
        self._same_uuid(free[0], key)
        return free[0]


def _kinds(text: str, ports: dict[str, int]) -> str:
    """Replace the parts of a text that change between runs with placeholders for their kind."""
    if "-----BEGIN" in text:
        return _PEM.sub(r"<pem \1>", text)
    for name, port in ports.items():
        text = re.sub(rf"(?<!\d){port}(?!\d)", f"<{name}_port>", text)
    text = _TIME.sub("<time>", re.sub(r"(?i)\bindex (\d+)", "index <n>", text))
    return text if re.search(r"\d+\.\d+\.\d+\.\d+", text) else _VERSION.sub("<version>", text)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _key(path: str) -> str:
    return path.rsplit(".", 1)[-1]
