"""/v1/namespace, /v1/namespaces: the definitions of namespaces. /v1/partition, /v1/partitions: refused."""

import msgspec

from agent.http.descriptions import READ, ROWS, WRITE, Operation, Param
from agent.http.routing import ApiRequest, ApiResponse, HttpError, meta_headers, route
from gossip.consul import find_without_namespaces
from model.errors import NamespaceNotFound, NamespacesDisabled, UnknownMethod
from model.go.text import go_quote
from model.namespaces import DEFAULT_PARTITION, partition_problem
from model.structs.namespace import IndexedNamespaces, Namespace, NamespaceQuery, NamespaceRequest

_USAGE = Param(
    "usage",
    "Add `Usage`: what counts against the quotas here. Needs `operator:read`, or read access to all its keys.",
    "flag",
)
_NO_PARTITIONS = {400: "Always."}
_BEING_DELETED = {404: "The namespace is being deleted."}


@route("GET", "/v1/namespaces", Operation(query=ROWS, answer=list[Namespace]))
async def list_namespaces(request: ApiRequest) -> ApiResponse:
    """The namespaces that the token may read."""

    def respond(reply: IndexedNamespaces) -> ApiResponse:
        return request.json([_with_partition(row) for row in reply.namespaces or ()], reply)

    return await request.answer("Namespace.List", NamespaceQuery(**request.query_options()), respond)


@route(
    "GET",
    "/v1/namespace/",
    Operation("{name}", (*READ, _USAGE), answer=Namespace, statuses={404: "There is no such namespace."}),
    prefix=True,
)
async def read(request: ApiRequest) -> ApiResponse:
    """One namespace."""
    name = request.require_rest("namespace name")

    def respond(reply: IndexedNamespaces) -> ApiResponse:
        if not reply.namespaces:
            raise HttpError(404, NamespaceNotFound.of(name).text, meta_headers(reply, request))
        return request.json(_with_partition(reply.namespaces[0]), reply)

    args = NamespaceQuery(name=name, with_usage=request.has(_USAGE.name), **request.query_options())
    return await request.answer("Namespace.Read", args, respond)


@route("PUT", "/v1/namespace", Operation(query=WRITE, body=Namespace, answer=Namespace, statuses=_BEING_DELETED))
async def create(request: ApiRequest) -> Namespace:
    """Create a namespace, or replace its definition. The first one enables namespaces."""
    return await _write(request, await request.body(Namespace, style="agent"))


@route(
    "PUT",
    "/v1/namespace/",
    Operation("{name}", WRITE, body=Namespace, answer=Namespace, statuses=_BEING_DELETED),
    prefix=True,
)
async def update(request: ApiRequest) -> Namespace:
    """Replace the definition of a namespace, or create it."""
    name = request.require_rest("namespace name")
    row = await request.body(Namespace, style="agent")
    if row.name not in ("", name):
        raise HttpError(400, f"The Name in the body must be {go_quote(name)}, as in the URL")
    return await _write(request, msgspec.structs.replace(row, name=name))


@route("DELETE", "/v1/namespace/", Operation("{name}", WRITE), prefix=True)
async def delete(request: ApiRequest) -> ApiResponse:
    """Delete a namespace with all its contents. It has `DeletedAt` until they are gone."""
    row = Namespace(name=request.require_rest("namespace name"))
    await request.call("Namespace.Delete", NamespaceRequest(datacenter=request.datacenter, row=row))
    return ApiResponse()


@route("GET", "/v1/partitions", Operation(statuses=_NO_PARTITIONS))
@route("PUT", "/v1/partition", Operation(statuses=_NO_PARTITIONS))
@route("GET PUT DELETE", "/v1/partition/", Operation("{name}", statuses=_NO_PARTITIONS), prefix=True)
async def refuse_partitions(request: ApiRequest) -> None:
    """Admin partitions are not supported."""
    raise HttpError(400, "Admin partitions are not supported: use namespaces, or separate clusters with peering")


async def _write(request: ApiRequest, row: Namespace) -> Namespace:
    # Until namespaces are enabled, nothing else checks the partition on these paths.
    if problem := partition_problem(request.param("partition") or request.headers.get("X-Consul-Partition")):
        raise HttpError(400, f"Invalid partition: {problem}")
    args = NamespaceRequest(datacenter=request.datacenter, row=row)
    try:
        return _with_partition(await request.call("Namespace.Write", args))
    except UnknownMethod:
        older = ", ".join(sorted(row.name for row in find_without_namespaces(request.agent.delegate.gossip.servers())))
        where = older or "the primary datacenter has some"
        raise NamespacesDisabled(f"servers are older than lictor 0.7 ({where}): upgrade all agents first") from None


def _with_partition(row: Namespace) -> Namespace:
    return msgspec.structs.replace(row, partition=DEFAULT_PARTITION)
