"""/v1/event: user events."""

import asyncio
from typing import Any

from agent.cluster.events import index_of_events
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
    loop = asyncio.get_running_loop()
    deadline = loop.time() + request.hold()
    while True:
        authz = await request.authorizer()
        events = agent.events.find(request.param("name"))
        visible = [event for event in events if authz.allowed("event", "read", event.name)]
        current_index = index_of_events(visible)
        if not index or current_index != index or loop.time() >= deadline:
            break
        await agent.events.wait_for_event(deadline - loop.time())
    headers = {"X-Consul-Index": str(current_index), **request.filtered_headers(len(visible) < len(events))}
    return ApiResponse(encode_json([event.to_api() for event in visible], request.pretty), 200, JSON, headers)
