"""What proxies and their commands ask their agent under /v1/agent/connect, and /v1/connect/proxies."""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator, Callable

import msgspec

from agent.http.descriptions import HASH, WAIT, WRITE, Operation, Param
from agent.http.numbers import parse_unsigned
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from agent.proxies.built_in_links import BuiltInLink
from agent.proxies.monitoring.subjects import identify_client
from agent.proxies.own_token import OwnToken
from agent.proxies.states import FEEDS, Feed
from agent.proxies.unregistered_proxies import ProxyDescription, TooManyProxies
from agent.proxies.xds_ports import DESCRIPTION, describe_ports
from mesh.explain.facts import ProxyState
from mesh.snapshot.compat import (
    CHECKS_NAMESPACES,
    CLOSE_PORTS_HEADER,
    CLOSED_PORTS,
    Document,
    compose_document,
    deny_all_callers,
    needs_namespace_checks,
)
from mesh.snapshot.parts import Snapshot
from model.errors import UNRESOLVED_ACCESSOR, AccessDenied, PermissionDenied, RpcError, UnknownMethod
from model.go.json import encode_json
from model.namespaces import stored
from model.scoped_ids import ScopedID
from model.structs.proxy_status import TOKEN_REFUSED, ProxyStatus, ProxyStatusList, ProxyStatusQuery

log = logging.getLogger("lictor.agent.proxy")

CHECKS = Param(
    CHECKS_NAMESPACES,
    "The proxy checks the namespaces of its callers; once namespaces are enabled, no other may accept calls.",
)
CLOSED = Param(
    CLOSED_PORTS,
    f"The inbound ports that the proxy has closed as the header {CLOSE_PORTS_HEADER} demands, separated by commas. "
    "That header names those whose rules are outdated, and admit a call that is now denied.",
)
OUTDATED_RULES = "the proxy's rules are outdated, and admit a call that is now denied"
OUTDATED_PROXY = (
    f"namespaces are enabled, and this proxy does not check those of its callers (?{CHECKS_NAMESPACES}): "
    "restart it with the agent's release of lictor; the same holds once a workload policy selects it"
)
NAMESPACE_DELETED = "the proxy's namespace was deleted"
_GONE = (
    f"The running proxy must stop: its namespace was deleted, or it has ports to close and sends no ?{CLOSED_PORTS}."
)


async def _require_proxy_access(request: ApiRequest) -> ScopedID:
    """Return the key of the request's proxy. Raises RpcError unless the token may write the proxy's service."""
    namespace, authz = await request.scope()
    proxy_id = ScopedID(request.rest, namespace)
    if namespace != authz.home and not authz.allowed_some("service", "write"):  # Whichever proxies exist there.
        raise PermissionDenied("the token may not write any service")
    proxy = request.agent.proxies.find_deregistered(proxy_id) or request.agent.local.services.get(proxy_id)
    if proxy is not None:
        authz.require("service", "write", proxy.proxy.destination_service_name or proxy.service)
        request.agent.proxy_tokens.offer(proxy_id, request.token, authz)
    return proxy_id


@route(
    "GET",
    "/v1/agent/connect/proxy-state/",
    Operation(
        "{id}",
        (HASH, WAIT, CHECKS, CLOSED),
        answer=Document,
        statuses={
            404: "There is no such proxy.",
            410: _GONE,
            503: "The configuration is not complete yet.",
        },
    ),
    prefix=True,
)
async def proxy_state(request: ApiRequest) -> ApiResponse:
    """The snapshot of a TCP proxy, with its key; it also has the form that first-release proxies read.

    With `?hash=` (the last response's `X-Consul-ContentHash`), blocks until the hash changes.
    """
    request.query_options()  # Rejects conflicting options.
    client = identify_client(request.token, request.rest)
    async with _reporting_closures(request, client), _reporting_deletion(request):
        proxy_id = await _require_proxy_access(request)
        proxies = request.agent.proxies
        if not (proxies.is_registered(proxy_id) or (request.param("hash") and proxies.find_deregistered(proxy_id))):
            raise HttpError(404, f'unknown proxy service ID: "{proxy_id}"')
        own_token = await _find_own_token(request, proxy_id)
        response = await _next_snapshot(request, proxy_id, client, compose_document, own_token=own_token)
        await _require_proxy_access(request)  # The permission may have been revoked meanwhile.
    return response


async def _find_own_token(request: ApiRequest, proxy_id: ScopedID) -> OwnToken | None:
    """Return the token of the proxy that sends a request; None if it cannot be compared with the registration's."""
    agent = request.agent
    if not (agent.access.is_enabled and request.has("wait") and agent.proxies.is_registered(proxy_id)):
        return None
    try:
        of_registration = await agent.access.authorizer(agent.all_proxies.service_token(proxy_id))
    except RpcError:
        return None
    if of_registration.accessor == UNRESOLVED_ACCESSOR:
        return None
    return OwnToken(request.token, await request.authorizer(), of_registration)


