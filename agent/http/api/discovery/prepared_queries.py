"""/v1/query: prepared queries."""

from typing import Any

import msgspec

from agent.http.api.discovery.catalog import source
from agent.http.descriptions import ASK, CACHED, NEAR, READ, WRITE, Operation, Param
from agent.http.numbers import parse_bool, parse_signed
from agent.http.routing import JSON, ROUTES, TEXT, ApiRequest, ApiResponse, meta_fields, meta_headers, route, rpc_error
from agent.http.tenants import confirm_tenants
from model.errors import QueryNotFound, RpcError
from model.go.ip import parse_ip
from model.go.json import encode_json, to_json
from model.namespaces import NAMESPACES_IN_JSON, spelled
from model.structs.base import Meta
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import DCSpecificRequest, QuerySource
from model.structs.queries import (
    PreparedQuery,
    PreparedQueryExecuteRequest,
    PreparedQueryExecuteResponse,
    PreparedQueryRequest,
    PreparedQuerySpecificRequest,
    QueryDNSOptions,
)

CONNECT = Param("connect", "Proxies of the service, or instances with native mesh support.", "truth")
EXECUTE = (*ASK, NEAR, CACHED, Param("limit", "Maximum number of instances.", "number"), CONNECT)
EXECUTED = {
    "Service": str,
    "Namespace": str,
    "Nodes": list[CheckServiceNode],
    "DNS": QueryDNSOptions,
    "Datacenter": str,
    "PeerName": str,
    "Failovers": int,
    "Index": int,
    "LastContact": int,
    "KnownLeader": bool,
    "ConsistencyLevel": str,
    "NotModified": bool,
    "Backend": int,
    "ResultsFilteredByACLs": bool,
}


def _error_response(error: RpcError, request: ApiRequest, headers: bool = True) -> ApiResponse:
    response = rpc_error(error)
    if isinstance(error, QueryNotFound):
        is_cached = request.wants_cached and request.rest.endswith("execute")
        response = ApiResponse(QueryNotFound.TEXT.encode(), 500 if is_cached else 404, TEXT)
    if headers:
        response.headers |= meta_headers(Meta(), request, consistency=False)
    return response


@route("GET", "/v1/query", Operation(query=READ, answer=list[PreparedQuery]))
async def list_queries(request: ApiRequest) -> ApiResponse:
    """All prepared queries."""
    try:
        args = DCSpecificRequest(**request.query_options())
        return await request.answer("PreparedQuery.List", args, lambda reply: request.json(reply.queries or [], reply))
    except RpcError as error:
        return _error_response(error, request)


@route("POST", "/v1/query", Operation(query=WRITE, body=PreparedQuery, answer={"ID": str}))
async def create(request: ApiRequest) -> Any:
    """Create a prepared query and return its ID."""
    await confirm_tenants(request)
    query = await request.body(PreparedQuery)
    args = PreparedQueryRequest(op="create", query=query, datacenter=request.datacenter, namespace=request.namespace)
    return {"ID": await request.call("PreparedQuery.Apply", args)}


def _execute_request(request: ApiRequest, name: str, connect: str = "") -> PreparedQueryExecuteRequest:
    options = request.query_options()
    limit = parse_signed(request.param("limit"), prefix="Bad limit: ") if request.param("limit") else 0
    config = request.agent.config
    agent = QuerySource(node=config.node_name, datacenter=config.datacenter, segment=config.gossip.segment)
    return PreparedQueryExecuteRequest(
        query_id_or_name=name,
        limit=limit,
        source=_distance_source(request),
        agent=agent,
        connect=parse_bool(connect, prefix="Error parsing 'connect' value: "),
        **options,
    )


def _distance_source(request: ApiRequest) -> QuerySource:
    """Return the node of `?near`, with the client's address for `_ip`; behind proxies, that of `X-Forwarded-For`.

    The header only affects the order of the results, which any client can choose with `?near` anyway.
    """
    near = source(request)
    # The stored query may have `_ip`, too; but clients share a cached response, so it cannot depend on their address.
    if near.node != "_ip" and (near.node or request.wants_cached):
        return near
    forwarded = request.headers.get("X-Forwarded-For", "").partition(",")[0].strip()
    return msgspec.structs.replace(near, ip=forwarded if parse_ip(forwarded) is not None else request.remote)


