"""/v1/traffic: what the observed calls mean for intentions, policies and the scope of proxies."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from agent.http.api.traffic.stats import period_headers, query_traffic
from agent.http.descriptions import DC, Operation, Param
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from mesh.entries.plan import key_of
from mesh.intentions import intentions_of
from mesh.traffic import sidecars, suggestions
from mesh.traffic.access import KINDS, AccessRules, destination_of, group_instances
from mesh.traffic.dry_run import apply_dry_run, find_denied
from mesh.traffic.verdicts import SuggestedIntentions, SuggestedSidecar, TrafficDryRun, TrafficVerdict
from model.budget import charge
from model.errors import RpcError
from model.kinds import EntryKind, ServiceKind
from model.namespaces import ANY_NAMESPACE, stored
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import IndexedNodesWithGateways, ServiceDumpRequest
from model.structs.config_rpc import ConfigEntryListAllRequest, IndexedGenericConfigEntries
from model.structs.intentions import Intention
from model.structs.traffic import TrafficPair, TrafficReply

MAX_CHANGE = 8 << 20
"""Maximum size of a dry run's body, in bytes."""
_HOUR, _DAY = 3600, 24 * 3600
_QUERY = (
    DC,
    Param("since", "Length of the period, at most 24 hours.", "duration"),
    Param("service", "Only the calls of this service.", many=True),
)
_STATUSES = {501: "Traffic statistics are switched off, or the servers are too old."}
_ROW_COST = 30


class _Mesh(NamedTuple):
    """The observed calls, and the entries and instances of all namespaces, as far as the token may read them."""

    request: ApiRequest
    traffic: TrafficReply
    config: IndexedGenericConfigEntries
    catalog: IndexedNodesWithGateways

    @property
    def pairs(self) -> list[TrafficPair]:
        charge(10 * len(self.traffic.pairs or ()))
        return self.traffic.pairs or []

    @property
    def instances(self) -> list[NodeService]:
        return [row.service for row in self.catalog.nodes or () if row.service is not None]

    @property
    def is_filtered(self) -> bool:
        return any(item.results_filtered_by_acls for item in (self.traffic, self.config, self.catalog))

    def create_rules(self) -> AccessRules:
        agent = self.request.agent
        charge(3 * len(self.config.entries or ()))
        entries = {key_of(entry): entry for entry in self.config.entries or ()}
        return AccessRules(entries, agent.access.allows_connections, agent.namespaces.enabled)

    def respond(self, rows: Iterable[Any]) -> ApiResponse:
        rows = list(rows)
        charge(_ROW_COST * len(rows))
        response = self.request.json(rows)
        response.headers |= period_headers(self.request, self.traffic, self.is_filtered)
        return response


async def _load_mesh(request: ApiRequest, default_since: int, kinds: Iterable[str] = KINDS) -> _Mesh:
    traffic = await query_traffic(request, "Traffic.Pairs", by="pair", default_since=default_since)
    options: dict[str, Any] = {"datacenter": request.datacenter, "namespace": request.agent.namespaces.every}
    config = await request.call("ConfigEntry.ListAll", ConfigEntryListAllRequest(kinds=list(kinds), **options))
    return _Mesh(request, traffic, config, await request.call("Internal.ServiceDump", ServiceDumpRequest(**options)))


async def _require_all_rules(request: ApiRequest) -> Callable[[ServiceRef], bool]:
    """Return a test for the destinations that a request is about. Raises RpcError if their rules may be hidden."""
    namespace, authz = await request.scope(may_be_any=True)
    authz.require_every("intention", "read")
    names = {name.lower() for name in request.params.get("service", ())}
    return lambda item: namespace in (ANY_NAMESPACE, item.namespace) and (not names or item.name.lower() in names)


@route(
    "POST",
    "/v1/traffic/dry-run",
    Operation(query=_QUERY, body=TrafficDryRun, answer=list[TrafficVerdict], statuses=_STATUSES),
)
async def dry_run(request: ApiRequest) -> Any:
    """The observed calls, in all namespaces, that a change of intentions or policies would or may deny."""
    namespace, authz = await request.scope(may_be_any=True)
    if not authz.allowed_some_anywhere("service", "read"):
        authz.require_every("service", "read")
    change = await request.body(TrafficDryRun, may_be_empty=True, limit=MAX_CHANGE)
    request.namespace = request.agent.namespaces.every  # A change may reach any of them.
    mesh = await _load_mesh(request, _HOUR)

    def respond() -> ApiResponse:
        before = mesh.create_rules()
        try:
            after = apply_dry_run(before, change, "" if namespace == ANY_NAMESPACE else namespace)
        except RpcError as error:
            raise HttpError(400, error.text) from None
        return mesh.respond(find_denied(mesh.pairs, before, after, group_instances(mesh.instances)))

    return respond