@contextlib.asynccontextmanager
async def _reporting_closures(request: ApiRequest, client: str) -> AsyncIterator[None]:
    """Tell a running proxy whose token or registration is gone which ports it has to close, if that is known."""
    try:
        yield
    except (AccessDenied, HttpError) as error:
        status = error.status if isinstance(error, HttpError) else 403
        if status not in (403, 404) or not request.param("hash") or UNRESOLVED_ACCESSOR in error.text:
            raise
        reason = f"{TOKEN_REFUSED}: {error.text}" if status == 403 else "it is no longer registered"
        ports = request.agent.built_in_links.refuse(client, reason, _read_closed_ports(request))
        if ports is None:
            raise
        raise HttpError(status, error.text, _demand_closing(request, ports)) from None


def _read_closed_ports(request: ApiRequest) -> list[int]:
    words = request.param(CLOSED_PORTS).split(",", 100)
    return sorted(int(word) for word in words if word.isascii() and word.isdigit() and len(word) <= 5)


def _demand_closing(request: ApiRequest, ports: list[int]) -> dict[str, str]:
    """Return the header that names ports to close. Raises HttpError for an older proxy, which can only stop whole."""
    if ports and not request.has(CLOSED_PORTS) and request.has("wait"):
        raise HttpError(410, OUTDATED_RULES)
    return {CLOSE_PORTS_HEADER: ",".join(map(str, ports))} if request.has(CLOSED_PORTS) else {}


@contextlib.asynccontextmanager
async def _reporting_deletion(request: ApiRequest) -> AsyncIterator[None]:
    """Answer 410 where a running proxy has lost its token or its registration with its namespace."""
    try:
        yield
    except (AccessDenied, HttpError) as error:
        is_refused = not isinstance(error, HttpError) or error.status == 404
        tracker = request.agent.namespace_tracker
        if is_refused and request.param("hash") and await tracker.confirm_deletion(stored(request.namespace)):
            raise HttpError(410, NAMESPACE_DELETED) from None
        raise


@route(
    "POST",
    "/v1/agent/connect/proxy-state",
    Operation(
        query=(HASH, WAIT, CHECKS, CLOSED),
        body=ProxyDescription,
        answer=Snapshot,
        statuses={
            410: _GONE,
            429: "This agent already has the maximum number of unregistered proxies.",
            503: "The configuration is not complete yet.",
        },
    ),
)
async def unregistered_proxy_state(request: ApiRequest) -> ApiResponse:
    """The snapshot of an unregistered proxy that describes itself, as `connect proxy -service` does."""
    description = await request.body(ProxyDescription, style="agent")
    if not description.service:
        raise HttpError(400, "Service must be specified")
    client = identify_client(request.token, msgspec.json.encode(description).decode())
    async with _reporting_closures(request, client), _reporting_deletion(request):
        namespace, authz = await request.scope()
        authz.require("service", "write", description.service)
    if (
        any("/" in item.destination_name for item in description.upstreams or ())
        and await request.agent.namespaces.confirm()
    ):
        description = description.with_namespaces()
    try:
        proxy_id = request.agent.all_proxies.register(description, namespace, request.token)
    except TooManyProxies:
        raise HttpError(429, "this agent already has the maximum number of unregistered proxies") from None
    response = await _next_snapshot(request, proxy_id, client, _keep_snapshot, accepts_calls=description.port > 0)
    async with _reporting_closures(request, client):
        (await request.authorizer()).within(namespace).require("service", "write", description.service)
    return response


def _keep_snapshot(snapshot: Snapshot, version: str) -> Snapshot:
    return snapshot


