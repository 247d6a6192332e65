"""/v1/status, /v1/catalog and /v1/health."""

from typing import Any

import msgspec

from agent.cluster.views.blocks import Instances
from agent.http.descriptions import ASK, CACHED, MERGE, NEAR, NODE_META, PEER, ROWS, Operation, Param
from agent.http.merged_reads import PARTIAL
from agent.http.reads import ReadPlan, read_route
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, meta_headers, route
from agent.http.row_responses import BLOCKS, respond_with_rows
from model.catalog_rows import is_passing, matches_tags
from model.errors import PermissionDenied
from model.go.booleans import parse_boolean
from model.go.json import encode_json
from model.kinds import ServiceKind
from model.structs.base import Empty
from model.structs.catalog import (
    CheckServiceNode,
    GatewayService,
    HealthCheck,
    Node,
    NodeServiceList,
    NodeServices,
    ServiceNode,
)
from model.structs.catalog_rpc import (
    ChecksInStateRequest,
    DatacentersRequest,
    DCSpecificRequest,
    DeregisterRequest,
    IndexedCheckServiceNodes,
    NodeSpecificRequest,
    QuerySource,
    RegisterRequest,
    ServiceSpecificRequest,
)

TAG = Param("tag", "Tag that the instance must have.", many=True)
SERVICE = (*ROWS, NODE_META, NEAR, TAG, CACHED, PEER, MERGE, PARTIAL)
ONLY_PASSING = Param("passing", "Only instances whose checks all pass.", "flag")
SAMENESS_GROUP = (
    Param("sameness-group", "The instances of the first member of this sameness group that has a healthy one."),
    Param("sg", "Short for `sameness-group`."),
)
HEALTH = Operation("{service}", (*SERVICE, ONLY_PASSING, *SAMENESS_GROUP, BLOCKS), answer=list[CheckServiceNode])


def source(request: ApiRequest) -> QuerySource:
    """Return the `?near=` node; rows are sorted by their distance from it. `_agent` means this node."""
    near = request.param("near")
    if not near:
        return QuerySource()
    node = request.agent.config.node_name if near == "_agent" else near
    ip = request.remote if near == "_ip" else ""
    return QuerySource(datacenter=request.datacenter, node=node, ip=ip)


def _query_options(request: ApiRequest) -> dict[str, Any]:
    """Return the options of a read that can include data imported from a peer."""
    return {"peer_name": request.param("peer"), **request.query_options()}


@route("GET", "/v1/status/leader", Operation(query=ASK, answer=str))
async def leader(request: ApiRequest) -> Any:
    """The leader's address."""
    return await request.call("Status.Leader", DCSpecificRequest(**request.query_options()))


@route("GET", "/v1/status/peers", Operation(query=ASK, answer=list[str]))
async def peers(request: ApiRequest) -> Any:
    """The addresses of all servers in Raft."""
    return await request.call("Status.Peers", DCSpecificRequest(**request.query_options()))


@route(
    "GET",
    "/v1/status/ready",
    Operation(answer=bool, statuses={503: "This agent is no server, or the cluster cannot count on it yet."}),
)
async def ready(request: ApiRequest) -> bool:
    """Whether this server votes and has caught up with a leader, so that another one may be stopped."""
    if not request.agent.config.server:
        raise HttpError(503, "this agent is not a server")
    if reason := await request.call("Status.Readiness", Empty()):
        raise HttpError(503, reason)
    return True


@route("PUT", "/v1/catalog/register", Operation(body=RegisterRequest, answer=bool))
async def register(request: ApiRequest) -> bool:
    """Register a node, with its services and checks."""
    args = await request.body(RegisterRequest)
    await request.call("Catalog.Register", _complete(args, request))
    return True


def _complete(args: Any, request: ApiRequest) -> Any:
    """Return a body with the datacenter and the namespace that it leaves out. Its `Token` is ignored."""
    datacenter = args.datacenter or request.agent.config.datacenter
    return msgspec.structs.replace(args, token="", datacenter=datacenter, namespace=args.namespace or request.namespace)


@route("PUT", "/v1/catalog/deregister", Operation(body=DeregisterRequest, answer=bool))
async def deregister(request: ApiRequest) -> bool:
    """Remove a node, a service or a check."""
    args = await request.body(DeregisterRequest)
    await request.call("Catalog.Deregister", _complete(args, request))
    return True


