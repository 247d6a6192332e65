"""Requests of auth methods to other servers, over real sockets: trust, timeouts and size limits."""

import asyncio
import gzip
from pathlib import Path

import pytest
from aiohttp import web

from server.acl.login import http_request
from server.acl.login.http_request import HttpRequest, RequestFailed, fetch
from tests.server.acl.login.counterparts import counterpart
from tests.support.process import free_ports


async def refusal(question: HttpRequest, timeout: float = 60) -> str:
    with pytest.raises(RequestFailed) as caught:
        await fetch(question, timeout)
    return str(caught.value)


async def test_only_the_authority_of_the_method_is_trusted(tmp_path: Path) -> None:
    async with counterpart(tmp_path / "a") as here, counterpart(tmp_path / "b") as other:
        here.says("/x", b"hello", Cache_Control="max-age=5")
        answer = await fetch(HttpRequest("GET", f"{here.url}/x", authorities=here.ca))
        assert (answer.status, answer.body, answer.headers["cache-control"]) == (200, b"hello", "max-age=5")
        for authorities in (other.ca, ""):
            text = await refusal(HttpRequest("GET", f"{here.url}/x", authorities=authorities))
            assert "x509: certificate signed by unknown authority" in text
        assert here.asked == ["/x"]
    async with counterpart(tmp_path / "c", host="127.0.0.2") as elsewhere:
        text = await refusal(HttpRequest("GET", f"{elsewhere.url}/x", authorities=elsewhere.ca))
        assert "x509: certificate is not valid for 127.0.0.2" in text and elsewhere.asked == []


async def test_a_body_and_headers_arrive(tmp_path: Path) -> None:
    seen: list[tuple[str, str, str, bytes]] = []
    async with counterpart(tmp_path, secure=False) as here:

        async def answer(request: web.BaseRequest) -> web.StreamResponse:
            seen.append((request.method, request.headers["Host"], request.headers["X-One"], await request.read()))
            return web.Response(status=201)

        here.answers["/"] = answer
        question = HttpRequest("POST", f"{here.url}/", (("Host", "sts.amazonaws.com"), ("X-One", "1")), b"body")
        assert (await fetch(question)).status == 201
    assert seen == [("POST", "sts.amazonaws.com", "1", b"body")]


async def test_redirects_are_followed_only_if_allowed_and_never_out_of_tls(tmp_path: Path) -> None:
    async with counterpart(tmp_path / "a") as here, counterpart(tmp_path / "b", secure=False) as plain:
        here.says("/from", b"", 302, Location="/to")
        here.says("/to", b"there")
        here.says("/out", b"", 307, Location=f"{plain.url}/x")
        here.says("/loop", b"", 302, Location="/loop")
        here.says("/bad", b"", 302, Location="ftp://x/")
        plain.says("/x", b"plain")
        plain.says("/from", b"", 301, Location="/x")
        question = HttpRequest("GET", f"{here.url}/from", authorities=here.ca)
        assert (await fetch(question)).status == 302
        assert (await fetch(question._replace(follow=True))).body == b"there"
        for path, text in (("/out", "leaves TLS"), ("/loop", "stopped after 9 redirects"), ("/bad", "leaves TLS")):
            assert text in await refusal(question._replace(url=here.url + path, follow=True))
        assert plain.asked == []
        assert (await fetch(HttpRequest("GET", f"{plain.url}/from", follow=True))).body == b"plain"


async def test_answers_are_bounded_in_size_and_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_request, "MAX_RESPONSE", 10_000)
    async with counterpart(tmp_path, secure=False) as here:
        here.says("/long", b"x" * 10_001)
        assert "longer than 10000 bytes" in await refusal(HttpRequest("GET", f"{here.url}/long"))

        async def endless(request: web.BaseRequest) -> web.StreamResponse:
            response = web.StreamResponse()
            await response.prepare(request)
            while True:
                await response.write(b"x" * 1000)
                await asyncio.sleep(0)

        here.answers["/endless"] = endless
        assert "longer than 10000 bytes" in await refusal(HttpRequest("GET", f"{here.url}/endless"))

        async def silent(request: web.BaseRequest) -> web.StreamResponse:
            await asyncio.sleep(600)
            return web.Response()

        here.answers["/silent"] = silent
        assert "context deadline exceeded" in await refusal(HttpRequest("GET", f"{here.url}/silent"), 0.3)


