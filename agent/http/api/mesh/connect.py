"""/v1/connect/ca and /v1/agent/connect: roots, configuration, leaf certificates, authorization, proxy state."""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Annotated, Any

import msgspec

from agent.http.api.mesh.spiffe import is_foreign_domain
from agent.http.descriptions import ASK, HASH, READ, WAIT, WRITE, Operation, Param
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, meta_headers, route
from agent.proxies.own_token import OwnToken
from agent.proxies.unregistered_proxies import ProxyDescription, TooManyProxies
from agent.proxies.xds_ports import DESCRIPTION, describe_ports
from mesh.explain.facts import ProxyState
from mesh.intentions import find_intention
from mesh.naming import ServiceIdentity, SpiffeError, parse_identity
from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.decision import INTENTIONS
from mesh.policies.rules import (
    instance_authorization,
    intention_authorization,
    port_numbers,
)
from mesh.policies.selection import Policies, select, workload_of
from mesh.snapshot.compat import CHECKS_NAMESPACES, Document, compose_document, deny_all_callers, needs_namespace_checks
from mesh.snapshot.parts import Snapshot
from model.codec.wire import Name, OwnNamespace, Wire
from model.errors import UNRESOLVED_ACCESSOR, AccessDenied, CaNotReady, PermissionDenied, RpcError
from model.go.booleans import BOOLEANS, TRUE
from model.go.json import encode_json, to_json
from model.load import USAGE
from model.namespaces import spelled, stored
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CAConfiguration, CARequest, CARoot, IndexedCARoots, IssuedCert
from model.structs.intentions import Intention, IntentionMatchEntry, IntentionQueryMatch, IntentionQueryRequest

log = logging.getLogger("lictor.agent.proxy")

_UNKNOWN_ACCOUNT = (
    "they depend on the caller's service account, which ClientCertURI lacks; "
    "name callers by source.service, or write the policy's document again to turn it into intentions"
)
CHECKS = Param(
    CHECKS_NAMESPACES,
    "The proxy checks the namespaces of its callers; once namespaces are enabled, no other may accept calls.",
)
OUTDATED_PROXY = (
    f"namespaces are enabled, and this proxy does not check those of its callers (?{CHECKS_NAMESPACES}): "
    "restart it with the agent's release of lictor; the same holds once a workload policy selects it"
)
NAMESPACE_DELETED = "the proxy's namespace was deleted"
ROOTS = {"ActiveRootID": str, "TrustDomain": str, "Roots": list[CARoot]}


def shown_roots(reply: IndexedCARoots) -> dict[str, Any]:
    """Return roots as the API shows them."""
    return {
        "ActiveRootID": reply.active_root_id,
        "TrustDomain": reply.trust_domain,
        "Roots": [to_json(root) for root in reply.roots or ()],
    }


def _require_ca(reply: IndexedCARoots) -> None:
    """Raise RpcError until there is a CA. The RPC itself succeeds, so that agents can wait for the first root."""
    if not reply.trust_domain:
        raise CaNotReady()


@route(
    "GET",
    "/v1/connect/ca/roots",
    Operation(
        query=(*READ, Param("pem", "true or 1: only the certificates, as PEM.")),
        answer=ROOTS,
        also=("application/pem-certificate-chain",),
    ),
)
async def roots(request: ApiRequest) -> ApiResponse:
    """The roots, as JSON or (`?pem=true`) as PEM."""
    if request.param("pem") not in ("", *BOOLEANS):
        raise HttpError(400, "The 'pem' query parameter must be a boolean value")
    reply = await request.call("ConnectCA.Roots", DCSpecificRequest(**request.query_options()))
    _require_ca(reply)
    if request.param("pem") in TRUE:
        pem = "".join("".join((root.root_cert, *(root.intermediate_certs or ()))) for root in reply.roots or ())
        headers = meta_headers(reply, request)
        return ApiResponse(pem.encode(), 200, "application/pem-certificate-chain", headers)
    return request.json(shown_roots(reply), reply)


@route("GET", "/v1/agent/connect/ca/roots", Operation(query=READ, answer=ROOTS))
async def agent_roots(request: ApiRequest) -> ApiResponse:
    """The root certificates, from this agent's cache."""
    reply = await request.cached_call("ConnectCA.Roots", DCSpecificRequest(**request.query_options()), always=True)
    _require_ca(reply)
    headers = meta_headers(reply, request, consistency=False)
    return ApiResponse(encode_json(shown_roots(reply), request.pretty), 200, JSON, headers)


@route("GET", "/v1/connect/ca/configuration", Operation(query=ASK, answer=CAConfiguration))
async def configuration(request: ApiRequest) -> Any:
    """The CA's configuration."""
    return await request.call("ConnectCA.ConfigurationGet", DCSpecificRequest(**request.query_options()))