@route(
    "GET",
    "/v1/traffic/suggested-intentions",
    Operation(query=_QUERY, answer=list[SuggestedIntentions], statuses=_STATUSES),
)
async def suggested_intentions(request: ApiRequest) -> Any:
    """For each called service, its service-intentions entry with the sources that the observed calls need."""
    is_wanted = await _require_all_rules(request)
    mesh = await _load_mesh(request, _DAY)
    services = await query_traffic(request, "Traffic.Services", default_since=_DAY)

    def respond() -> ApiResponse:
        pairs = [pair for pair in mesh.pairs if pair.destination_peer or is_wanted(destination_of(pair))]
        instances, reporting = group_instances(mesh.instances), _find_reporting(mesh, services)
        return mesh.respond(suggestions.suggest(pairs, mesh.create_rules(), instances, reporting))

    return respond


@route(
    "GET", "/v1/traffic/suggested-sidecars", Operation(query=_QUERY, answer=list[SuggestedSidecar], statuses=_STATUSES)
)
async def suggested_sidecars(request: ApiRequest) -> Any:
    """For each service with transparent proxies, the Sidecar document that narrows them to the observed calls."""
    _, authz = await request.scope(may_be_any=True)
    authz.require_every("service", "read")
    mesh = await _load_mesh(request, _DAY, sidecars.KINDS)
    services = await query_traffic(request, "Traffic.Services", default_since=_DAY)

    def respond() -> ApiResponse:
        seconds = {ServiceRef(row.service, stored(row.namespace)): row.seconds for row in services.services or ()}
        reporting = {} if mesh.is_filtered else {item: seconds[item] for item in _find_reporting(mesh, services)}
        advisor = sidecars.SidecarAdvisor({key_of(item): item for item in mesh.config.entries or ()}, mesh.instances)
        return mesh.respond(advisor.suggest(seconds, mesh.pairs, reporting))

    return respond


def _find_reporting(mesh: _Mesh, services: TrafficReply) -> set[ServiceRef]:
    """Return the services that can be called only through proxies that report."""
    charge(3 * len(services.services or ()) + len(mesh.catalog.nodes or ()))
    reporting = {
        ServiceRef(row.service, stored(row.namespace))
        for row in services.services or ()
        if row.proxies and row.seconds and not row.missing
    }
    return reporting - {ServiceRef(item.service, item.namespace) for item in mesh.instances if item.connect.native}


@route("GET", "/v1/traffic/unused-intentions", Operation(query=_QUERY, answer=list[Intention], statuses=_STATUSES))
async def unused_intentions(request: ApiRequest) -> Any:
    """The intentions that allow, and that no observed call has used; not those whose calls may be unobserved."""
    is_wanted = await _require_all_rules(request)
    mesh = await _load_mesh(request, _DAY)
    services = await query_traffic(request, "Traffic.Services", default_since=_DAY)

    def respond() -> ApiResponse:
        if mesh.traffic.results_filtered_by_acls:  # A hidden call may have used any of them.
            return mesh.respond(())
        rules, reporting = mesh.create_rules(), _find_reporting(mesh, services)
        links = (link for link in mesh.catalog.gateways or () if link.gateway_kind == ServiceKind.TERMINATING_GATEWAY)
        callable_services = {*group_instances(mesh.instances), *(link.service for link in links)}
        unobserved = callable_services - reporting
        unobserved |= {ServiceRef(row.service, stored(row.namespace)) for row in services.services or () if row.missing}
        intentions = intentions_of(
            entry
            for key, entry in rules.entries.items()
            if key.kind == EntryKind.SERVICE_INTENTIONS and is_wanted(ServiceRef(key.name, key.namespace))
        )
        return mesh.respond(suggestions.find_unused(intentions, mesh.pairs, rules, unobserved))

    return respond
