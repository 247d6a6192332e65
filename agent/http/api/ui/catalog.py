"""/v1/internal/ui: endpoints for the web UI."""

from typing import Annotated, Any

from agent.http.api.ui.summaries import Summary, summarize
from agent.http.descriptions import PEER, READ, ROWS, NoBody, Operation, Param
from agent.http.routing import ApiRequest, ApiResponse, HttpError, meta_fields, route
from mesh.topology import ROUTING_CONFIG
from model.codec.wire import Name, Wire
from model.go.json import to_json
from model.kinds import ServiceKind
from model.namespaces import queried, split_namespace, stored
from model.structs import catalog_rpc
from model.structs.catalog import CheckServiceNode, GatewayService, NodeInfo, ServiceRef
from model.structs.config_rpc import FederationState, FederationStateQuery
from model.structs.intentions import Intention, IntentionMatchEntry, IntentionQueryMatch, IntentionQueryRequest
from model.structs.operator import AssignVirtualIPsRequest, AssignVirtualIPsResponse

LOCAL = Param("local", "Leave out what is imported from peers.", "flag")


def _node_row(node: NodeInfo) -> dict[str, Any]:
    """Return a node's row for the UI: unlike elsewhere, tags that were never set are null."""
    row: dict[str, Any] = to_json(node, is_bare=True)
    return {**row, "Services": row["Services"] or [], "Checks": row["Checks"] or []}


@route("GET", "/v1/internal/ui/nodes", Operation(query=(*ROWS, LOCAL), answer=list[dict[str, Any]]))
async def nodes(request: ApiRequest) -> ApiResponse:
    """All nodes with their services and checks."""

    def respond(reply: catalog_rpc.IndexedNodeDump) -> ApiResponse:
        imported = () if request.has(LOCAL.name) else reply.imported_dump or ()
        return request.json([_node_row(node) for node in (*(reply.dump or ()), *imported)], reply, consistency=False)

    return await request.answer("Internal.NodeDump", catalog_rpc.DCSpecificRequest(**request.query_options()), respond)


class _ManualAddresses(Wire, frozen=True):
    """Addresses for one service."""

    datacenter: str = ""
    service: str = ""
    manual_vips: Annotated[list[str] | None, Name("ManualVIPs")] = None


@route(
    "PUT",
    "/v1/internal/service-virtual-ip",
    Operation(body=_ManualAddresses, answer=AssignVirtualIPsResponse),
)
async def assign_virtual_ips(request: ApiRequest) -> Any:
    """Set the virtual addresses of a service, and remove them from other services."""
    body = await request.body(_ManualAddresses)
    args = AssignVirtualIPsRequest(
        datacenter=body.datacenter or request.datacenter,
        token=request.token,
        service=body.service,
        manual_vips=body.manual_vips,
        namespace=request.namespace,
    )
    return await request.call("Internal.AssignManualServiceVIPs", args)


NO_NODE = NoBody("There is no such node.")


@route(
    "GET",
    "/v1/internal/ui/node/",
    Operation("{name}", (*READ, PEER), answer=dict[str, Any], statuses={404: NO_NODE}),
    prefix=True,
)
async def node(request: ApiRequest) -> ApiResponse:
    """One node with its services and checks; 404 for an unknown one."""
    request.require_rest("node name")
    args = catalog_rpc.NodeSpecificRequest(
        node=request.rest, peer_name=request.param("peer"), **request.query_options()
    )

    def respond(reply: catalog_rpc.IndexedNodeDump) -> ApiResponse:
        if not reply.dump:
            return ApiResponse(status=404)
        return request.json(_node_row(reply.dump[0]), reply, consistency=False)

    return await request.answer("Internal.NodeInfo", args, respond)


REASONS = Param(
    "reasons",
    "Add to services that are not passing a `Reason`, the output of their worst check, and `HealthyInstances`.",
    "flag",
)


@route("GET", "/v1/internal/ui/services", Operation(query=(*ROWS, PEER, LOCAL, REASONS), answer=list[dict[str, Any]]))
async def services(request: ApiRequest) -> ApiResponse:
    """All services with counts of their checks."""
    args = catalog_rpc.ServiceDumpRequest(peer_name=request.param("peer"), **request.query_options())

    def respond(reply: catalog_rpc.IndexedNodesWithGateways) -> ApiResponse:
        imported = () if request.has(LOCAL.name) else reply.imported_nodes or ()
        summaries = summarize([*(reply.nodes or ()), *imported], reply.gateways or ())
        rows = [summary.connected_row(request.has("reasons")) for summary in summaries]
        return request.json(rows, reply, consistency=False)

    return await request.answer("Internal.ServiceDump", args, respond)