def _instance_row(row: CheckServiceNode) -> dict[str, Any]:
    """Return an instance that a query found. Unlike elsewhere, lists that were never set are null."""
    body: dict[str, Any] = to_json(row, is_bare=True)
    return {**body, "Checks": body["Checks"] or None}


@route(
    "GET",
    "/v1/query/",
    Operation(
        "{id}", READ, answer=list[PreparedQuery], statuses={404: "There is no such query."}, summary="One query."
    ),
    Operation(
        "{id}/execute",
        EXECUTE,
        answer=EXECUTED,
        statuses={404: "There is no such query."},
        summary="Execute a query.",
    ),
    Operation(
        "{id}/explain",
        EXECUTE,
        answer=dict[str, Any],
        statuses={404: "There is no such query."},
        summary="A query with its template applied.",
    ),
    prefix=True,
)
async def read(request: ApiRequest) -> ApiResponse:
    """A prepared query, its results (`/execute`), or its rendered template (`/explain`)."""
    name, _, verb = request.rest.rpartition("/")
    try:
        if verb == "execute":
            args = _execute_request(request, name or verb, request.param("connect"))
            return await request.answer(
                "PreparedQuery.Execute", args, lambda reply: _compose_result(request, reply), cached=True, fresh=False
            )
        if verb == "explain":
            reply = await request.call("PreparedQuery.Explain", _execute_request(request, name or verb))
            return _compose_response(request, reply, {"Query": to_json(reply.query)})
        get_args = PreparedQuerySpecificRequest(query_id=request.rest, **request.query_options())
        stored = await request.call("PreparedQuery.Get", get_args)
        return request.json(stored.queries or [], stored)
    except RpcError as error:
        return _error_response(error, request)


def _compose_result(request: ApiRequest, reply: PreparedQueryExecuteResponse) -> ApiResponse:
    body = {
        "Service": reply.service,
        **({"Namespace": spelled(reply.namespace)} if NAMESPACES_IN_JSON.get() else {}),
        "Nodes": [_instance_row(row) for row in reply.nodes or []],
        "DNS": to_json(reply.dns),
        "Datacenter": "" if reply.peer_name else reply.datacenter or request.agent.config.datacenter,
        "PeerName": reply.peer_name,
        "Failovers": reply.failovers,
    }
    return _compose_response(request, reply, body)


def _compose_response(request: ApiRequest, reply: Meta, body: dict[str, Any]) -> ApiResponse:
    headers = {**meta_headers(reply, request), "X-Consul-Index": "1"}
    fields = {**body, **meta_fields(reply, request), "Index": 1}
    return ApiResponse(encode_json(fields, request.pretty), 200, JSON, headers)


def _allowed_methods(rest: str) -> tuple[str, ...]:
    """Return the allowed methods: a query's results can only be read, the query itself can be changed."""
    return ("GET",) if rest.rpartition("/")[2] in ("execute", "explain") else ("GET", "PUT", "DELETE")


ROUTES.narrowed["/v1/query/"] = _allowed_methods


@route(
    "PUT", "/v1/query/", Operation("{id}", WRITE, PreparedQuery, statuses={404: "There is no such query."}), prefix=True
)
async def update(request: ApiRequest) -> ApiResponse:
    """Change a query."""
    await confirm_tenants(request)
    query = msgspec.structs.replace(await request.body(PreparedQuery, may_be_empty=True), id=request.rest)
    try:
        args = PreparedQueryRequest(
            op="update", query=query, datacenter=request.datacenter, namespace=request.namespace
        )
        await request.call("PreparedQuery.Apply", args)
    except RpcError as error:
        return _error_response(error, request, headers=False)
    return ApiResponse()


@route("DELETE", "/v1/query/", Operation("{id}", WRITE), prefix=True)
async def delete(request: ApiRequest) -> ApiResponse:
    """Remove a query."""
    query = PreparedQuery(id=request.rest)
    await request.call(
        "PreparedQuery.Apply", PreparedQueryRequest(op="delete", query=query, datacenter=request.datacenter)
    )
    return ApiResponse()
