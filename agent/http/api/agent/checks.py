"""/v1/agent/checks, /v1/agent/check: this agent's checks, and updates of their status."""

from typing import Any

from agent.config.definitions.services import DefinitionError, create_check_row, validate_check
from agent.http.api.agent.presentation import filter_rows, unknown
from agent.http.api.agent.registration_rights import require_check_id
from agent.http.api.agent.services import commit_and_sync
from agent.http.descriptions import FILTER, NOTE, Operation
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from agent.services.changes import Change
from model.acl.authorizer import Authorizer
from model.acl.check_rights import require_check_owner
from model.go.json import encode_json, to_json
from model.kinds import CHECK_STATUSES, CRITICAL, PASSING, WARNING
from model.scoped_ids import ScopedID, check_key
from model.structs.catalog import CheckType, HealthCheck, ServiceID

NO_CHECK = "There is no such check."


class CheckDefinition(CheckType, frozen=True):
    """The body of /v1/agent/check/register."""

    id: str = ""
    service_id: str = ""
    token: str = ""


@route("GET", "/v1/agent/checks", Operation(query=(FILTER,), answer=dict[str, HealthCheck]))
async def checks(request: ApiRequest) -> Any:
    """This agent's checks."""
    agent = request.agent
    authz = await request.authorizer()

    def respond() -> ApiResponse:
        rows = {key.id: check for key, check in agent.local.checks.items()}
        # Permissions first: a filter must not reveal the contents of hidden checks.
        visible = {
            key: to_json(check)
            for key, check in sorted(rows.items())
            if _can_read(authz, check, agent.config.node_name)
        }
        headers = request.filtered_headers(len(visible) < len(rows))
        if request.param("filter"):
            visible = filter_rows(request.param("filter"), HealthCheck, rows, visible)
        return ApiResponse(encode_json(visible, request.pretty), 200, JSON, headers)

    return respond


def _can_read(authz: Authorizer, check: HealthCheck, node: str) -> bool:
    return authz.service_read(check.service_name) if check.service_name else authz.node_read(node)


@route(
    "PUT",
    "/v1/agent/check/register",
    Operation(body=CheckDefinition, statuses={404: "There is no service with this ServiceID."}),
)
async def register_check(request: ApiRequest) -> ApiResponse:
    """Add or replace a check."""
    definition = await request.body(CheckDefinition, style="agent")
    agent = request.agent
    check_id = definition.id or definition.check_id or definition.name
    if not definition.name and not definition.check_id:
        raise HttpError(400, "Missing check name")
    base = CheckType(**{name: getattr(definition, name) for name in CheckType.__struct_fields__})
    if definition.status and definition.status not in CHECK_STATUSES:
        raise HttpError(400, "Bad check status")
    try:
        validate_check(base, agent.config.enable_script_checks)
    except DefinitionError as error:
        raise HttpError(error.status, str(error)) from None
    authz = await request.authorizer()

    def plan() -> Change:
        owner = agent.local.services.get(ScopedID(definition.service_id))
        if definition.service_id and owner is None:
            raise HttpError(404, f'ServiceID "{definition.service_id}" does not exist')
        row = create_check_row(base, agent.config.node_name, owner, check_id, definition.name)
        require_check_owner(authz, row, agent.config.node_name)
        require_check_id(agent, authz, row)
        return Change(checks={check_key(row): (row, base, definition.token or request.own_token)})

    return await commit_and_sync(request, plan)


@route("PUT", "/v1/agent/check/deregister/", Operation("{id}", statuses={404: NO_CHECK}), prefix=True)
async def deregister_check(request: ApiRequest) -> ApiResponse:
    """Remove a check."""
    authz = await request.authorizer()

    def plan() -> Change:
        _require_check_write(request, authz)
        return Change(removed_checks=[ScopedID(request.rest)])

    return await commit_and_sync(request, plan)


def _require_check_write(request: ApiRequest, authz: Authorizer) -> None:
    """Raise HttpError if the check in the path does not exist, RpcError if the token may not write it."""
    check = request.agent.local.checks.get(ScopedID(request.rest))
    if check is None:
        raise HttpError(404, unknown("check", request.rest))
    require_check_owner(authz, check, request.agent.config.node_name)


async def _update_ttl_check(request: ApiRequest, status: str, output: str) -> ApiResponse:
    agent = request.agent
    check_id = ScopedID(request.rest)
    _require_check_write(request, await request.authorizer())
    if not agent.checks.is_ttl(check_id):
        raise HttpError(500, f'CheckID "{check_id}" does not have associated TTL')
    agent.registrations.update_ttl_check(check_id, status, output)
    await agent.local.wait_for_sync()
    return ApiResponse()


@route("PUT", "/v1/agent/check/pass/", Operation("{id}", (NOTE,), statuses={404: NO_CHECK}), prefix=True)
async def check_pass(request: ApiRequest) -> ApiResponse:
    """Set a TTL check to passing."""
    return await _update_ttl_check(request, PASSING, request.param("note"))


@route("PUT", "/v1/agent/check/warn/", Operation("{id}", (NOTE,), statuses={404: NO_CHECK}), prefix=True)
async def check_warn(request: ApiRequest) -> ApiResponse:
    """Set a TTL check to warning."""
    return await _update_ttl_check(request, WARNING, request.param("note"))


@route("PUT", "/v1/agent/check/fail/", Operation("{id}", (NOTE,), statuses={404: NO_CHECK}), prefix=True)
async def check_fail(request: ApiRequest) -> ApiResponse:
    """Set a TTL check to critical."""
    return await _update_ttl_check(request, CRITICAL, request.param("note"))


class CheckUpdate(ServiceID, frozen=True):
    """The body of /v1/agent/check/update."""

    status: str = ""
    output: str = ""


@route("PUT", "/v1/agent/check/update/", Operation("{id}", body=CheckUpdate, statuses={404: NO_CHECK}), prefix=True)
async def check_update(request: ApiRequest) -> ApiResponse:
    """Set the status and output of a TTL check."""
    update = await request.body(CheckUpdate)
    if update.status not in CHECK_STATUSES:
        raise HttpError(400, f"Invalid check status: '{update.status}'")
    return await _update_ttl_check(request, update.status, update.output)