@route("GET", "/v1/internal/ui/mesh", Operation(query=READ, answer=list[catalog_rpc.MeshCall]))
async def mesh(request: ApiRequest) -> ApiResponse:
    """All calls that upstreams and gateways define, with the decision of the intentions."""

    def respond(reply: catalog_rpc.IndexedMeshCalls) -> ApiResponse:
        return request.json(to_json(reply.calls or []), reply, consistency=False)

    return await request.answer("Internal.MeshCalls", catalog_rpc.DCSpecificRequest(**request.query_options()), respond)


@route("GET", "/v1/internal/ui/catalog-overview", Operation(query=READ, answer=dict[str, Any]))
async def overview(request: ApiRequest) -> Any:
    """Counts of nodes, services and checks by health."""
    return await request.call("Internal.CatalogOverview", catalog_rpc.DCSpecificRequest(**request.query_options()))


def _gateway_name(request: ApiRequest) -> str:
    request.require_rest("gateway name")
    return request.rest


@route(
    "GET",
    "/v1/internal/ui/gateway-services-nodes/",
    Operation("{name}", READ, answer=list[dict[str, Any]]),
    prefix=True,
)
async def gateway_services_nodes(request: ApiRequest) -> ApiResponse:
    """The services behind a gateway with counts of their checks, and where an ingress gateway serves them."""
    args = catalog_rpc.ServiceSpecificRequest(service_name=_gateway_name(request), **request.query_options())
    return await request.answer(
        "Internal.GatewayServiceDump", args, lambda reply: _compose_gateway_services(request, reply)
    )


def _compose_gateway_services(request: ApiRequest, reply: catalog_rpc.IndexedServiceDump) -> ApiResponse:
    summaries: dict[ServiceRef, Summary] = {}
    addresses: dict[ServiceRef, dict[str, None]] = {}
    for info in reply.dump or ():
        link = info.gateway_service
        if link is None:
            continue
        summary = summaries.setdefault(link.service, Summary(link.service))
        if info.service is not None and info.node is not None:
            summary.add(info.service, info.node.node, info.node.datacenter, info.checks or ())
        if link.gateway_kind == ServiceKind.INGRESS_GATEWAY:
            addresses.setdefault(link.service, {}).update(dict.fromkeys(_ingress_addresses(request, link)))
            summary.gateway = {"Addresses": list(addresses[link.service])}
    ordered = sorted(summaries, key=lambda service: (service.namespace, service.name))
    return request.json([summaries[service].row() for service in ordered], reply, consistency=False)


def _ingress_addresses(request: ApiRequest, link: GatewayService) -> list[str]:
    """Return the hosts and the port at which an ingress gateway serves a service."""
    config = request.agent.config
    domains = [domain.rstrip(".") for domain in (config.domain, config.alt_domain) if domain]
    namespace = f"{link.service.namespace}." if link.service.namespace else ""
    default_hosts = [f"{link.service.name}.ingress.{namespace}{request.datacenter}.{domain}" for domain in domains]
    return [f"{host}:{link.port}" for host in link.hosts or default_hosts]


@route("GET", "/v1/internal/ui/gateway-intentions/", Operation("{name}", READ, answer=list[Intention]), prefix=True)
async def gateway_intentions(request: ApiRequest) -> ApiResponse:
    """The intentions that concern the services behind a gateway."""
    entry = IntentionMatchEntry(name=_gateway_name(request), namespace=queried(request.namespace))
    query = IntentionQueryMatch(type="destination", entries=[entry])
    args = IntentionQueryRequest(match=query, **request.query_options())
    return await request.answer(
        "Internal.GatewayIntentions", args, lambda reply: request.json(reply.intentions or [], reply, consistency=False)
    )


@route("GET", "/v1/internal/ui/exported-services", Operation(query=(*READ, PEER), answer=list[dict[str, Any]]))
async def exported_services(request: ApiRequest) -> ApiResponse:
    """The services that a peer may use."""
    args = catalog_rpc.ServiceDumpRequest(peer_name=request.param("peer"), **request.query_options())

    def respond(reply: catalog_rpc.IndexedServiceList) -> ApiResponse:
        rows = [Summary(service).connected_row() | {"Datacenter": args.datacenter} for service in reply.services or ()]
        return request.json(rows, reply, consistency=False)

    return await request.answer("Internal.ExportedServicesForPeer", args, respond)


