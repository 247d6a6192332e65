"""/v1/session and /v1/coordinate."""

from typing import Any

import msgspec

from agent.http.descriptions import READ, ROWS, WRITE, NoBody, Operation, Param
from agent.http.routing import JSON, SMALL_BODY, ApiRequest, ApiResponse, HttpError, meta_headers, route
from model.go.durations import SECOND
from model.go.json import JsonError, encode_json, from_json, parse_json
from model.kinds import SERF_HEALTH
from model.membership import LEASE_HEADER, SESSION_LEASE
from model.namespaces import unresolved
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest, NodeSpecificRequest
from model.structs.coordinate import Coordinate, CoordinateUpdateRequest, DatacenterMap, IndexedCoordinates
from model.structs.session import Session, SessionRequest, SessionSpecificRequest

SEGMENT = Param("segment", "Only nodes of this network segment.")

DEFAULT_LOCK_DELAY = 15 * SECOND
SMALL_DELAY = 1000
"""A lock delay below this value (including a negative one) is taken as seconds, whatever unit it was given in."""
MIN_DELAY = -(1 << 63)


@route("PUT", "/v1/session/create", Operation(query=WRITE, body=Session | None, answer={"ID": str}))
async def create(request: ApiRequest) -> Any:
    """Create a session for this node (or another one) and return its ID."""
    session = await _parse_session(request)
    delay = session.lock_delay
    if delay < SMALL_DELAY:
        delay = max(delay * SECOND, MIN_DELAY)
    session = msgspec.structs.replace(
        session, lock_delay=delay, id="", namespace=session.namespace or request.namespace
    )
    args = SessionRequest(op="create", session=session, datacenter=request.datacenter)
    response = request.json({"ID": await request.call("Session.Apply", args)})
    if not request.agent.config.gossip.is_enabled:
        response.headers[LEASE_HEADER] = f"{SESSION_LEASE:g}"
    return response


_DECODED_TYPE = "struct { LockDelay interface {}; *structs.Alias }"
"""The Go type that Consul decodes a session into, as it appears in error messages."""


def _is_delay(value: Any) -> bool:
    return isinstance(value, str | int | float) and not isinstance(value, bool)


async def _parse_session(request: ApiRequest) -> Session:
    raw = await request.structured_body(SMALL_BODY)
    base = Session(lock_delay=DEFAULT_LOCK_DELAY, node=request.agent.config.node_name, node_checks=[SERF_HEALTH])
    if not raw.strip() or raw.strip() == b"null":
        return base
    try:
        body = parse_json(raw)
        if isinstance(body, dict):  # A delay that is neither string nor number is ignored.
            body = {key: value for key, value in body.items() if key.lower() != "lockdelay" or _is_delay(value)}
        session = from_json(Session, body, unknown="ignore")
    except JsonError as error:
        message = (
            str(error)
            .replace("type structs.Session", f"type {_DECODED_TYPE}")
            .replace("field Session.", "field .Alias.")
        )
        raise HttpError(400, f"Request decode failed: {message}") from None
    present = {key.lower() for key, value in body.items() if value is not None}
    missing = {field: getattr(base, field) for field in ("lock_delay", "node") if field.replace("_", "") not in present}
    return _with_default_checks(msgspec.structs.replace(session, **missing), {key.lower() for key in body})


def _with_default_checks(session: Session, given: set[str]) -> Session:
    """Add the node's own health check, on which a session depends unless a list of its checks omits it.

    `Checks` is the older field. It adds checks and replaces none, but an empty list means no node checks.
    `given` holds the lower-case names of the fields in the request.
    """
    if "checks" in given and not session.checks:
        return msgspec.structs.replace(session, checks=None, node_checks=[])
    if "nodechecks" not in given:
        session = msgspec.structs.replace(session, node_checks=[SERF_HEALTH])
    if session.checks == [SERF_HEALTH] and SERF_HEALTH in (session.node_checks or ()):
        return msgspec.structs.replace(session, checks=None)
    return session


def _session_id(request: ApiRequest) -> str:
    """Return the ID in the path as it is stored; some libraries write UUIDs in upper case."""
    return request.require_rest("session").lower()


@route("PUT", "/v1/session/destroy/", Operation("{id}", WRITE, answer=bool), prefix=True)
async def destroy(request: ApiRequest) -> bool:
    """End a session."""
    session = Session(id=_session_id(request), namespace=unresolved(request.namespace))
    await request.call("Session.Apply", SessionRequest(op="destroy", session=session, datacenter=request.datacenter))
    return True


