"""`explain` for a directory of entries, and its errors."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from agent.cli.run import run


class WithoutLeader(BaseHTTPRequestHandler):
    """An agent whose servers have no leader."""

    def answer(self) -> None:
        self.send_response(500)
        self.end_headers()
        self.wfile.write(b"No cluster leader")

    do_GET = do_POST = answer

    def log_message(self, *arguments: object) -> None:
        """Suppress logging."""


def test_an_unavailable_cluster_is_not_reported_as_a_mesh_fault(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), WithoutLeader) as server:
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{server.server_address[1]}")
        assert run(["explain", "web", "db"]) == 2
        server.shutdown()
    told = capsys.readouterr()
    assert "The servers cannot be queried: No cluster leader" in told.out and not told.err


def write(folder: Path, name: str, **entry: Any) -> None:
    (folder / name).write_text(json.dumps(entry))


def test_calls_are_explained_from_a_directory_of_entries(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    below = tmp_path / "team"
    below.mkdir()
    write(tmp_path, "defaults.json", Kind="service-defaults", Name="db", Protocol="http")
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "web", "Permissions": permissions}]
    write(below, "db.json", Kind="service-intentions", Name="db", Sources=sources)
    assert run(["explain", f"-from={tmp_path}", "-path=/public", "web", "db"]) == 0
    assert "no problem found in these entries" in capsys.readouterr().out
    assert run(["explain", f"-from={tmp_path}", "-path=/admin/users", "web", "db"]) == 1
    assert "✗ The intention web → db denies GET /admin/users" in capsys.readouterr().out
    assert run(["explain", f"-from={tmp_path}", "api", "db"]) == 2
    assert "the default policy is not visible" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["web"], "exactly two arguments"),
        (["-from=nowhere", "web", "db"], "not a directory"),
        (["Corp.example/billing", "db"], "not a SPIFFE ID"),
        (["spiffe://corp.example/billing", "db"], "not a SPIFFE ID"),
        (["web", "spiffe://corp.example/billing"], "not a SPIFFE ID"),
        (["-path=x", "web", "db"], "-path must begin with /"),
        (["-header=x", "web", "db"], '"name: value"'),
        (["-format=xml", "web", "db"], "Invalid format"),
        (
            ["-from=.", "web", "db"],
            "bad.hcl: service-splitter db: is not valid: the sum of all split weights must be 100",
        ),
    ],
)
def test_errors_name_the_invalid_argument_or_file(
    words: list[str], reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bad.hcl").write_text('Kind = "service-splitter"\nName = "db"\nSplits = [{ Weight = 50 }]\n')
    assert run(["explain", *words]) == 1
    assert reason in capsys.readouterr().err
