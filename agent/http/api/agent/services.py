"""/v1/agent/services, /v1/agent/service, /v1/agent/maintenance: what is registered with this agent."""

import asyncio
import copy
import logging
from functools import partial
from typing import Any

import msgspec

from agent.config.definitions.services import (
    DefinitionError,
    ExpandedService,
    expand,
    find_mistagged,
    validate_address,
    validate_statuses,
)
from agent.http.api.agent.lookups import (
    find_requested_service,
    find_service,
    is_filtered,
    is_within,
    key_by_id,
    require_namespace,
    resolve_id,
)
from agent.http.api.agent.presentation import filter_rows, shown_service, unknown
from agent.http.api.agent.registration_rights import (
    authorize_service,
    choose_token,
    is_code_restricted,
    require_tls_mode,
)
from agent.http.descriptions import FILTER, HASH, WAIT, Operation, Param
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from agent.services.changes import Change, Plan
from agent.services.content_hash import compute_content_hash
from eventloop.offload import run_or_offload
from model.acl.authorizer import Authorizer
from model.errors import NamespaceNotFound, OtherBytesExceeded, QuotaExceeded
from model.go.booleans import FALSE, TRUE
from model.go.json import encode_json
from model.namespaces import spelled
from model.scoped_ids import THE_NODE, ScopedID
from model.structs.catalog import NodeService, ServiceDefinition

log = logging.getLogger("lictor.agent")

ENABLE = Param("enable", "true enables maintenance mode, false disables it.", "truth", required=True)
REASON = Param("reason", "The reason, shown in the maintenance check.")
REPLACE_CHECKS = Param("replace-existing-checks", "Remove existing checks that are not in the body.", "truth")


@route("GET", "/v1/agent/services", Operation(query=(FILTER,), answer=dict[str, dict[str, Any]]))
async def services(request: ApiRequest) -> Any:
    """This agent's services."""
    agent = request.agent
    namespace, authz = await request.scope(may_be_any=True)

    def respond() -> ApiResponse:
        rows = {key: row for key, row in agent.local.services.items() if is_within(key, namespace)}
        # Permissions first: a filter must not reveal the contents of hidden services.
        visible = {key: row for key, row in rows.items() if authz.within(key.namespace).service_read(row.service)}
        headers = request.filtered_headers(is_filtered(authz, namespace, len(visible) < len(rows)))
        shown = {key: shown_service(row, agent.config.datacenter) for key, row in visible.items()}
        if request.param("filter"):
            shown = filter_rows(request.param("filter"), NodeService, rows, shown)
        return ApiResponse(encode_json(key_by_id(shown), request.pretty), 200, JSON, headers)

    return respond


@route(
    "GET",
    "/v1/agent/service/",
    Operation("{id}", (HASH, WAIT), answer=dict[str, Any], statuses={404: "There is no such service."}),
    prefix=True,
)
async def service(request: ApiRequest) -> ApiResponse:
    """One service; with `?hash=`, waits until the service changes."""
    agent = request.agent
    known_hash = request.param("hash")
    wait = request.hold()
    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait
    while True:
        service_id, row = await find_requested_service(request)
        if row is None:
            raise HttpError(404, f"unknown service ID: {service_id}")
        (await request.authorizer()).within(row.namespace).require("service", "read", row.service)
        # With hundreds of upstreams, the hash alone takes long.
        digest, body = await run_or_offload(partial(_encode_service, row, agent.config.datacenter, request.pretty))
        remaining = deadline - loop.time()
        if digest != known_hash or remaining <= 0:
            break
        if agent.local.services.get(service_id) is row:  # It may have changed meanwhile.
            await agent.local.wait_for_change(remaining)
    return ApiResponse(body, 200, JSON, {"X-Consul-ContentHash": digest})


def _encode_service(service: NodeService, datacenter: str, pretty: bool) -> tuple[str, bytes]:
    """Return the hash of a service as the API shows it, and its JSON."""
    body = shown_service(service, datacenter)
    digest = compute_content_hash(body)
    datacenter = body.pop("Datacenter")
    tail: dict[str, Any] = {key: body.pop(key) for key in ("Proxy", "Connect") if key in body}
    return digest, encode_json({**body, "ContentHash": digest, **tail, "Datacenter": datacenter}, pretty)


@route("PUT", "/v1/agent/service/register", Operation(query=(REPLACE_CHECKS,), body=ServiceDefinition))
async def register_service(request: ApiRequest) -> ApiResponse:
    """Add or replace a service, with its checks and its sidecar."""
    definition = await request.body(ServiceDefinition, style="agent")
    agent = request.agent
    if agent.namespaces.enabled:
        namespace, _ = await request.scope(definition.namespace)
        definition = msgspec.structs.replace(definition, namespace=spelled(namespace))
    checked_parts = _expand(request, definition)
    namespace = checked_parts[0].service.namespace
    authz = (await request.authorizer()).within(namespace)
    authorizers = [
        (await agent.access.authorizer(part.token)).within(namespace) if part.token else authz for part in checked_parts
    ]
    for authorizer, part in zip(authorizers, checked_parts, strict=True):
        await require_tls_mode(request, authorizer, part.service)
    restricts_code = await is_code_restricted(request, authorizers, checked_parts)
    token = await choose_token(request, definition.token, checked_parts[0].service)
    replace = request.has("replace-existing-checks") and request.param("replace-existing-checks") in ("", "true")

    if namespace:
        authz.require("service", "write", definition.name)
        await require_namespace(request, namespace)

    def plan() -> Change:
        if agent.namespace_tracker.is_missing(namespace):  # It may have been deleted meanwhile.
            raise NamespaceNotFound.of(namespace)
        # Another sidecar may have taken the port meanwhile.
        parts = checked_parts if len(checked_parts) == 1 else _expand(request, definition)
        parts = [
            authorize_service(agent, authorizer, part, restricts_code)
            for authorizer, part in zip(authorizers, parts, strict=True)
        ]
        return agent.registrations.plan_registration(parts, replace, token)

    return await commit_within_quota(request, plan)