@route(
    "PUT",
    "/v1/session/renew/",
    Operation("{id}", WRITE, answer=list[Session], statuses={404: "There is no such session."}),
    prefix=True,
)
async def renew(request: ApiRequest) -> ApiResponse:
    """Renew a session."""
    args = SessionSpecificRequest(
        session_id=_session_id(request), datacenter=request.datacenter, namespace=request.namespace
    )
    reply = await request.call("Session.Renew", args)
    if not reply.sessions:
        raise HttpError(404, f"Session id '{request.rest}' not found")
    return request.json(reply.sessions)


@route("GET", "/v1/session/info/", Operation("{id}", READ, answer=list[Session]), prefix=True)
async def info(request: ApiRequest) -> ApiResponse:
    """One session."""
    args = SessionSpecificRequest(session_id=_session_id(request), **request.query_options())
    return await request.answer(
        "Session.Get", args, lambda reply: request.json(reply.sessions or [], reply, consistency=False)
    )


@route("GET", "/v1/session/list", Operation(query=ROWS, answer=list[Session]))
async def list_sessions(request: ApiRequest) -> ApiResponse:
    """All sessions."""
    return await request.answer(
        "Session.List",
        SessionSpecificRequest(**request.query_options()),
        lambda reply: request.json(reply.sessions or [], reply, consistency=False),
    )


@route("GET", "/v1/session/node/", Operation("{node}", ROWS, answer=list[Session]), prefix=True)
async def node_sessions(request: ApiRequest) -> ApiResponse:
    """The sessions of a node."""
    request.require_rest("node name")
    args = NodeSpecificRequest(node=request.rest, **request.query_options())
    return await request.answer(
        "Session.NodeSessions", args, lambda reply: request.json(reply.sessions or [], reply, consistency=False)
    )


def _within_segment(request: ApiRequest, reply: IndexedCoordinates) -> list[Coordinate]:
    rows = reply.coordinates or []
    return [row for row in rows if row.segment == request.param("segment")] if request.has("segment") else rows


def _require_coordinates(request: ApiRequest) -> None:
    if request.agent.config.disable_coordinates:
        raise HttpError(401, "Coordinate support disabled")


@route(
    "GET",
    "/v1/coordinate/datacenters",
    Operation(answer=list[DatacenterMap], statuses={401: "Coordinates are disabled."}),
)
async def coordinate_datacenters(request: ApiRequest) -> Any:
    """The network coordinates of the servers of each datacenter."""
    _require_coordinates(request)
    return await request.call("Coordinate.ListDatacenters", Empty())


@route(
    "GET",
    "/v1/coordinate/nodes",
    Operation(query=(*ROWS, SEGMENT), answer=list[Coordinate], statuses={401: "Coordinates are disabled."}),
)
async def coordinate_nodes(request: ApiRequest) -> ApiResponse:
    """The network coordinates of all nodes."""
    _require_coordinates(request)

    def respond(reply: IndexedCoordinates) -> ApiResponse:
        return request.json(_within_segment(request, reply), reply, consistency=False)

    return await request.answer("Coordinate.ListNodes", DCSpecificRequest(**request.query_options()), respond)


@route(
    "GET",
    "/v1/coordinate/node/",
    Operation(
        "{node}",
        (*READ, SEGMENT),
        answer=list[Coordinate],
        statuses={401: "Coordinates are disabled.", 404: NoBody("The node has no coordinates.")},
    ),
    prefix=True,
)
async def coordinate_node(request: ApiRequest) -> ApiResponse:
    """The network coordinates of one node."""
    _require_coordinates(request)
    args = NodeSpecificRequest(node=request.rest, **request.query_options())
    reply = await request.call("Coordinate.Node", args)
    headers = meta_headers(reply, request, consistency=False)
    rows = _within_segment(request, reply)
    if not rows:
        return ApiResponse(b"", 404, "", headers)
    return ApiResponse(encode_json(rows, request.pretty), 200, JSON, headers)


@route(
    "PUT",
    "/v1/coordinate/update",
    Operation(query=WRITE, body=CoordinateUpdateRequest, statuses={401: "Coordinates are disabled."}),
)
async def coordinate_update(request: ApiRequest) -> ApiResponse:
    """Update the network coordinates of a node."""
    _require_coordinates(request)
    args = msgspec.structs.replace(await request.body(CoordinateUpdateRequest), token="")
    if not args.datacenter or request.param("dc") or request.param("datacenter"):
        args = msgspec.structs.replace(args, datacenter=request.datacenter)
    await request.call("Coordinate.Update", args)
    return ApiResponse()