@route("GET", "/v1/catalog/datacenters", Operation(query=(CACHED,), answer=list[str]))
async def datacenters(request: ApiRequest) -> Any:
    """All datacenters, nearest first."""
    options = request.consistency()
    reply = await request.cached_call("Catalog.ListDatacenters", DatacentersRequest(**options), fresh=False)
    return ApiResponse(encode_json(reply, request.pretty), 200, JSON, request.cache_headers)


@read_route("/v1/catalog/nodes", Operation(query=(*ROWS, NODE_META, NEAR, PEER, PARTIAL), answer=list[Node]))
def nodes(request: ApiRequest) -> ReadPlan:
    """All nodes."""
    args = DCSpecificRequest(node_meta_filters=request.node_meta(), source=source(request), **_query_options(request))
    return ReadPlan("Catalog.ListNodes", args, lambda reply: request.json(reply.nodes or [], reply))


@read_route(
    "/v1/catalog/services", Operation(query=(*ROWS, NODE_META, CACHED, PEER, PARTIAL), answer=dict[str, list[str]])
)
def services(request: ApiRequest) -> ReadPlan:
    """Service names with their tags."""
    args = DCSpecificRequest(node_meta_filters=request.node_meta(), **_query_options(request))
    return ReadPlan(
        "Catalog.ListServices", args, lambda reply: request.json(reply.services or {}, reply), cacheable=True
    )


def _service_nodes(request: ApiRequest, connect: bool) -> ReadPlan:
    if not request.rest:
        raise HttpError(400, "Missing service name")
    args = _service_request(request, connect)
    return ReadPlan(
        "Catalog.ServiceNodes",
        args,
        lambda reply: respond_with_rows(request, reply.service_nodes, reply),
        cacheable=True,
    )


def _service_request(request: ApiRequest, connect: bool, ingress: bool = False) -> ServiceSpecificRequest:
    tags = request.params.get("tag") or []
    return ServiceSpecificRequest(
        service_name=request.rest,
        connect=connect,
        ingress=ingress,
        service_tags=tags or None,
        tag_filter=bool(tags),
        node_meta_filters=request.node_meta(),
        source=source(request),
        merge_central_config=request.has("merge-central-config"),
        **_query_options(request),
    )


@read_route("/v1/catalog/service/", Operation("{name}", SERVICE, answer=list[ServiceNode]), prefix=True)
def service(request: ApiRequest) -> ReadPlan:
    """The instances of a service."""
    return _service_nodes(request, connect=False)


@read_route("/v1/catalog/connect/", Operation("{name}", SERVICE, answer=list[ServiceNode]), prefix=True)
def connect_service(request: ApiRequest) -> ReadPlan:
    """The proxies of a service."""
    return _service_nodes(request, connect=True)


@read_route("/v1/catalog/node/", Operation("{node}", (*ROWS, PEER), answer=NodeServices | None), prefix=True)
def node(request: ApiRequest) -> ReadPlan:
    """A node with its services by ID; `null` for an unknown one."""
    request.require_rest("node name")
    merged = request.has("merge-central-config")
    args = NodeSpecificRequest(node=request.rest, merge_central_config=merged, **_query_options(request))
    return ReadPlan("Catalog.NodeServices", args, lambda reply: request.json(reply.node_services, reply))


@read_route("/v1/catalog/node-services/", Operation("{node}", (*ROWS, PEER), answer=NodeServiceList), prefix=True)
def node_services(request: ApiRequest) -> ReadPlan:
    """A node with its services as a list."""
    request.require_rest("node name")
    merged = request.has("merge-central-config")
    args = NodeSpecificRequest(node=request.rest, merge_central_config=merged, **_query_options(request))
    return ReadPlan("Catalog.NodeServiceList", args, lambda reply: request.json(reply.node_services, reply))


@read_route("/v1/catalog/gateway-services/", Operation("{gateway}", ROWS, answer=list[GatewayService]), prefix=True)
def gateway_services(request: ApiRequest) -> ReadPlan:
    """The services behind a gateway."""
    request.require_rest("gateway name")
    args = ServiceSpecificRequest(service_name=request.rest, **request.query_options())
    return ReadPlan("Catalog.GatewayServices", args, lambda reply: request.json(reply.services or [], reply))


@read_route("/v1/health/node/", Operation("{node}", (*ROWS, PEER), answer=list[HealthCheck]), prefix=True)
def health_node(request: ApiRequest) -> ReadPlan:
    """The checks of a node."""
    request.require_rest("node name")
    args = NodeSpecificRequest(node=request.rest, **_query_options(request))
    return ReadPlan("Health.NodeChecks", args, lambda reply: request.json(reply.health_checks or [], reply))