async def test_a_compressed_bomb_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_request, "MAX_RESPONSE", 100_000)
    async with counterpart(tmp_path, secure=False) as here:
        here.says("/bomb", gzip.compress(b"\0" * 50_000_000), Content_Encoding="gzip")
        assert "longer than 100000 bytes" in await refusal(HttpRequest("GET", f"{here.url}/bomb"))


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("ftp://127.0.0.1/", "unsupported protocol scheme"),
        ("x", "unsupported protocol scheme"),
        ("http://", "no Host in request URL"),
        ("http://[::1/", "invalid URL"),
        ("http://127.0.0.1:99999/", "invalid URL"),
    ],
)
async def test_bad_urls_are_named(url: str, text: str) -> None:
    assert text in await refusal(HttpRequest("GET", url))


async def test_errors_name_the_location_but_no_secret() -> None:
    port = free_ports(1)[0]
    url = f"http://user:secret@127.0.0.1:{port}/keys?token=secret"
    text = await refusal(HttpRequest("POST", url, (("X-Key", "secret"),), b"secret"))
    assert text == f'Post "http://127.0.0.1:{port}/keys": dial tcp 127.0.0.1:{port}: connect: connection refused'


async def test_a_response_that_is_not_http_is_reported(tmp_path: Path) -> None:
    async def nonsense(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)  # Closing a connection with unread data resets it.
        writer.write(b"SSH-2.0-nonsense\r\n\r\n")
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(nonsense, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    try:
        assert "malformed HTTP response" in await refusal(HttpRequest("GET", f"http://127.0.0.1:{port}/"))
        assert "first record does not look like a TLS handshake" in await refusal(
            HttpRequest("GET", f"https://127.0.0.1:{port}/")
        )
    finally:
        server.close()


async def test_the_environments_proxy_is_used_except_for_localhost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with counterpart(tmp_path / "a", secure=False) as proxy, counterpart(tmp_path / "b", secure=False) as here:
        proxy.says("/keys", b"by proxy")
        here.says("/keys", b"directly")
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "elsewhere.invalid")
        monkeypatch.delenv("https_proxy", raising=False)
        monkeypatch.delenv("HTTPS_PROXY", raising=False)
        assert (await fetch(HttpRequest("GET", "http://keys.invalid/keys"))).body == b"by proxy"
        assert (await fetch(HttpRequest("GET", f"{here.url}/keys"))).body == b"directly"


async def test_a_scheme_in_upper_case_keeps_the_authority_and_tls(tmp_path: Path) -> None:
    async with counterpart(tmp_path / "a") as here, counterpart(tmp_path / "b", secure=False) as plain:
        here.says("/out", b"", 307, Location=f"{plain.url}/x")
        question = HttpRequest("GET", f"{here.url.upper()}/out", authorities=here.ca, follow=True)
        assert "leaves TLS" in await refusal(question)


async def test_a_credential_follows_only_redirects_that_keep_its_origin_and_method(tmp_path: Path) -> None:
    async with counterpart(tmp_path / "a", secure=False) as here, counterpart(tmp_path / "b", secure=False) as other:
        here.says("/to", b"", 201)
        cases = [(307, "/to", 201), (302, "/to", 302), (307, f"{other.url}/to", 307)]
        for status, target, expected in cases:
            here.says("/from", b"", status, Location=target)
            request = HttpRequest("POST", f"{here.url}/from", body=b"secret", follow_in_origin=True)
            assert (await fetch(request)).status == expected
