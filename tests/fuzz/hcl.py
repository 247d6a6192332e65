"""A text is rejected with HclError, or its value is of bounded depth and is read again from its own HCL.

No library reads HCL 1 as Consul does.
"""

import json
from typing import Any

from model.parsers.config_json import MAX_DEPTH, HclError
from model.parsers.hcl import parse_hcl

SEEDS = [
    b'datacenter = "dc1" # comment\nports { http = 0x2134, dns = -1 }\nretry_join = ["a", "b",]\nratio = 1.5e3\n',
    b'service "web" { policy = "read" } /* comment */ service "db" "x" { on = true }\nkey { a = 010 } key { a = 2 }',
    b'a = "\\u00e9\\303\\251\\x41\\n ${f("}")} $" // comment\nb = <<-END\n  one\n  two\n  END\nc = <<E\nx\nE\n',
    b'{"service": [{"name": "web", "port": 80,},], "service": {"a": [, "\\u00e9\\ud83d\\ude00", null, 1e3]}}',
]


def write(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + " ".join(f"{write(key)} = {write(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(write, value)) + "]"
    if isinstance(value, str):
        return '"' + "".join(f"\\U{ord(character):08x}" for character in value) + '"'
    return json.dumps(value, allow_nan=False)


def depth(value: Any) -> int:
    if not isinstance(value, dict | list):
        return 0
    return 1 + max(map(depth, value.values() if isinstance(value, dict) else value), default=0)


def check(data: bytes) -> bool:
    text = data.decode("utf-8", "replace")
    try:
        value = parse_hcl(text)
    except HclError:
        return False
    assert isinstance(value, dict)
    assert depth(value) <= 2 * MAX_DEPTH  # Repeated blocks add a list to each level.
    json.dumps(value, ensure_ascii=False, allow_nan=False).encode()  # It can be stored: no surrogates, no infinity.
    is_json = text.lstrip("\ufeff").lstrip().startswith("{")
    if depth(value) <= MAX_DEPTH:
        assert parse_hcl(json.dumps(value) if is_json else write(value)[1:-1]) == value
    return True
