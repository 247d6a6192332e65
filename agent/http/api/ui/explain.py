"""/v1/internal/ui/explain: why one service can or cannot call another, in words.

`mesh.explain` sends its queries one after the other, so it runs in a thread. Each is a request to this API with the
token of the caller, so an explanation contains nothing that the caller could not read.
"""

import asyncio
import time
from collections.abc import Mapping
from concurrent.futures import CancelledError, Future
from typing import IO, Any

from agent.http.blocked_endpoints import is_blocked
from agent.http.descriptions import WRITE, Operation, Param
from agent.http.routing import ROUTES, ApiRequest, ApiResponse, HttpError, route, rpc_error, run_handler
from agent.http.tenants import apply_tenants
from mesh.explain.api_cluster import ApiRefusal, InvalidResponse, explain_with
from mesh.explain.facts import Call, ProxyQuery, ProxyReport
from mesh.explain.requests import Request
from model.errors import PermissionDenied, RpcError, UnknownMethod
from model.go.regexp import RegexpError
from model.namespaces import spelled
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import ProxyReportsRequest

SECONDS = 20.0
"""Timeout for a whole explanation."""
AT_ONCE = 4
MOST_HEADERS = 50
_turns: asyncio.Semaphore | None = None

SOURCE = Param("source", "The calling service, as `SERVICE` or `NAMESPACE/SERVICE`.", required=True)
DESTINATION = Param("destination", "The called service, likewise.", required=True)
PATH = Param("path", "Path of one request; without path, method and header, all calls are explained.")
METHOD = Param("method", "Method of the request; GET by default.")
HEADER = Param("header", "A header of the request, as `name: value`.", many=True)
PEER = Param("peer", "The peer that exports the called service.")
SOURCE_PEER = Param("source-peer", "The peer to which the calling service belongs.")
ANSWER = {
    "Source": str,
    "Destination": str,
    "Works": str,
    "Findings": [{"Level": str, "Kind": str, "Text": str, "Advice": str}],
}


class OwnRoutes:
    """Sends requests to the agent's own API from a thread, until a deadline."""

    def __init__(self, request: ApiRequest, loop: asyncio.AbstractEventLoop) -> None:
        self._request = request
        self._loop = loop
        self._deadline = time.monotonic() + SECONDS
        self._pending: Future[ApiResponse] | None = None
        self.token = request.token

    def end(self) -> None:
        """Reject further requests, to free the thread of an explanation that is no longer needed."""
        self._deadline = 0.0
        if self._pending is not None:
            self._pending.cancel()

    def request(
        self, method: str, path: str, params: Mapping[str, Any] | None = None, body: bytes | None = None
    ) -> tuple[int, bytes, Mapping[str, str]]:
        """Send one request. Raises TimeoutError."""
        query = {
            name: list(map(str, value)) if isinstance(value, list) else [str(value)]
            for name, value in (params or {}).items()
            if value not in (None, "")
        }
        coroutine = self._answer(method, path, query, body or b"")
        future = self._pending = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            response = future.result(max(0.0, self._deadline - time.monotonic()))
        except CancelledError:
            raise TimeoutError from None
        finally:
            future.cancel()
        return response.status, response.body, response.headers

    async def _answer(self, method: str, path: str, params: dict[str, list[str]], body: bytes) -> ApiResponse:
        async def read_body(limit: int, into: IO[bytes] | None = None) -> bytes:
            return body

        route_match = ROUTES.find(path)
        assert route_match is not None, path
        route, rest = route_match
        original = self._request
        handler = route.handlers.get(method)
        if handler is None or is_blocked(path, original.agent.config.http.block_endpoints):
            return ApiResponse(b"The agent does not answer that", 403)
        headers = {"X-Consul-Token": original.own_token} if original.own_token else {}
        request = ApiRequest(original.agent, method, path, params, headers, read_body, original.remote)
        request.rest = rest
        try:
            apply_tenants(request, original.agent.namespaces.enabled)
            return await run_handler(handler, request)
        except HttpError as error:
            return ApiResponse(error.text.encode("utf-8", "replace"), error.status)
        except RpcError as error:
            return rpc_error(error)


