"""Commands and other readers accept the base64 and JSON that Go's decoders accept."""

import base64
import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from agent.cli.run import run
from gossip.serf.key_queries import decode_key
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.entries import jwt_providers
from model.structs.jwt import LocalJWKS

VALUE = bytes(range(100))
FLAT, WRAPPED = base64.b64encode(VALUE).decode(), base64.encodebytes(VALUE).decode()

Requests = list[tuple[str, dict[str, Any], Any]]


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> Requests:
    """Path, parameters and body of the requests that commands would have sent."""
    recorded: Requests = []

    def call(_api: ApiClient, _method: str, path: str, params: dict[str, Any] | None = None, body: Any = None) -> bool:
        recorded.append((path, {name: value for name, value in (params or {}).items() if value}, body))
        return True

    monkeypatch.setattr(ApiClient, "call", call)
    monkeypatch.setattr(ApiClient, "get", lambda *_: {"DebugConfig": {"KVMaxValueSize": len(VALUE)}})
    return recorded


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_put_accepts_base64_in_lines(line_end: str, encoding: str, requests: Requests, tmp_path: Path) -> None:
    (tmp_path / "value").write_bytes(WRAPPED.replace("\n", line_end).encode(encoding))
    assert run(["kv", "put", "-base64", "a", f"@{tmp_path / 'value'}"]) == 0
    assert requests == [("/v1/kv/a", {}, VALUE)]


def test_the_position_of_invalid_base64_counts_line_ends(
    requests: Requests, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["kv", "put", "-base64", "a", "AAAA\nAA!A"]) == 1
    assert "illegal base64 data at input byte 7" in capsys.readouterr().err and not requests


@pytest.mark.parametrize(
    ("entry", "params", "value"),
    [
        ({"key": "a", "value": WRAPPED}, {}, VALUE),
        ({"Key": "a", "Flags": 3, "Value": FLAT, "LockIndex": 0}, {"flags": 3}, VALUE),
        ({"key": "a", "VALUE": FLAT, "flags": None}, {}, VALUE),
        ({"key": "a", "value": "AAAA", "Value": FLAT, "VALUE": None}, {}, VALUE),
        ({"Key": "a", "Value": None, "CreateIndex": 1}, {}, b""),
    ],
)
def test_import_ignores_case_and_nulls(
    entry: dict[str, Any], params: dict[str, int], value: bytes, requests: Requests, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["kv", "import", json.dumps([entry])]) == 0
    assert requests == [("/v1/kv/a", params, value)] and not capsys.readouterr().err


@pytest.mark.parametrize("text", ['[{"key": "a"}]\n[{"key": "b"}]', '[{"key": "a", "value": false}]'])
def test_import_refuses_what_it_would_have_to_drop(text: str, requests: Requests) -> None:
    assert run(["kv", "import", text]) == 1 and not requests


def test_import_of_null_writes_nothing(requests: Requests) -> None:
    assert run(["kv", "import", "null"]) == 0 and not requests


def test_import_warns_of_a_misspelled_value(requests: Requests, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["kv", "import", '[{"key": "a", "val": "AAAA"}]']) == 0
    assert "entry 0 (a) has no value; its field 'val' is ignored" in capsys.readouterr().err


def test_an_intention_file_may_have_fields_in_any_case(requests: Requests, tmp_path: Path) -> None:
    file = tmp_path / "intention.json"
    file.write_text('{"sourceName": "a", "destinationname": "b", "action": "deny"}', "utf-8-sig")
    assert run(["intention", "create", "-file", str(file)]) == 0
    assert requests[0][2] == {"SourceType": "consul", "SourceName": "a", "DestinationName": "b", "Action": "deny"}


def test_a_ca_configuration_may_begin_with_a_byte_order_mark(requests: Requests, tmp_path: Path) -> None:
    file = tmp_path / "ca.json"
    file.write_text('{"Provider": "consul", "forcewithoutcrosssigning": false}', "utf-16")
    assert run(["connect", "ca", "set-config", f"-config-file={file}", "-force-without-cross-signing"]) == 0
    assert requests[0][2] == {"Provider": "consul", "ForceWithoutCrossSigning": True}


def test_keys_may_have_line_ends() -> None:
    assert decode_key(WRAPPED) == VALUE
    jwt_providers._check_local(LocalJWKS(jwks=WRAPPED))


def test_import_checks_sizes_first(requests: Requests, capsys: pytest.CaptureFixture[str]) -> None:
    large = base64.b64encode(VALUE + b"!").decode()
    assert run(["kv", "import", json.dumps([{"key": "a", "value": FLAT}, {"key": "b", "value": large}])]) == 1
    assert "Nothing was imported: b: its value has 101 bytes" in capsys.readouterr().err and not requests


def test_import_waits_out_a_rate_limit_and_reports_where_it_stopped(
    requests: Requests, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock = Mock()
    monkeypatch.setattr("agent.cli.commands.kv.keys.time", clock)
    monkeypatch.setattr(
        ApiClient,
        "call",
        Mock(side_effect=[ApiError("RPC rate limit exceeded: retry in 3s", 429), True, *[ApiError("no", 403)] * 2]),
    )
    assert run(["kv", "import", '[{"key": "a"}, {"key": "b"}, {"key": "c"}]']) == 1
    output = capsys.readouterr()
    assert output.out == "Imported: a\n" and "stopped at b, after 1 of 3 keys" in output.err
    clock.sleep.assert_called_once_with(3)


@pytest.mark.parametrize(("is_terminal", "expected"), [(True, "\\x1b[2J\n"), (False, "\x1b[2J\n")])
def test_get_escapes_a_value_only_on_a_terminal(
    is_terminal: bool, expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        "agent.cli.commands.kv.keys.query_keys", lambda *_: [{"Value": base64.b64encode(b"\x1b[2J").decode()}]
    )
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    assert run(["kv", "get", "a"]) == 0 and capsys.readouterr().out == expected


def test_a_rate_must_be_finite(requests: Requests, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["limit", "-key=a", "-rate=nan"]) == 1 and "-rate must be a number" in capsys.readouterr().err
