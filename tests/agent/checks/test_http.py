"""HTTP checks against a real server."""

from __future__ import annotations

import asyncio
from pathlib import Path

from aiohttp import web

from agent.checks.http import probe_http
from agent.checks.probe import AgentTls, ProbeContext
from tests.agent.checks.counterparts import (
    a_check,
    certificate_for_loopback,
    http_server,
    raw_server,
    server_context,
)


async def answer(request: web.BaseRequest) -> web.StreamResponse:
    """Return the response that the path selects."""
    kind, _, rest = request.path.strip("/").partition("/")
    if kind == "status":
        return web.Response(status=int(rest), text="body")
    if kind == "echo":
        lines = [f"{name.title()}: {value}" for name, value in sorted(request.headers.items())]
        return web.Response(text="\n".join([f"{request.method} {request.path_qs}", *lines, await request.text()]))
    if kind == "loop":
        raise web.HTTPFound("/loop")
    if kind == "to":
        raise web.HTTPFound(f"/status/{rest}")
    if kind == "big":
        return web.Response(text="x" * 9000 + "end")
    if kind == "slow":
        await asyncio.sleep(30)
    if kind == "endless":
        endless = web.StreamResponse()
        await endless.prepare(request)
        while True:
            await endless.write(b"on and on ")
            await asyncio.sleep(0.01)
    return web.Response(text="?")


async def test_http_status_codes_map_to_check_statuses() -> None:
    async with http_server(answer) as url:
        for code, reason, status in (
            (200, "OK", "passing"),
            (204, "No Content", "passing"),
            (299, "", "passing"),
            (304, "Not Modified", "critical"),
            (404, "Not Found", "critical"),
            (429, "Too Many Requests", "warning"),
            (500, "Internal Server Error", "critical"),
        ):
            result = await probe_http(a_check(HTTP=f"{url}/status/{code}"), ProbeContext())
            body = "" if code in (204, 304) else "body"
            assert result == (status, f"HTTP GET {url}/status/{code}: {code} {reason} Output: {body}")


async def test_method_headers_and_body_are_sent_as_they_are() -> None:
    async with http_server(answer) as url:
        check = a_check(
            HTTP=f"{url}/echo/%7Bx%7D?a=%20b",
            Method="PATCH",
            Header={"x-many": ["one", "two"], "Host": ["other.test"], "content-type": ["a/b"], "empty": None},
            Body='{"a": 1}',
        )
        status, output = await probe_http(check, ProbeContext())
        assert status == "passing"
        lines = output.partition("Output: ")[2].split("\n")
        assert lines[0] == "PATCH /echo/%7Bx%7D?a=%20b"
        assert lines[-1] == '{"a": 1}'
        for line in ("X-Many: one", "X-Many: two", "Host: other.test", "Content-Type: a/b"):
            assert line in lines
        assert "User-Agent: Consul Health Check" in lines
        assert "Accept: text/plain, text/*, */*" in lines
        _, output = await probe_http(a_check(HTTP=f"{url}/echo/", Header={"user-agent": ["me"]}), ProbeContext())
        assert "User-Agent: me" in output
        assert "Consul Health Check" not in output
        assert "Content-Type" not in output


async def test_redirects_are_followed_unless_disabled_or_looping() -> None:
    async with http_server(answer) as url:
        assert (await probe_http(a_check(HTTP=f"{url}/to/200"), ProbeContext()))[0] == "passing"
        stopped = await probe_http(a_check(HTTP=f"{url}/to/200", DisableRedirects=True), ProbeContext())
        assert stopped[0] == "critical"
        assert "302 Found" in stopped[1]
        assert await probe_http(a_check(HTTP=f"{url}/loop"), ProbeContext()) == (
            "critical",
            f'Get "{url}/loop": stopped after 10 redirects',
        )


async def test_tls_settings_apply_to_the_redirect_target(tmp_path: Path) -> None:
    async with http_server(answer, server_context(certificate_for_loopback(tmp_path))) as secure:

        async def moved(request: web.BaseRequest) -> web.StreamResponse:
            return web.Response(status=302, headers={"Location": f"{secure}/200"})

        async with http_server(moved) as url:
            assert (await probe_http(a_check(HTTP=url), ProbeContext()))[0] == "critical"
            assert (await probe_http(a_check(HTTP=url, TLSSkipVerify=True), ProbeContext()))[0] == "passing"