@route("PUT", "/v1/connect/ca/configuration", Operation(query=WRITE, body=CAConfiguration))
async def configure(request: ApiRequest) -> ApiResponse:
    """Change the CA's configuration; a new key or root certificate rotates the root."""
    config = await request.body(CAConfiguration, style="agent")
    if config.state:
        current = await request.call("ConnectCA.ConfigurationGet", DCSpecificRequest(datacenter=request.datacenter))
        if config.state != current.state:
            raise HttpError(400, "Provider State is read-only. It must be omitted or identical to the current value")
    await request.call("ConnectCA.ConfigurationSet", CARequest(config=config, datacenter=request.datacenter))
    return ApiResponse()


@route("GET", "/v1/agent/connect/ca/leaf/", Operation("{service}", READ, answer=IssuedCert), prefix=True)
async def leaf(request: ApiRequest) -> ApiResponse:
    """The leaf certificate of a service with its key; with `?index=`, waits for the next one."""
    service = request.rest.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    if not service:
        raise HttpError(500, "URI must be either service, agent, server, or kind")
    options = request.query_options()
    index = options.get("min_query_index", 0)
    agent = request.agent
    namespace, authz = await request.scope()
    authz.require("service", "write", service)
    cached = agent.leafs.find_cached(service, namespace, authz.account)
    certificate = await agent.leafs.get(service, request.token, namespace=namespace, account=authz.account)
    hit = certificate is cached
    if index and certificate.modify_index <= index:
        hit = False
        certificate = await agent.leafs.wait_for_change(
            service, certificate.modify_index, request.hold(), request.token, namespace=namespace, account=authz.account
        )
        # The permission may have been revoked meanwhile.
        (await request.authorizer()).within(namespace).require("service", "write", service)
    headers = {"X-Consul-Index": str(certificate.modify_index), "X-Cache": "HIT" if hit else "MISS"}
    if hit:
        headers["Age"] = str(int(agent.leafs.age_of(certificate)))
    return ApiResponse(encode_json(certificate, request.pretty), 200, JSON, headers)


class AuthorizeRequest(Wire, frozen=True):
    """The body of /v1/agent/connect/authorize; `namespace` is that of the target."""

    target: str = ""
    client_cert_uri: Annotated[str, Name("ClientCertURI")] = ""
    client_cert_serial: str = ""
    namespace: OwnNamespace = ""


@route(
    "POST", "/v1/agent/connect/authorize", Operation(body=AuthorizeRequest, answer={"Authorized": bool, "Reason": str})
)
async def authorize(request: ApiRequest) -> ApiResponse:
    """Whether the holder of a certificate may connect to a service."""
    body = await request.body(AuthorizeRequest, style="agent")
    if not body.target:
        raise HttpError(400, "Target service must be specified")
    try:
        identity = parse_identity(body.client_cert_uri)
    except SpiffeError as error:
        raise HttpError(400, f"ClientCertURI not a valid Connect identifier: {error}") from None
    if not isinstance(identity, ServiceIdentity):
        raise HttpError(400, "ClientCertURI not a valid Service identifier")
    namespace, authz = await request.scope(body.namespace)
    authz.require("service", "write", body.target)
    if await is_foreign_domain(request, identity.trust_domain):
        return request.json({"Authorized": False, "Reason": "Intentions do not apply to a foreign trust domain"})
    entry = IntentionMatchEntry(name=body.target, namespace=spelled(namespace))
    args = IntentionQueryRequest(
        match=IntentionQueryMatch(type="destination", entries=[entry]),
        datacenter=request.agent.config.datacenter,
        enforces_policies=True,
    )
    if (usage := USAGE.get()) is not None:  # Called by proxies: counts as the caller's load, but is never limited.
        usage.name("Intention.Match", "", request.token)
    reply = await request.cached_call("Intention.Match", args, always=True)
    intentions = reply.matches[0] if reply.matches else ()
    caller, target = identity.service_ref, ServiceRef(body.target, namespace)
    intention = find_intention(intentions, caller, target, has_namespaces=reply.has_namespaces)
    authorization = intention_authorization(target, intention, request.agent.access.allows_connections)
    authorization = msgspec.structs.replace(authorization, has_namespaces=reply.has_namespaces)
    allowed = not CallFacts(caller).decide(authorization).refusal
    reason = "Default behavior configured by ACLs" if intention is None else f"Matched {_format_intention(intention)}"
    if reply.policies:
        denial = _find_refusal(CallFacts(caller), authorization, reply.policies, _local_instances(request, target))
        if denial not in ("", INTENTIONS) or allowed == bool(denial):
            allowed, reason = not denial, f"Decided by workload policies: {denial or 'allowed'}"
    decision = {"Authorized": allowed, "Reason": reason}
    return ApiResponse(encode_json(decision, request.pretty), 200, JSON, request.cache_headers)


