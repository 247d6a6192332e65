"""HTTP checks: 2xx passes, 429 warns, everything else fails."""

import asyncio

from agent.checks.probe import OutputTail, ProbeContext, Result, probe_timeout
from agent.config.urls import fill_empty_host, redact_password
from http_client.client import Response, send
from http_client.request import Request
from http_client.response import ExchangeError
from model.kinds import CRITICAL, PASSING, WARNING
from model.structs.catalog import CheckType

USER_AGENT = "Consul Health Check"
MAX_BODY = 4 << 20
"""Maximum bytes read from a response; the last of them become the check's output."""
MAX_REDIRECTS = 10


async def probe_http(check: CheckType, tools: ProbeContext) -> Result:
    """Run an HTTP check once, on a new connection."""
    redacted = redact_password(check.http)
    method = check.method or "GET"
    failure_prefix = f'{method.capitalize()} "{redacted}": '
    request = Request(method, fill_empty_host(check.http), _compose_headers(check), check.body.encode())
    redirects = 0 if check.disable_redirects else MAX_REDIRECTS
    try:
        tls = None
        # A redirect may lead from http to https. Checks without TLS settings share one context, as it is large.
        if check.http.lower().startswith("https") or tools.tls or check.tls_skip_verify or check.tls_server_name:
            tls = await tools.compose_tls(check, "")
        async with asyncio.timeout(probe_timeout(check)) as time, send(request, tls, redirects) as response:
            end = time.when()
            time.reschedule(None)  # Errors in the body do not change the status.
            body = await _read_body(response, tools.output_limit(check), end)
            output = f"HTTP {method} {redacted}: {response.head.line} Output: {body}"
            if 200 <= response.status < 300:
                return PASSING, output
            return (WARNING if response.status == 429 else CRITICAL), output
    except TimeoutError:
        return CRITICAL, f"{failure_prefix}context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    except (ExchangeError, OSError) as error:
        return CRITICAL, f"{failure_prefix}{error}"


def _compose_headers(check: CheckType) -> list[tuple[str, str]]:
    headers = [(name, value) for name, values in (check.header or {}).items() for value in values or ()]
    for name, default in (("User-Agent", USER_AGENT), ("Accept", "text/plain, text/*, */*")):
        if not any(value for given, value in headers if given.lower() == name.lower()):
            headers = [header for header in headers if header[0].lower() != name.lower()] + [(name, default)]
    return headers


async def _read_body(response: Response, limit: int, end: float | None) -> str:
    """Return the end of a response's body, or of the part that arrived in time."""
    tail = OutputTail(limit)
    try:
        async with asyncio.timeout_at(end):
            async for chunk in response.iter_chunks():
                tail.write(chunk)
                if tail.total > MAX_BODY:
                    break
    except (TimeoutError, ExchangeError):
        pass
    return tail.text()
