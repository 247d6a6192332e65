"""The audit log of a running agent: it records caller, request and result, and no secrets."""

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.netns import SmallDisk
from tests.support.process import Agent, denying, dev_agent

ROOT = "5d1c2b7e-7c1e-4d0e-9b39-5a6f2f0f6a01"
UNKNOWN = "9a9a9a9a-7c1e-4d0e-9b39-5a6f2f0f6a01"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"


def _audit(folder: Path) -> dict[str, Any]:
    sink = {"type": "file", "format": "json", "path": f"{folder}/audit.json", "delivery_guarantee": "best-effort"}
    return {"enabled": True, "sink": {"My sink": {**sink, "rotate_duration": "24h", "rotate_bytes": 1 << 20}}}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    folder = tmp_path_factory.mktemp("agent")
    acl = {"tokens": {"initial_management": ROOT, "agent_recovery": "recovery"}}
    with denying(folder, acl, audit=_audit(folder)) as running:
        running.until(lambda: running.request("GET", f"/v1/acl/token/self?token={ROOT}")[0] == 200)
        yield running


def _events(agent: Agent, endpoint: str, count: int = 2) -> list[dict[str, Any]]:
    """Wait for `count` events about an endpoint, and return them."""

    def read() -> list[dict[str, Any]]:
        lines = [line for file in agent.folder.glob("audit-*.json") for line in file.read_text().splitlines()]
        events = [json.loads(line) for line in lines]
        chosen = [event for event in events if event["payload"]["request"]["endpoint"] == endpoint]
        return chosen if len(chosen) >= count else []

    events: list[dict[str, Any]] = agent.until(read)
    return events


def _send(agent: Agent, head: str) -> bytes:
    """Send a request as it is, and return the response; aiohttp parses those with an odd head."""
    with socket.create_connection(("127.0.0.1", agent.ports["http"]), 60) as connection:
        connection.sendall(f"{head}\r\nConnection: close\r\n\r\n".encode())
        return b"".join(iter(lambda: connection.recv(65536), b""))


def test_a_request_is_recorded_before_and_after_handling(agent: Agent) -> None:
    assert agent.json("PUT", f"/v1/kv/a?token={ROOT}", b"hidden value") is True
    start, complete = _events(agent, "/v1/kv/a")
    for event, stage in ((start, "OperationStart"), (complete, "OperationComplete")):
        payload = event["payload"]
        assert event["event_type"] == "audit" and event["created_at"].endswith("Z")
        assert (payload["type"], payload["version"], payload["stage"]) == ("HTTPEvent", "1", stage)
        token = agent.json("GET", f"/v1/acl/token/self?token={ROOT}")
        assert payload["auth"] == {
            "accessor_id": token["AccessorID"],
            "description": token["Description"],
            "create_time": token["CreateTime"],
        }
        assert payload["request"]["operation"] == "PUT"
        assert payload["request"]["host"] == f"127.0.0.1:{agent.ports['http']}"
        assert payload["request"]["remote_addr"].startswith("127.0.0.1:")
    assert "response" not in start["payload"] and complete["payload"]["response"] == {"status": "200"}
    assert start["payload"]["id"] != complete["payload"]["id"]
    assert start["payload"]["request"] == complete["payload"]["request"]


@pytest.mark.parametrize(
    ("key", "header", "accessor", "status"),
    [
        ("anonymous", "Accept: */*", ANONYMOUS, "403"),
        ("header", f"X-Consul-Token: {ROOT}", None, "404"),
        ("bearer", f"Authorization: Bearer {ROOT}", None, "404"),
        ("unknown", f"X-Consul-Token: {UNKNOWN}", "", "403"),
        ("recovering", "X-Consul-Token: recovery", "agent-recovery:node1", "403"),
    ],
)
def test_callers_are_named_by_accessor_id(
    agent: Agent, key: str, header: str, accessor: str | None, status: str
) -> None:
    _send(agent, f"GET /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\n{header}")
    (_, complete) = _events(agent, f"/v1/kv/{key}")
    if accessor is None:
        accessor = agent.json("GET", f"/v1/acl/token/self?token={ROOT}")["AccessorID"]
    assert complete["payload"]["auth"].get("accessor_id", "") == accessor
    assert complete["payload"]["response"]["status"] == status