def _find_refusal(call: CallFacts, base: Authorization, entries: Policies, instances: list[NodeService]) -> str:
    """Return the first reason for which a connection to some port of the instances is refused, or ""."""
    for instance in instances:
        selected = select(entries, workload_of(instance))
        for port in port_numbers(instance):
            rules = instance_authorization(base, instance, port, selected)
            if refusal := call.decide(rules).refusal:
                return f"{refusal} ({_UNKNOWN_ACCOUNT})" if call.depends_on_account(rules) else refusal
    return ""


def _local_instances(request: ApiRequest, service: ServiceRef) -> list[NodeService]:
    """Return the instances of a service on this agent, or a stand-in without metadata."""
    instances = [
        item
        for item in request.agent.local.services.values()
        if not item.kind and (item.service.lower(), item.namespace) == (service.name.lower(), service.namespace)
    ]
    return instances or [NodeService(service=service.name, namespace=service.namespace)]


def _format_intention(one: Intention) -> str:
    """Return an intention in words: its level, source and destination, and its effect."""
    effect = f"Permissions: {len(one.permissions)}" if one.permissions else f"Action: {one.action.upper()}"
    id_label = f"ID: {one.id}, " if one.id else ""
    endpoints = f"{one.source_ns}/{one.source_name} => {one.destination_ns}/{one.destination_name}"
    return (
        f"{'L7' if one.permissions else 'L4'} intention: {endpoints} ({id_label}Precedence: {one.precedence}, {effect})"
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
        (HASH, WAIT, CHECKS),
        answer=Document,
        statuses={
            404: "There is no such proxy.",
            410: "The namespace of the running proxy was deleted.",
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
    async with _reporting_deletion(request):
        proxy_id = await _require_proxy_access(request)
        proxies = request.agent.proxies
        if not (proxies.is_registered(proxy_id) or (request.param("hash") and proxies.find_deregistered(proxy_id))):
            raise HttpError(404, f'unknown proxy service ID: "{proxy_id}"')
        own_token = await _find_own_token(request, proxy_id)
        response = await _next_snapshot(request, proxy_id, compose_document, own_token=own_token)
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
        query=(HASH, WAIT, CHECKS),
        body=ProxyDescription,
        answer=Snapshot,
        statuses={
            410: "The namespace of the running proxy was deleted.",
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
    async with _reporting_deletion(request):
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
    response = await _next_snapshot(request, proxy_id, _keep_snapshot, accepts_calls=description.port > 0)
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
    with request.agent.proxies.track(proxy_id, reads_http=False) as handle:
        if own_token is not None:
            request.agent.proxies.use_own_token(handle, own_token)
        while not digest or digest == request.param("hash"):
            version = handle.version
            if handle.is_withdrawn and request.param("hash"):
                raise HttpError(410, NAMESPACE_DELETED)
            if (snapshot := handle.snapshot) is not None:
                snapshot = snapshot.whole() if accepts_calls else _keep_outbound(snapshot.whole())
                if not request.agent.traffic.enabled:
                    snapshot = msgspec.structs.replace(snapshot, counts_traffic=False)
                if is_outdated := not request.has(CHECKS_NAMESPACES) and needs_namespace_checks(snapshot):
                    snapshot = deny_all_callers(snapshot)
                digest = hashlib.sha256(msgspec.json.encode(snapshot)).hexdigest()[:16]
                body = msgspec.json.encode(shown(snapshot, digest))
                if digest != request.param("hash"):
                    break
            if not await handle.wait(version, max(0.0, deadline - loop.time())):
                break
    if not body:
        raise HttpError(503, "the proxy's state is not complete yet")
    if is_outdated:
        if not request.param("hash"):  # One that is starting exits; one that is running would keep its snapshot.
            raise HttpError(400, OUTDATED_PROXY)
        log.error("a built-in proxy now denies all callers: proxy=%s error=%s", proxy_id, OUTDATED_PROXY)
    return ApiResponse(body, 200, JSON, {"X-Consul-ContentHash": digest})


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


@route("GET", "/v1/agent/connect/xds", Operation(answer=DESCRIPTION))
async def xds_ports(request: ApiRequest) -> ApiResponse:
    """The gRPC ports at which this agent configures Envoys, with their CAs; for a token that may write any service."""
    request.query_options()
    _, authz = await request.scope()
    if not authz.allowed_some("service", "write"):
        raise PermissionDenied("the token may not write any service")
    agent = request.agent
    return request.json(await asyncio.to_thread(describe_ports, agent.config, agent.tls_manager.credentials.roots))
