"""How commands reach an agent: addresses, environment, and errors for missing or bad responses."""

import base64
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from agent.cli import async_kv
from agent.cli.client import read_api_config
from agent.cli.command import HTTP_FLAGS
from agent.cli.errors import CommandError
from agent.cli.flags import default_values
from agent.cli.run import run
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from tests.support.process import free_ports

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"


@contextmanager
def listener(answer: Callable[[bytes], bytes], family: int = socket.AF_INET, address: Any = None) -> Iterator[Any]:
    """A socket that sends fixed bytes for every request, and the requests it received."""
    with socket.socket(family, socket.SOCK_STREAM) as server:
        server.bind(address or ("127.0.0.1", 0))
        server.listen()
        asked: list[bytes] = []

        def serve() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                with connection:
                    connection.settimeout(60)
                    data = b""
                    while b"\r\n\r\n" not in data and (more := connection.recv(65536)):
                        data += more
                    asked.append(data)
                    connection.sendall(answer(data))

        threading.Thread(target=serve, daemon=True).start()
        try:
            yield server.getsockname(), asked
        finally:
            server.shutdown(socket.SHUT_RDWR)


def api(environment: dict[str, str], **given: Any) -> ApiClient:
    values = default_values(HTTP_FLAGS) | {name.replace("_", "-"): value for name, value in given.items()}
    return ApiClient(read_api_config(values, environment), timeout=60)


def test_all_address_forms_are_accepted() -> None:
    with listener(lambda data: OK) as ((host, port), asked):
        for form in (f"{host}:{port}", f"http://{host}:{port}", f"http://{host}:{port}/"):
            assert api({"CONSUL_HTTP_ADDR": form}).get("/v1/status/leader") == {}
            assert api({"CONSUL_HTTP_ADDR": "127.0.0.1:1"}, http_addr=form).get("/v1/status/leader") == {}
        assert api({}, http_addr=f"http://{host}:{port}/consul/").get("/v1/status/leader") == {}
    lines = [one.split(b"\r\n")[0] for one in asked]
    assert lines == [b"GET /v1/status/leader HTTP/1.1"] * 6 + [b"GET /consul/v1/status/leader HTTP/1.1"]


def test_an_agent_can_be_reached_over_a_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "agent.sock"
    with listener(lambda data: OK, socket.AF_UNIX, str(path)) as (_, asked):
        assert api({"CONSUL_HTTP_ADDR": f"unix://{path}"}).get("/v1/kv/a b") == {}
    assert asked[0].startswith(b"GET /v1/kv/a%20b HTTP/1.1")
    with pytest.raises(ApiError, match=r"dial unix .*agent\.sock"):
        api({"CONSUL_HTTP_ADDR": f"unix://{path}x"}).get("/v1/kv/a")


def test_requests_carry_the_token_basic_auth_and_tenant(tmp_path: Path) -> None:
    (tmp_path / "token").write_text(" from-file \n")
    everything = {
        "CONSUL_HTTP_TOKEN": "secret",
        "CONSUL_HTTP_AUTH": "user:pass",
        "CONSUL_NAMESPACE": "n",
        "CONSUL_PARTITION": "p",
    }
    with listener(lambda data: OK) as ((host, port), asked):
        where = {"CONSUL_HTTP_ADDR": f"{host}:{port}"}
        api(where | everything).get("/v1/kv/a")
        api(where | everything, token="flag", namespace="other", datacenter="dc2", stale=True).get(
            "/v1/kv/a", keys=True
        )
        api(where | everything | {"CONSUL_HTTP_TOKEN_FILE": str(tmp_path / "token")}).get("/v1/kv/a")
        api(where, token_file=str(tmp_path / "token")).get("/v1/kv/a")
        api(where).get("/v1/kv/a")
    first, second, third, fourth, last = asked
    assert first.startswith(b"GET /v1/kv/a?ns=n&partition=p HTTP/1.1") and b"X-Consul-Token: secret\r\n" in first
    assert b"Authorization: Basic " + base64.b64encode(b"user:pass") in first
    assert second.startswith(b"GET /v1/kv/a?keys=&dc=dc2&stale=&ns=other&partition=p ")
    assert b"X-Consul-Token: flag\r\n" in second
    assert b"X-Consul-Token: from-file\r\n" in third and b"X-Consul-Token: from-file\r\n" in fourth
    assert b"X-Consul-Token" not in last and b"Authorization" not in last


def test_an_address_without_a_host_means_localhost() -> None:
    assert str(api({}, http_addr=":8500").config.agents.first) == "http://127.0.0.1:8500"


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("ftp://host:1", "Unknown protocol scheme: ftp"),
        ("127.0.0.1:99999", "is not an address"),
        ("127.0.0.1:x", "is not an address"),
        ("http://", "is not an address"),
        ("http://[::1", "is not an address"),
        ("127.0.0.1:0", "is not an address"),
    ],
)
def test_invalid_addresses_are_rejected(address: str, reason: str) -> None:
    with pytest.raises(CommandError, match=reason):
        api({}, http_addr=address)


def test_a_missing_token_file_is_an_error() -> None:
    with pytest.raises(CommandError, match="token file: open /nowhere"):
        api({}, token_file="/nowhere")


