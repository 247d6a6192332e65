"""/v1/event: user events."""

from typing import Any

from agent.http.descriptions import DC, INDEX, WAIT, Operation, Param, Raw
from agent.http.routing import JSON, SMALL_BODY, ApiRequest, ApiResponse, HttpError, route
from agent.http.tenants import confirm_tenants
from model.go.json import encode_json
from model.structs.catalog_rpc import EventFireRequest

EVENT_FILTERS = tuple(Param(name, f"Regular expression that filters by {name}.") for name in ("node", "service", "tag"))
EVENT = {
    **dict.fromkeys(("ID", "Name", "NodeFilter", "ServiceFilter", "TagFilter"), str),
    "Payload": bytes | None,
    "Version": int,
    "LTime": int,
}


@route(
    "PUT",
    "/v1/event/fire/",
    Operation(
        "{name}",
        (DC, *EVENT_FILTERS),
        Raw("application/octet-stream", "The payload; together with the name and filters, at most 512 bytes."),
        EVENT,
    ),
    prefix=True,
)
async def fire(request: ApiRequest) -> Any:
    """Send a user event."""
    request.require_rest("name")
    agent = request.agent
    await confirm_tenants(request)
    namespace = (await request.scope())[0] if agent.namespaces.enabled else ""
    try:
        event = agent.events.make(
            request.rest,
            await request.raw_body(SMALL_BODY),
            node=request.param("node"),
            service=request.param("service"),
            tag=request.param("tag"),
            namespace=namespace,
        )
    except ValueError as error:
        raise HttpError(500, str(error)) from None
    await request.call(
        "Internal.EventFire",
        EventFireRequest(name=event.name, payload=event.encode(), datacenter=request.datacenter),
    )
    return event.to_api()


@route(
    "GET",
    "/v1/event/list",
    Operation(query=(INDEX, WAIT, Param("name", "Only events of this name."), *EVENT_FILTERS), answer=[EVENT]),
)
async def list_events(request: ApiRequest) -> ApiResponse:
    """The events that this agent has received; with `?index=`, waits for the next one."""
    agent = request.agent
    options = request.waiting()
    index = options.get("min_query_index", 0)
    wait = request.hold()
    await request.authorizer()  # Reject an unknown token before waiting.
    events, current_index = await agent.events.list_blocking(request.param("name"), index, wait)
    authz = await request.authorizer()
    visible = [event for event in events if authz.allowed("event", "read", event.name)]
    body = encode_json([event.to_api() for event in visible], request.pretty)
    return ApiResponse(body, 200, JSON, {"X-Consul-Index": str(current_index)})
