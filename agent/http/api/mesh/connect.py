"""/v1/connect/ca and /v1/agent/connect: roots, configuration, leaf certificates, authorization."""

import contextlib
import itertools
from functools import partial
from typing import Annotated, Any

import msgspec

from agent.http.api.mesh.spiffe import is_foreign_domain
from agent.http.descriptions import ASK, READ, WRITE, Operation, Param
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, meta_headers, route
from mesh.intentions import find_intention
from mesh.naming import ServiceIdentity, SpiffeError, parse_identity
from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.decision import INTENTIONS, NO_ALLOWANCE
from mesh.policies.index import PolicyIndex
from mesh.policies.rules import (
    instance_authorization,
    intention_authorization,
    port_numbers,
)
from mesh.policies.selection import Policies, select, workload_of
from model.codec.wire import Name, OwnNamespace, Wire
from model.errors import CaNotReady, RpcError
from model.go.booleans import BOOLEANS, TRUE
from model.go.json import encode_json, to_json
from model.load import USAGE
from model.namespaces import spelled
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest, ServiceSpecificRequest
from model.structs.connect import CAConfiguration, CARequest, CARoot, IndexedCARoots, IssuedCert
from model.structs.intentions import Intention, IntentionMatchEntry, IntentionQueryMatch, IntentionQueryRequest

_UNKNOWN_ACCOUNT = "they depend on the caller's service account, which neither ClientCertURI nor the catalog reveals"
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
        instances = await _find_instances(request, target, authz.allowed_every("node", "read"))
        instances = list(PolicyIndex(reply.policies).find_distinct(instances))
        decide = partial(_decide, authorization, reply.policies, instances)
        denial, admitting = decide([CallFacts(caller)])
        if _UNKNOWN_ACCOUNT in denial and (accounts := await _find_accounts(request, identity)):
            denial, admitting = decide([CallFacts(caller, account) for account in accounts])
        if denial not in ("", INTENTIONS) or allowed == bool(denial) or admitting:
            allowance = f"allowed by {', '.join(admitting)}" if admitting else "allowed"
            allowed, reason = not denial, f"Decided by workload policies: {denial or allowance}"
    decision = {"Authorized": allowed, "Reason": reason}
    return ApiResponse(encode_json(decision, request.pretty), 200, JSON, request.cache_headers)


async def _find_accounts(request: ApiRequest, caller: ServiceIdentity) -> list[str]:
    """Return the accounts that the catalog has for a caller's instances; none if no server reports them."""
    namespace = request.agent.namespaces.named(caller.service_ref.namespace)
    args = ServiceSpecificRequest(datacenter=caller.datacenter, service_name=caller.service, namespace=namespace)
    try:
        return list((await request.cached_call("Intention.CallerAccounts", args, always=True)).accounts or ())
    except RpcError:
        return []


def _decide(
    base: Authorization, entries: Policies, instances: list[NodeService], calls: list[CallFacts]
) -> tuple[str, list[str]]:
    """Return the first reason for which a connection to some port is refused, or else the policies that admit them."""
    admitting = set[str]()
    for call, instance in itertools.product(calls, instances):
        selected = select(entries, workload_of(instance))
        for port in port_numbers(instance):
            rules = instance_authorization(base, instance, port, selected)
            decision = call.decide(rules)
            if refusal := decision.refusal:
                if call.depends_on_account(rules):
                    refusal += f" ({_UNKNOWN_ACCOUNT})"
                elif not port and decision.is_restricted not in (True, False):
                    refusal += " (the target's port is not known)"
                if decision.grants and refusal != INTENTIONS and decision.refusal in (INTENTIONS, NO_ALLOWANCE):
                    refusal += f": {', '.join(policy.name for policy, _ in decision.grants)}"
                return refusal, []
            admitting.update(policy.name for policy, is_match in decision.grants if is_match is True)
    return "", sorted(admitting)


async def _find_instances(request: ApiRequest, service: ServiceRef, sees_all_nodes: bool) -> list[NodeService]:
    """Return the instances of a service on this agent, or else all in the catalog, or a stand-in without a port."""
    instances = [
        item
        for item in request.agent.local.services.values()
        if not item.kind and (item.service.lower(), item.namespace) == (service.name.lower(), service.namespace)
    ]
    if not instances and sees_all_nodes:  # A hidden instance might have a port that refuses the caller.
        namespace, datacenter = request.agent.namespaces.named(service.namespace), request.agent.config.datacenter
        args = ServiceSpecificRequest(datacenter=datacenter, service_name=service.name, namespace=namespace)
        with contextlib.suppress(RpcError):
            rows = (await request.cached_call("Health.ServiceNodes", args, always=True)).nodes or ()
            instances = [row.service for row in rows if not row.service.kind]
    return instances or [NodeService(service=service.name, namespace=service.namespace)]


def _format_intention(one: Intention) -> str:
    """Return an intention in words: its level, source and destination, and its effect."""
    effect = f"Permissions: {len(one.permissions)}" if one.permissions else f"Action: {one.action.upper()}"
    id_label = f"ID: {one.id}, " if one.id else ""
    endpoints = f"{one.source_ns}/{one.source_name} => {one.destination_ns}/{one.destination_name}"
    return (
        f"{'L7' if one.permissions else 'L4'} intention: {endpoints} ({id_label}Precedence: {one.precedence}, {effect})"
    )