def test_cacheable_and_unusual_requests_are_recorded_too(agent: Agent) -> None:
    for _ in range(5):  # From the third on, a cached response could do.
        agent.json("GET", f"/v1/catalog/services?token={ROOT}")
    assert len(_events(agent, "/v1/catalog/services", 10)) == 10
    _send(agent, f"GET /%761/catalog/nodes HTTP/1.0\r\nHost: localhost\r\nX-Consul-Token: {ROOT}")
    assert len(_events(agent, "/v1/catalog/nodes")) == 2


def test_audit_files_hold_no_secrets_and_are_owner_only(agent: Agent) -> None:
    agent.request("GET", f"/v1/acl/token/{ROOT}?token={ROOT}")
    _events(agent, "/v1/acl/token/<hidden>")
    for file in agent.folder.glob("audit-*.json"):
        text = file.read_text()
        assert ROOT not in text and UNKNOWN not in text and "hidden value" not in text
        assert file.stat().st_mode & 0o777 == 0o600


def test_secrets_in_paths_are_not_recorded(agent: Agent) -> None:
    token = agent.json("PUT", f"/v1/acl/token?token={ROOT}", {})
    secret, accessor = token["SecretID"], token["AccessorID"]
    for path, own, recorded in (
        (f"/v1/acl/token/{accessor}", ROOT, f"/v1/acl/token/{accessor}"),
        (f"/v1/acl/token/{secret}/clone", ROOT, "/v1/acl/token/<hidden>/clone"),
        (f"//v1/acl//token/{secret.replace('-', '%2d')}", "", "//v1/acl//token/<hidden>"),
        (f"/v1/acl/tokens/{secret}", "", "/v1/acl/tokens/<hidden>"),
        (f"/v1/acl/policy/{accessor}", ROOT, f"/v1/acl/policy/{accessor}"),
        ("/v1/acl/info/hush", "", "/v1/acl/info/<hidden>"),
        (f"/v1/agent/token/default/{secret}", ROOT, "/v1/agent/token/default/<hidden>"),
        ("/v1/agent/join/provider=none%20secret_access_key=a/hush", "", "/v1/agent/join/<hidden>"),
        (f"/v1/kv/b%3Ftoken={secret}&raw", "", "/v1/kv/b?token=<hidden>&raw"),
        ("/v1/kv/b&token=hush", "", "/v1/kv/b&token=<hidden>"),
        (f"/v1/kv/of-{secret}", secret, "/v1/kv/of-<hidden>"),
        ("/v1/kv/c/recovery", "recovery", "/v1/kv/c/<hidden>"),
        ("/v1/kv/made-up", "made-up", "/v1/kv/made-up"),
        (f"/v1/session/info/{accessor}", ROOT, f"/v1/session/info/{accessor}"),
    ):
        _send(agent, f"GET {path} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {own}")
        _events(agent, recorded)
    _send(agent, "GET http://me:hush@localhost/v1/kv/absolute?token=hush HTTP/1.1\r\nHost: localhost")
    _events(agent, "/v1/kv/absolute")
    text = "".join(file.read_text() for file in agent.folder.glob("audit-*.json"))
    assert secret not in text and "hush" not in text


def test_the_reads_that_the_ui_follows_are_recorded(agent: Agent) -> None:
    with socket.create_connection(("127.0.0.1", agent.ports["http"]), 60) as connection:
        head = f"GET /v1/internal/ui/follow?read=/v1/kv/followed&token={ROOT} HTTP/1.1\r\nHost: localhost\r\n\r\n"
        connection.sendall(head.encode())
        start = _events(agent, "/v1/kv/followed")[0]
    assert start["payload"]["auth"]["accessor_id"] not in ("", ANONYMOUS)