def _keep_outbound(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot without its inbound listeners."""
    outbound = tuple(listener for listener in snapshot.listeners if listener.direction == "outbound")
    return msgspec.structs.replace(snapshot, listeners=outbound)


async def _next_snapshot(
    request: ApiRequest,
    proxy_id: ScopedID,
    client: str,
    shown: Callable[[Snapshot, str], Snapshot],
    accepts_calls: bool = True,
    own_token: OwnToken | None = None,
) -> ApiResponse:
    """Return the current snapshot of a proxy, or wait for the next if the request has this one already.

    `shown` converts a snapshot and its version to the body of the response.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + request.hold(60.0)
    body, digest, is_outdated = b"", "", False
    if accepts_calls and request.has("wait"):  # Every proxy waits.
        older_proxies = request.agent.proxy_inspector.older_proxies
        older_proxies.record_poll(proxy_id, not request.has(CHECKS_NAMESPACES), request.hold(60.0))
    with contextlib.ExitStack() as stack:
        handle = stack.enter_context(request.agent.proxies.track(proxy_id, reads_http=False))
        link, closed_ports = BuiltInLink(handle), _read_closed_ports(request)
        if request.has("wait"):
            link = stack.enter_context(request.agent.built_in_links.track(client, proxy_id, handle))
        link.note_request(request.param("hash"), closed_ports)
        if own_token is not None:
            request.agent.proxies.use_own_token(handle, own_token)
        while not digest or digest == request.param("hash"):
            version = handle.version
            if FEEDS[handle.standing] is Feed.REMOVAL and request.param("hash"):
                raise HttpError(410, NAMESPACE_DELETED)
            if (snapshot := handle.snapshot) is not None:
                snapshot = snapshot.whole() if accepts_calls else _keep_outbound(snapshot.whole())
                if not request.agent.traffic.enabled:
                    snapshot = msgspec.structs.replace(snapshot, counts_traffic=False)
                if is_outdated := not request.has(CHECKS_NAMESPACES) and needs_namespace_checks(snapshot):
                    snapshot = deny_all_callers(snapshot)
                digest = hashlib.sha256(msgspec.json.encode(snapshot)).hexdigest()[:16]
                body = msgspec.json.encode(shown(snapshot, digest))
                link.note_snapshot(snapshot, version, digest == request.param("hash"))
                if digest != request.param("hash"):
                    break
            if link.list_ports_to_close() != closed_ports:
                break
            if not await handle.wait(version, max(0.0, deadline - loop.time())):
                break
    headers = _demand_closing(request, link.list_ports_to_close())
    if not body:
        raise HttpError(503, "the proxy's state is not complete yet", headers)
    if is_outdated:
        if not request.param("hash"):  # One that is starting exits; one that is running would keep its snapshot.
            raise HttpError(400, OUTDATED_PROXY)
        log.error("a built-in proxy now denies all callers: proxy=%s error=%s", proxy_id, OUTDATED_PROXY)
    return ApiResponse(body, 200, JSON, {"X-Consul-ContentHash": digest, **headers})


@route(
    "GET",
    "/v1/agent/connect/proxy-status/",
    Operation("{id}", answer=ProxyState, statuses={404: "There is no such proxy."}),
    prefix=True,
)
async def proxy_status(request: ApiRequest) -> ApiResponse:
    """The state of a proxy of this agent: whether it runs and is fully configured, and any problems."""
    request.query_options()
    proxy_id = await _require_proxy_access(request)
    if not request.agent.proxies.is_registered(proxy_id):
        raise HttpError(404, f'unknown proxy service ID: "{proxy_id}"')
    return request.json(request.agent.proxy_inspector.state(proxy_id))


@route(
    "GET",
    "/v1/connect/proxies",
    Operation(
        query=(
            Param(
                "service", "Only the proxies and terminating gateways of this service, or the gateways with this name."
            ),
            Param("outdated", "Leave out the proxies that are current."),
            Param("confirm", "Count a proxy as current only once it has all changes up to `min-index`, or up to now."),
            Param("min-index", "With `confirm`: the `Index` of an earlier response, or the index of a write."),
            *WRITE,
        ),
        answer={"Proxies": list[ProxyStatus], "Total": int, "Index": int, "IsFiltered": bool},
    ),
)
async def list_proxies(request: ApiRequest) -> ApiResponse:
    """Whether each proxy and gRPC program of the datacenter is up to date. It needs a leader, and does not block."""
    args = ProxyStatusQuery(
        datacenter=request.datacenter,
        token=request.token,
        namespace=request.namespace,
        service=request.param("service"),
        only_outdated=request.has("outdated"),
        confirm=request.has("confirm"),
        index=parse_unsigned(request.param("min-index") or "0", 400, "Invalid min-index: "),
    )
    try:
        reply: ProxyStatusList = await request.call("ProxyStatus.List", args)
    except UnknownMethod:
        raise HttpError(501, "the status of proxies needs lictor 0.9 on all servers") from None
    document = {"Proxies": reply.proxies or [], "Total": reply.total, "Index": reply.index}
    document["IsFiltered"] = reply.results_filtered_by_acls
    return ApiResponse(await asyncio.to_thread(encode_json, document, request.pretty), 200, JSON)


@route("GET", "/v1/agent/connect/xds", Operation(answer=DESCRIPTION))
async def xds_ports(request: ApiRequest) -> ApiResponse:
    """The gRPC ports at which this agent configures Envoys, with their CAs; for a token that may write any service."""
    request.query_options()
    _, authz = await request.scope()
    if not authz.allowed_some("service", "write"):
        raise PermissionDenied("the token may not write any service")
    agent = request.agent
    return request.json(await asyncio.to_thread(describe_ports, agent.config, agent.tls_manager.credentials.roots))