def test_missing_or_bad_responses_give_a_clear_error() -> None:
    port = free_ports(1)[0]
    with pytest.raises(ApiError) as caught:
        api({}, http_addr=f"127.0.0.1:{port}").get("/v1/kv/a")
    assert str(caught.value) == (
        f'Get "http://127.0.0.1:{port}/v1/kv/a": dial tcp 127.0.0.1:{port}: connect: connection refused\n'
        f"No agent is responding at 127.0.0.1:{port}. Start one with `lictor agent -dev`, or specify another one with "
        "-http-addr or CONSUL_HTTP_ADDR."
    )
    with pytest.raises(ApiError, match="no such host"):
        api({}, http_addr="nohost.invalid:8500").get("/v1/kv/a")
    for answer, reason in (
        (b"", "EOF\nIf this port speaks HTTPS"),
        (b"\x15\x03\x01nonsense\r\n\r\n", "malformed HTTP response"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort", "EOF"),
        (
            b"HTTP/1.1 403 Forbidden\r\nContent-Length: 8\r\n\r\nno entry",
            r"^Unexpected response code: 403 \(no entry\)$",
        ),
        (b"HTTP/1.1 500 E\r\nContent-Length: 2\r\n\r\n\xff\xfe", "Unexpected response code: 500"),
    ):
        with listener(lambda data, answer=answer: answer) as ((host, port), _), pytest.raises(ApiError, match=reason):  # type: ignore[misc]
            api({}, http_addr=f"{host}:{port}").get("/v1/kv/a")
    with pytest.raises(ApiError, match="invalid header field value"):
        api({}, http_addr="127.0.0.1:1", token="a\nb").get("/v1/kv/a")


def test_error_messages_have_consuls_prefixes(capsys: pytest.CaptureFixture[str]) -> None:
    where = f"-http-addr=127.0.0.1:{free_ports(1)[0]}"
    for words, beginning in (
        (["members", where], "Error retrieving members: Get "),
        (["kv", "get", where, "a"], "Error querying Consul agent: Get "),
        (["kv", "put", where, "a", "1"], "Error! Failed writing data: Put "),
        (["catalog", "nodes", where], "Error listing nodes: Get "),
        (["reload", where], "Error reloading: Put "),
        (["leave", where], "Error leaving: Put "),
        (["snapshot", "save", where, "x.snap"], "Error saving snapshot: Get "),
        (["event", where, "-name=x"], "Error firing event: Put "),
    ):
        assert run(words) == 1
        shown = capsys.readouterr()
        assert shown.out == "" and shown.err.startswith(beginning) and "connection refused" in shown.err, words
    assert not list(Path().glob("*.unverified"))


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"<html>", "does not respond like a Consul agent"),
        (b"[" * 100_000, "does not respond like a Consul agent"),
        (b'[{"Node": 1}]', "unexpected response from the agent"),
    ],
)
def test_a_response_from_a_non_agent_gives_a_one_line_error(
    answer: bytes, reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    raw = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(answer), answer)
    with listener(lambda data: raw) as ((host, port), _):
        assert run(["catalog", "nodes", f"-http-addr={host}:{port}"]) == 1
    shown = capsys.readouterr()
    assert shown.err.startswith("Error listing nodes: ") and reason in shown.err and shown.err.count("\n") == 1


@pytest.mark.parametrize(
    ("address", "base"),
    [
        ("fd00::2:8500", "http://[fd00::2]:8500"),
        ("https://::1:8501/prefix", "https://[::1]:8501/prefix"),
        ("[fd00::2]:8500", "http://[fd00::2]:8500"),
        ("[fd00::2:1]", "http://[fd00::2:1]"),
    ],
)
def test_an_ipv6_address_needs_no_brackets(address: str, base: str) -> None:
    assert str(read_api_config({}, {"CONSUL_HTTP_ADDR": address}).agents.first) == base


def redirect_to(url: str) -> bytes:
    return f"HTTP/1.1 307 Elsewhere\r\nLocation: {url}\r\nContent-Length: 0\r\n\r\n".encode()


@pytest.mark.parametrize(("host", "status"), [("127.0.0.1", 200), ("localhost", 307)])
def test_a_redirect_is_only_followed_on_the_same_host(host: str, status: int) -> None:
    with (
        listener(lambda data: OK) as ((_, target), _),
        listener(lambda data: redirect_to(f"http://{host}:{target}/")) as ((_, port), _),
    ):
        assert api({}, http_addr=f"127.0.0.1:{port}").request("PUT", "/v1/kv/a").status == status


def test_a_loop_of_redirects_ends() -> None:
    with (
        listener(lambda data: redirect_to("/v1/a")) as ((host, port), _),
        pytest.raises(ApiError, match="10 redirects"),
    ):
        api({}, http_addr=f"{host}:{port}").get("/v1/a")


def test_a_user_needs_no_password() -> None:
    with listener(lambda data: OK) as ((host, port), asked):
        api({"CONSUL_HTTP_AUTH": "ann"}, http_addr=f"{host}:{port}").get("/")
    assert b"Basic " + base64.b64encode(b"ann:") in asked[0]


@pytest.mark.parametrize("name", ["agent.test", "agent.test:8501"])
def test_the_port_of_a_server_name_is_ignored(name: str) -> None:
    assert api({}, tls_server_name=name).config.load_tls().server_name == "agent.test"


async def test_the_retry_of_a_locks_watch_does_not_block(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(async_kv, "RETRY_INTERVAL", 0)
    with listener(lambda data: b"" if b"index=" in data else OK) as ((host, port), asked):
        await async_kv.HttpKv(api({}, http_addr=f"{host}:{port}"), retries=1).get("lock", index=7, wait=60)
    assert len(asked) == 2
