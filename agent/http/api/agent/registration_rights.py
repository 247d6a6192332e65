"""Authorizes the registration of services and checks with this agent."""

from collections.abc import Sequence

from agent.config.definitions.services import ExpandedService
from agent.http.context import AgentContext
from agent.http.routing import ApiRequest
from mesh.policies.permissive import is_newly_permissive, require_permissive
from mesh.proxy_code import KEY_HOLDING_KINDS, code_of_proxy, is_marked, mark_service, require_mesh_write
from model.acl.authorizer import Authorizer
from model.acl.check_rights import require_check_owner, require_reserved_id
from model.errors import AccessDenied, UnknownMethod
from model.feature_gates import RESTRICT_PROXY_CODE
from model.kinds import EntryKind
from model.scoped_ids import ScopedID, check_key, service_key
from model.structs.catalog import HealthCheck, NodeService, service_names
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_rpc import ConfigEntryQuery


async def choose_token(request: ApiRequest, in_body: str, owner: NodeService | None) -> str:
    """Return the token for the catalog: that in the body if it may write the service or node, else the request's."""
    if not in_body:
        return request.own_token
    try:
        authz = await request.agent.access.authorizer(in_body)
        if owner is None:
            authz.require("node", "write", request.agent.config.node_name)
        else:
            authz.within(owner.namespace).require("service", "write", owner.service)
    except AccessDenied:
        return request.own_token
    return in_body


async def is_code_restricted(
    request: ApiRequest, authorizers: Sequence[Authorizer], parts: Sequence[ExpandedService]
) -> bool:
    """Return whether the cluster forbids tokens to register the code in their services; queried only if needed."""
    pairs = zip(authorizers, parts, strict=True)
    if all(authz.allowed("mesh", "write") or not code_of_proxy(part.service.proxy) for authz, part in pairs):
        return False
    args = DCSpecificRequest(datacenter=request.agent.config.datacenter)
    try:
        reply = await request.call("Operator.EnabledFeatures", args)
    except UnknownMethod:  # Servers that predate feature gates.
        return False
    return RESTRICT_PROXY_CODE in (reply.names or ())


async def require_tls_mode(request: ApiRequest, authz: Authorizer, service: NodeService) -> None:
    """Raise RpcError unless a token may register a proxy's `MutualTLSMode`; the servers are asked only if needed."""
    agent = request.agent
    existing = agent.local.registered.get(service_key(service))
    if is_newly_permissive(service, existing) and not authz.allowed("mesh", "write"):
        authz.require("service", "write", service.service)
        args = ConfigEntryQuery(kind=EntryKind.MESH, name="mesh", datacenter=agent.config.datacenter)
        require_permissive(authz, (await request.call("ConfigEntry.Get", args)).entry)


def authorize_service(
    agent: AgentContext, authz: Authorizer, part: ExpandedService, restricts_code: bool
) -> ExpandedService:
    """Return a service as it will be registered: marked if it has unprivileged code.

    Raises RpcError unless the token may write it, and also the service and checks that currently have its IDs.
    """
    service, existing = part.service, agent.local.registered.get(service_key(part.service))
    for name in (*service_names(service), *([existing.service] if existing is not None else ())):
        authz.require("service", "write", name)
    for check, _ in part.checks:
        require_check_id(agent, authz, check)
    code = code_of_proxy(service.proxy)
    if not code or authz.allowed("mesh", "write"):
        return part
    if restricts_code or service.kind in KEY_HOLDING_KINDS:
        require_mesh_write(authz, code)
    if existing is not None and code <= code_of_proxy(existing.proxy) and not is_marked(existing.proxy.config):
        return part
    return part._replace(service=mark_service(service))


def require_check_id(agent: AgentContext, authz: Authorizer, check: HealthCheck) -> None:
    """Raise RpcError if the ID of a new check belongs to a service, or to the node, that a token may not write."""

    def service_name(service_id: str) -> str:
        service = agent.local.services.get(ScopedID(service_id, check.namespace))
        return service.service if service is not None else ""

    existing = agent.local.checks.get(check_key(check))
    if existing is not None:
        require_check_owner(authz, existing, agent.config.node_name)
    require_reserved_id(authz, check, agent.config.node_name, service_name)