async def test_long_and_endless_responses_are_truncated() -> None:
    async with http_server(answer) as url:
        _, output = await probe_http(a_check(HTTP=f"{url}/big"), ProbeContext())
        assert output == f"HTTP GET {url}/big: 200 OK Output: {'x' * 4093}end"
        _, output = await probe_http(a_check(HTTP=f"{url}/big", OutputMaxSize=5), ProbeContext())
        assert output.endswith("Output: xxend")
        status, output = await probe_http(a_check(HTTP=f"{url}/endless", Timeout="200ms"), ProbeContext())
        assert status == "passing"
        assert "on and on" in output
        assert await probe_http(a_check(HTTP=f"{url}/slow", Timeout="100ms"), ProbeContext()) == (
            "critical",
            f'Get "{url}/slow": context deadline exceeded (Client.Timeout exceeded while awaiting headers)',
        )


async def test_failures_use_gos_error_messages() -> None:
    for url, reason in (
        ("http://127.0.0.1:1/", "dial tcp 127.0.0.1:1: connect: connection refused"),
        ("http://localhost:1/", "dial tcp 127.0.0.1:1: connect: connection refused"),
        ("http://nosuch.invalid/", "dial tcp: lookup nosuch.invalid: no such host"),
        ("http://no..name/", "dial tcp: lookup no..name: no such host"),
        ("nonsense", 'unsupported protocol scheme ""'),
        ("ftp://x/", 'unsupported protocol scheme "ftp"'),
        ("http:///x", "http: no Host in request URL"),
        ("http://127.0.0.1:x/", "invalid URL"),
    ):
        assert await probe_http(a_check(HTTP=url), ProbeContext()) == ("critical", f'Get "{url}": {reason}')

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.close()

    async with raw_server(hang_up) as address:
        assert await probe_http(a_check(HTTP=f"http://{address}/"), ProbeContext()) == (
            "critical",
            f'Get "http://{address}/": EOF',
        )

    async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 mail\r\n\r\n")
        await reader.read(4096)
        writer.close()

    async with raw_server(garbage) as address:
        status, output = await probe_http(a_check(HTTP=f"http://{address}/"), ProbeContext())
        assert status == "critical"
        assert output.startswith(f'Get "http://{address}/": net/http: HTTP/1.x transport connection broken')


async def test_a_password_in_the_url_is_used_and_not_shown() -> None:
    async with http_server(answer) as url:
        where = url.replace("//", "//me:secret@")
        status, output = await probe_http(a_check(HTTP=f"{where}/echo/"), ProbeContext())
        assert status == "passing"
        assert "Authorization: Basic bWU6c2VjcmV0" in output
        assert ":secret@" not in output
        assert "//me:xxxxx@" in output


async def test_server_certificates_are_verified_unless_skipped(tmp_path: Path) -> None:
    files = certificate_for_loopback(tmp_path)
    async with http_server(answer, server_context(files)) as url:
        where = f"{url}/status/200"
        assert await probe_http(a_check(HTTP=where), ProbeContext()) == (
            "critical",
            f'Get "{where}": x509: certificate signed by unknown authority',
        )
        assert (await probe_http(a_check(HTTP=where, TLSSkipVerify=True), ProbeContext()))[0] == "passing"
        trusting = ProbeContext(tls=AgentTls(ca_file=str(files.certificate)))
        assert (await probe_http(a_check(HTTP=where), trusting))[0] == "passing"
        assert (await probe_http(a_check(HTTP=where, TLSServerName="db.test"), trusting))[0] == "passing"
        status, output = await probe_http(a_check(HTTP=where, TLSServerName="other.test"), trusting)
        assert status == "critical"
        assert "other.test" in output


async def test_the_agents_certificate_is_sent_when_the_server_requests_one(tmp_path: Path) -> None:
    files = certificate_for_loopback(tmp_path)
    own = AgentTls(str(files.certificate), "", str(files.certificate), str(files.key))
    async with http_server(answer, server_context(files, ask_client=True)) as url:
        check = a_check(HTTP=f"{url}/status/200")
        assert (await probe_http(check, ProbeContext(tls=AgentTls(ca_file=str(files.certificate)))))[0] == "critical"
        assert (await probe_http(check, ProbeContext(tls=own)))[0] == "passing"