def test_with_an_enforced_sink_a_full_disk_refuses_requests_until_there_is_room(tmp_path: Path) -> None:
    with SmallDisk(tmp_path / "disk", 1 << 20) as disk:
        sink = {"path": f"{disk.folder}/audit.json", "delivery_guarantee": "enforced"}
        with dev_agent(tmp_path, audit={"enabled": True, "sink": {"strict": sink}}) as agent:

            def recorded(stage: str) -> list[str]:
                (file,) = disk.folder.glob("audit-*.json")
                payloads = [json.loads(line)["payload"] for line in file.read_text().split("\n")[:-1]]
                return [payload["request"]["endpoint"] for payload in payloads if payload["stage"] == stage]

            with socket.create_connection(("127.0.0.1", agent.ports["http"]), 60) as slow:
                # Its second event is longer than what is left of the file's last page.
                key = "slow" + "w" * 5000
                slow.sendall(
                    f"PUT /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
                )
                agent.until(lambda: f"/v1/kv/{key}" in recorded("OperationStart"))
                disk.fill()
                with ThreadPoolExecutor(4) as pool:
                    responses = list(pool.map(lambda number: agent.request("PUT", f"/v1/kv/{number}", b"1"), range(40)))
                slow.sendall(b"1\r\n1\r\n0\r\n\r\n")
                assert slow.recv(4096).startswith(b"HTTP/1.1 200")
            status, text = agent.request("GET", "/v1/kv/0")
            assert status == 503 and text.endswith(b"sink strict: no space left on device")
            check = agent.cli("check")
            assert check.returncode == 1 and "all requests are refused: sink strict: no space left" in check.stdout
            disk.free()
            admitted = {key, *(str(number) for number, (status, _) in enumerate(responses) if status == 200)}
            assert set(agent.json("GET", "/v1/kv/?keys")) == admitted and len(admitted) < 20
            for stage in ("OperationStart", "OperationComplete"):
                assert {f"/v1/kv/{name}" for name in admitted} <= set(recorded(stage))
            assert "sink strict is writing again, but has dropped" in agent.cli("check").stdout
            disk.fill()
            agent.until(lambda: agent.request("GET", "/v1/kv/0")[0] == 503)
            next(disk.folder.glob("audit-*.json")).unlink()  # The file that is open.
            assert agent.json("PUT", "/v1/kv/again", b"1") is True
            assert "/v1/kv/again" in recorded("OperationStart")
        assert "cannot write audit events, refusing requests: sink=strict" in agent.log.read_text()


def test_a_full_disk_is_reported_and_requests_go_on(tmp_path: Path) -> None:
    with dev_agent(tmp_path, audit={"enabled": True, "sink": {"full": {"path": "/dev/full"}}}) as agent:
        assert agent.json("PUT", "/v1/kv/a", b"1") is True
        agent.until(lambda: "cannot write audit events, dropping them: sink=full" in agent.log.read_text())
        check = agent.cli("check")
        assert check.returncode == 1 and "events are being lost: sink full: no space left on device" in check.stdout
    log = agent.log.read_text()
    assert "no space left on device" in log and "audit events are missing: sink=full dropped=" in log


def test_events_can_go_to_standard_output(tmp_path: Path) -> None:
    with dev_agent(tmp_path, audit={"enabled": True, "sink": {"out": {"path": "/dev/stdout"}}}) as agent:
        agent.json("PUT", "/v1/kv/a", b"1")
    assert '"endpoint":"/v1/kv/a"' in agent.log.read_text()


def test_an_event_has_the_namespace_that_the_request_means(tmp_path: Path) -> None:
    with denying(tmp_path, {"tokens": {"initial_management": ROOT}}, audit=_audit(tmp_path)) as agent:
        agent.until(lambda: agent.request("PUT", f"/v1/namespace?token={ROOT}", {"Name": "shop"})[0] == 200)
        secret = agent.json("PUT", f"/v1/acl/token?token={ROOT}", {"Namespace": "shop"})["SecretID"]
        agent.request("GET", f"/v1/kv/by-token?token={secret}")
        agent.request("GET", f"/v1/kv/by-parameter?ns=default&token={secret}")
        agent.request("GET", f"/v1/kv/by-mistake?ns={secret}")
        agent.json("PUT", f"/v1/agent/service/register?token={ROOT}", {"Name": "web", "Namespace": "shop"})
        operations = [{"KV": {"Verb": "set", "Key": "a", "Namespace": name}} for name in ("shop", "")]
        agent.json("PUT", f"/v1/txn?token={ROOT}", operations)

        def namespaces(endpoint: str) -> list[str]:
            return [event["payload"]["request"]["namespace"] for event in _events(agent, endpoint)]

        assert namespaces("/v1/acl/token") == namespaces("/v1/agent/service/register") == ["default", "shop"]
        assert namespaces("/v1/kv/by-token") == ["shop", "shop"]
        assert namespaces("/v1/kv/by-parameter") == ["default", "default"]
        assert namespaces("/v1/kv/by-mistake") == ["<hidden>", "<hidden>"]
        assert _events(agent, "/v1/kv/by-parameter")[0]["payload"]["auth"]["namespace"] == "shop"
        assert _events(agent, "/v1/txn")[1]["payload"]["request"]["namespaces"] == ["shop", "default"]