@route(
    "GET",
    "/v1/internal/ui/proxies",
    Operation(
        query=(
            Param("service", "The service behind the proxies, or the name of a gateway.", required=True),
            Param("node", "A node on which it has proxies.", many=True),
            Param("endpoint", "An `address:port` that the proxies connect to, which the agent probes.", many=True),
            Param("called", "A service (`default/NAMESPACE/NAME` or `NAME`) that transparent proxies need a route to."),
            *WRITE,
        ),
        answer=[ProxyReport],
    ),
)
async def proxy_reports(request: ApiRequest) -> Any:
    """The agents' reports on a service's proxies; unresponsive agents are omitted."""
    service, nodes, endpoints = request.param("service"), request.params.get("node", []), request.params.get("endpoint")
    if not service:
        raise HttpError(400, "Missing query parameter: service")
    inspector, datacenter = request.agent.proxy_inspector, request.datacenter
    args = ProxyReportsRequest(
        datacenter=datacenter, nodes=nodes, service=service, token=request.token, namespace=request.namespace
    )
    if datacenter == request.agent.config.datacenter:
        namespace, authz = await request.scope()
        authz.require("service", "write", service)
        query = ProxyQuery(service=service, endpoints=endpoints, namespace=namespace, called=request.param("called"))
        return request.json(await inspector.collect(query, args))
    try:
        return request.json(await inspector.collect_from(args))
    except UnknownMethod:  # That datacenter's servers may be older.
        return request.json([])


@route(
    "GET",
    "/v1/internal/ui/explain",
    Operation(
        query=(SOURCE, DESTINATION, PATH, METHOD, HEADER, PEER, SOURCE_PEER),
        answer=ANSWER,
        statuses={403: "The token may see neither of the services.", 503: "The cluster did not respond in time."},
    ),
)
async def explain_call(request: ApiRequest) -> Any:
    """Why a call from one service to another works or fails, like `lictor explain`."""
    global _turns
    source, destination = request.param("source"), request.param("destination")
    if not source or not destination:
        raise HttpError(400, f"Missing query parameter: {'destination' if source else 'source'}")
    peers = request.param("peer"), request.param("source-peer")
    call = Call(ServiceRef(source), ServiceRef(destination), _parse_request(request), *peers)
    namespace, authz = await request.scope()
    parsed = call.within(namespace) if request.agent.namespaces.enabled else call
    if not any(authz.within(end.namespace).service_read(end.name) for end in (parsed.source, parsed.destination)):
        raise PermissionDenied("the token may read neither of the services")
    _turns = _turns or asyncio.Semaphore(AT_ONCE)
    api = OwnRoutes(request, asyncio.get_running_loop())
    async with _turns:
        try:
            explanation = await asyncio.to_thread(lambda: explain_with(api, call, time.time(), spelled(namespace)))
        except ApiRefusal as error:
            raise HttpError(error.status, str(error)) from None
        except TimeoutError:
            raise HttpError(503, f"The cluster did not answer all queries within {SECONDS:.0f} seconds") from None
        except (RegexpError, InvalidResponse) as error:
            raise HttpError(500, f"An entry cannot be parsed: {error}") from None
        finally:
            api.end()
    return explanation.document()


def _parse_request(request: ApiRequest) -> Request | None:
    """Return the request to explain, or None for all calls. Raises HttpError 400."""
    header_lines = request.params.get("header", [])
    if not (request.param("path") or request.param("method") or header_lines):
        return None
    path = request.param("path") or "/"
    if not path.startswith("/"):
        raise HttpError(400, f"path must begin with /, not {path!r}")
    if len(header_lines) > MOST_HEADERS:
        raise HttpError(400, f"more than {MOST_HEADERS} headers")
    headers = {}
    for line in header_lines:
        name, colon, value = line.partition(":")
        if not colon or not name.strip():
            raise HttpError(400, f'header must be "name: value", not {line!r}')
        headers[name.strip().lower()] = value.strip()
    return Request(path, (request.param("method") or "GET").upper(), headers)