KIND = Param("kind", "Kind of the service; required, but may be empty.", required=True)


@route(
    "GET",
    "/v1/internal/ui/service-topology/",
    Operation("{name}", (*READ, KIND, REASONS), answer=dict[str, Any]),
    prefix=True,
)
async def service_topology(request: ApiRequest) -> ApiResponse:
    """The callers and upstreams of a service, with the decision of the intentions."""
    request.require_rest("service name")
    if not request.has("kind"):
        raise HttpError(400, "Missing service kind")
    kind = request.param("kind")
    if kind not in ("", ServiceKind.INGRESS_GATEWAY, ServiceKind.API_GATEWAY):
        raise HttpError(400, f'Unsupported service kind "{kind}"')
    args = catalog_rpc.ServiceSpecificRequest(service_name=request.rest, service_kind=kind, **request.query_options())
    return await request.answer("Internal.ServiceTopology", args, lambda reply: _topology(request, reply))


def _topology(request: ApiRequest, reply: catalog_rpc.IndexedServiceTopology) -> ApiResponse:
    topology = reply.service_topology or catalog_rpc.ServiceTopology()
    body = {
        "Protocol": topology.metrics_protocol,
        "TransparentProxy": topology.transparent_proxy,
        "Upstreams": _connected_services(
            topology.upstreams, topology.upstream_sources, topology.upstream_decisions, request
        ),
        "Downstreams": _connected_services(
            topology.downstreams, topology.downstream_sources, topology.downstream_decisions, request
        ),
        "FilteredByACLs": reply.filtered_by_acls,
    }
    return request.json(body, reply, consistency=False)


def _connected_services(
    instances: list[CheckServiceNode] | None,
    sources: dict[str, str] | None,
    decisions: dict[str, catalog_rpc.IntentionDecisionSummary] | None,
    request: ApiRequest,
) -> list[dict[str, Any]]:
    """Return rows for the services at the other end of calls, if they have instances, proxies or routes."""
    sources, decisions = sources or {}, decisions or {}
    summaries = {str(summary.service): summary for summary in summarize(instances or ())}
    for name, source in sources.items():
        if source == ROUTING_CONFIG and name not in summaries:
            namespace, service = split_namespace(name) if request.agent.namespaces.enabled else ("", name)
            summaries[name] = Summary(ServiceRef(service, stored(namespace)))
            summaries[name].datacenter = request.datacenter
    return [
        {**summary.row(request.has("reasons")), "Source": sources[name], "Intention": to_json(decisions[name])}
        for name, summary in summaries.items()
        if name in sources and name in decisions
    ]


def _federation_row(state: FederationState) -> dict[str, Any]:
    row: dict[str, Any] = to_json(state, is_bare=True)
    return row


@route("GET", "/v1/internal/federation-states", Operation(query=READ, answer=list[FederationState]))
async def federation_states(request: ApiRequest) -> ApiResponse:
    """The mesh gateways of all datacenters, with the time of their last update."""
    reply = await request.call("FederationState.List", catalog_rpc.DCSpecificRequest(**request.query_options()))
    return request.json([_federation_row(state) for state in reply.states or ()], reply, consistency=False)


@route(
    "GET",
    "/v1/internal/federation-states/mesh-gateways",
    Operation(query=READ, answer=dict[str, list[CheckServiceNode]]),
)
async def mesh_gateways(request: ApiRequest) -> ApiResponse:
    """The mesh gateways by datacenter."""
    reply = await request.call(
        "FederationState.ListMeshGateways", catalog_rpc.DCSpecificRequest(**request.query_options())
    )
    gateways = {
        name: [to_json(row, is_bare=True) for row in rows or ()]
        for name, rows in (reply.datacenter_nodes or {}).items()
    }
    return request.json(gateways, reply, consistency=False)


@route(
    "GET",
    "/v1/internal/federation-state/",
    Operation("{datacenter}", READ, answer=dict[str, Any], statuses={404: NoBody("The datacenter is unknown.")}),
    prefix=True,
)
async def federation_state(request: ApiRequest) -> ApiResponse:
    """The mesh gateways of one datacenter."""
    request.require_rest("datacenter name")
    args = FederationStateQuery(target_datacenter=request.rest.lower(), **request.query_options())
    reply = await request.call("FederationState.Get", args)
    if reply.state is None:
        return ApiResponse(status=404)
    body = {"State": _federation_row(reply.state), **meta_fields(reply, request), "ConsistencyLevel": ""}
    return request.json(body, reply, consistency=False)