async def commit_within_quota(request: ApiRequest, plan: Plan) -> ApiResponse:
    """Commit a registration. If the catalog has no room for it, take it back and raise QuotaExceeded."""
    if not request.agent.namespaces.enabled:
        return await commit_and_sync(request, plan)
    registrations = request.agent.registrations
    change = undo = Change()

    def plan_with_undo() -> Change:
        nonlocal change, undo
        change = plan()
        undo = registrations.plan_undo(change)
        return change

    response = await commit_and_sync(request, plan_with_undo)
    owners = [ScopedID(check.service_id, check.namespace) for check, _, _ in change.checks.values()]
    for service_id in change.services or owners:
        refusal = request.agent.local.refusals.get(service_id)
        if isinstance(refusal, QuotaExceeded if change.services else OtherBytesExceeded):
            await commit_and_sync(request, partial(registrations.plan_revert, change, undo))
            raise copy.copy(refusal)
    return response


def _expand(request: ApiRequest, definition: ServiceDefinition) -> list[ExpandedService]:
    """Return the service of a valid definition, and its sidecar if it has one. Raises HttpError."""
    config, registrations = request.agent.config, request.agent.registrations
    try:
        if definition.name:  # A missing name is reported first.
            validate_address(definition.address)
        for tag in find_mistagged(definition.tagged_addresses or {}):
            log.warning("A tagged address has the wrong IP family: service=%s tag=%s", definition.name, tag)
        parts = expand(definition, config.node_name, config.enable_script_checks, registrations.allocate_sidecar_port)
        validate_statuses(check for part in parts for _, check in part.checks)
    except DefinitionError as error:
        raise HttpError(error.status, str(error)) from None
    return parts


async def commit_and_sync(request: ApiRequest, plan: Plan) -> ApiResponse:
    """Commit a change to the agent's services or checks, and respond once it has been sent to the catalog."""
    await request.agent.registrations.commit(plan)
    await request.agent.local.wait_for_sync()
    return ApiResponse()


@route(
    "PUT", "/v1/agent/service/deregister/", Operation("{id}", statuses={404: "There is no such service."}), prefix=True
)
async def deregister_service(request: ApiRequest) -> ApiResponse:
    """Remove a service, its checks and its sidecar."""
    service_id, authz = await resolve_id(request)

    def plan() -> Change:
        _require_service_write(request, authz, service_id)
        return request.agent.registrations.plan_deregistration(service_id)

    return await commit_and_sync(request, plan)


def _require_service_write(request: ApiRequest, authz: Authorizer, service_id: ScopedID) -> None:
    """Raise HttpError if the service in the path does not exist, RpcError if the token may not write it."""
    service = find_service(request, authz, service_id)
    if service is None:
        raise HttpError(404, unknown("service", service_id))
    authz.require("service", "write", service.service)


def _parse_flag(request: ApiRequest, name: str) -> bool:
    if not request.has(name):
        raise HttpError(400, f"Missing value for {name}")
    value = request.param(name)
    if value in TRUE:
        return True
    if value in FALSE:
        return False
    raise HttpError(400, f'Invalid value for {name}: "{value}"')


@route(
    "PUT",
    "/v1/agent/service/maintenance/",
    Operation("{id}", (ENABLE, REASON), statuses={404: "There is no such service."}),
    prefix=True,
)
async def service_maintenance(request: ApiRequest) -> ApiResponse:
    """Start or end maintenance of a service."""
    request.require_rest("service ID")
    enable = _parse_flag(request, "enable")
    service_id, authz = await resolve_id(request)
    registrations = request.agent.registrations

    def plan() -> Change:
        _require_service_write(request, authz, service_id)
        return registrations.plan_maintenance(service_id, enable, request.param("reason"), request.own_token)

    return await commit_within_quota(request, plan)


@route("PUT", "/v1/agent/maintenance", Operation(query=(ENABLE, REASON)))
async def node_maintenance(request: ApiRequest) -> ApiResponse:
    """Start or end maintenance of this node."""
    enable, agent = _parse_flag(request, "enable"), request.agent
    token = agent.tokens.agent if await request.require_own_host("node") else request.own_token
    plan = partial(agent.registrations.plan_maintenance, THE_NODE, enable, request.param("reason"), token)
    return await commit_and_sync(request, plan)