@read_route(
    "/v1/health/checks/", Operation("{service}", (*ROWS, NODE_META, NEAR, PEER), answer=list[HealthCheck]), prefix=True
)
def health_checks(request: ApiRequest) -> ReadPlan:
    """The checks of a service."""
    request.require_rest("service name")
    args = ServiceSpecificRequest(
        service_name=request.rest,
        node_meta_filters=request.node_meta(),
        source=source(request),
        **_query_options(request),
    )
    return ReadPlan("Health.ServiceChecks", args, lambda reply: request.json(reply.health_checks or [], reply))


@read_route(
    "/v1/health/state/", Operation("{state}", (*ROWS, NODE_META, NEAR, PEER), answer=list[HealthCheck]), prefix=True
)
def health_state(request: ApiRequest) -> ReadPlan:
    """The checks with a status."""
    request.require_rest("check state")
    args = ChecksInStateRequest(
        state=request.rest,
        node_meta_filters=request.node_meta(),
        source=source(request),
        **_query_options(request),
    )
    return ReadPlan("Health.ChecksInState", args, lambda reply: respond_with_rows(request, reply.health_checks, reply))


def _health_service(request: ApiRequest, connect: bool, ingress: bool = False) -> ReadPlan:
    if not request.rest:
        raise HttpError(400, "Missing service name")
    args = _service_request(request, connect, ingress)
    if not ingress and (group := request.param("sameness-group") or request.param("sg")):
        if args.peer_name:
            raise HttpError(400, "Cannot specify both a peer and a sameness group")
        only_passing = request.has("passing") and parse_boolean(request.param("passing")) is not False
        args = msgspec.structs.replace(args, sameness_group=group, only_passing=only_passing)
    streaming = bool(args.min_query_index) or request.wants_cached
    streaming = streaming and not (args.source.node or ingress or args.merge_central_config)
    streaming = streaming and request.agent.config.use_streaming_backend
    since = args.min_query_index if request.has(BLOCKS.name) else None

    def respond(reply: IndexedCheckServiceNodes) -> ApiResponse:
        if streaming and connect and args.service_tags:  # Servers ignore the tags of proxies; Consul's streams do not.
            reply = msgspec.structs.replace(reply, nodes=_select_tagged(reply.nodes or [], args.service_tags))
        return _compose_instances(request, reply, streaming, since)

    return ReadPlan("Health.ServiceNodes", args, respond, cacheable=True)


def _select_tagged(rows: list[CheckServiceNode], tags: list[str]) -> list[CheckServiceNode]:
    """Return the proxies with some tags, and the terminating gateways, which lack those of their services."""
    return [
        row
        for row in rows
        if row.service and (row.service.kind == ServiceKind.TERMINATING_GATEWAY or matches_tags(row.service.tags, tags))
    ]


def _compose_instances(
    request: ApiRequest, reply: IndexedCheckServiceNodes, streaming: bool, since: int | None
) -> ApiResponse:
    if reply.refused and not streaming:
        raise PermissionDenied()
    only_passing = False
    if request.has("passing"):
        value = request.param("passing")
        if not value or parse_boolean(value):
            only_passing = True
        elif parse_boolean(value) is None:
            raise HttpError(400, "Invalid value for ?passing", meta_headers(reply, request))
    instances = reply.nodes or []
    if not isinstance(instances, Instances):  # Servers of Consul send null for an instance without checks.
        instances = [msgspec.structs.replace(row, checks=[]) if row.checks is None else row for row in instances]
    if only_passing:
        instances = instances.passing() if isinstance(instances, Instances) else list(filter(is_passing, instances))
    headers = meta_headers(reply, request, backend="streaming" if streaming else "")
    if streaming:
        headers["X-Consul-KnownLeader"] = "false"  # As in responses of Consul's streaming backend.
    return respond_with_rows(request, instances, reply, headers, since)


@read_route("/v1/health/service/", HEALTH, prefix=True)
def health_service(request: ApiRequest) -> ReadPlan:
    """The instances of a service with their checks."""
    return _health_service(request, connect=False)


@read_route("/v1/health/connect/", HEALTH, prefix=True)
def health_connect(request: ApiRequest) -> ReadPlan:
    """The proxies of a service with their checks."""
    return _health_service(request, connect=True)


@read_route(
    "/v1/health/ingress/",
    Operation("{service}", (*SERVICE, ONLY_PASSING), answer=list[CheckServiceNode]),
    prefix=True,
)
def health_ingress(request: ApiRequest) -> ReadPlan:
    """The ingress gateways of a service with their checks."""
    return _health_service(request, connect=False, ingress=True)
