"""AutoConfig: gives a client agent its configuration, certificate and ACL token in exchange for a JWT."""

import logging

import msgspec

from mesh.naming import AgentIdentity
from model.acl.hashes import token_hash
from model.commands import CommandType
from model.errors import ACLNotFound, ConnectDisabled, PermissionDenied, RpcError
from model.go.text import go_quote
from model.go.time import GoTime
from model.names import NodeName
from model.namespaces import DEFAULT_PARTITION
from model.structs.acl import ACLNodeIdentity, ACLToken, ACLTokenBatchSetRequest
from model.structs.auto_config import AutoConfigRequest, AutoConfigResponse, AutoConfigTokens
from model.structs.catalog_rpc import DCSpecificRequest
from server.acl.login.assertions import require_assertions
from server.acl.login.errors import InvalidSettings, LoginRefused
from server.certificate_authority.authority import LeafIdentity
from server.endpoints.acl.validation import generate_id
from server.endpoints.mesh import connect_ca
from server.query.context import Context
from server.query.registry import write
from server.query.writes import propose

log = logging.getLogger("lictor.auto_config")

DISABLED = "Auto Config is disabled"


@write("AutoConfig.InitialConfiguration")
async def initial_configuration(context: Context, args: AutoConfigRequest) -> AutoConfigResponse:
    """Return what an agent needs to join, if its JWT allows it to be the requested node."""
    offer = context.auto_config
    if offer is None:
        raise RpcError(DISABLED)
    if not context.connect_enabled:
        raise ConnectDisabled()
    if not args.node:
        raise RpcError("rpc: the request names no node")
    if args.partition not in ("", DEFAULT_PARTITION):
        raise RpcError("partitions belong to Consul Enterprise")
    request = {"node": args.node, "segment": args.segment, "partition": DEFAULT_PARTITION}
    try:
        identity = await context.credentials.verify(offer.method, args.jwt)
        require_assertions(offer.assertions, identity, request)
    except (LoginRefused, InvalidSettings) as error:
        log.warning("refused to configure an agent through auto_config: node=%s error=%s", args.node[:256], error)
        raise PermissionDenied(f"Failed JWT authorization: {error}") from None

    def check(agent_identity: LeafIdentity) -> None:
        if not isinstance(agent_identity, AgentIdentity) or NodeName(agent_identity.node) != NodeName(args.node):
            raise RpcError(f"the certificate request is not for the agent of node {args.node}")

    settings, gossip = offer.settings(), None
    if settings.gossip is not None and not args.no_gossip:
        gossip = msgspec.structs.replace(settings.gossip, retry_join=context.join_addresses(args.segment))
    settings = msgspec.structs.replace(settings, node_name=args.node, gossip=gossip)
    acl = settings.acl
    certificate = await context.ca.sign(args.csr, check, any_trust_domain=True) if args.csr else None
    if acl is not None and acl.enabled:
        secret = args.consul_token
        if not await _is_agent_token(context, secret, args.node):
            secret = await _create_agent_token(context, args.node)
        acl = msgspec.structs.replace(acl, tokens=AutoConfigTokens(agent=secret))
        settings = msgspec.structs.replace(settings, acl=acl)
    log.info("configured an agent through auto_config: node=%s", args.node)
    return AutoConfigResponse(
        config=settings,
        ca_roots=connect_ca.roots(context, DCSpecificRequest(datacenter=context.datacenter), None),
        certificate=certificate,
        extra_ca_certificates=list(offer.roots),
    )


async def _is_agent_token(context: Context, secret: str, node: str) -> bool:
    """Return whether an agent can keep its current token, which may have been deleted, or be for another node."""
    if not secret:
        return False
    await context.acl.prepare(secret)
    try:
        return context.acl.authorizer(secret).allowed("node", "write", node)
    except ACLNotFound:
        return False


async def _create_agent_token(context: Context, node: str) -> str:
    """Create a token that lets the agent act as its own node only; returns its secret.

    Unlike the node identities of the API, this one may have dots and capitals. `require_assertions` has checked it.
    """
    acl = context.fsm.store.acl
    token = ACLToken(
        accessor_id=generate_id(context, acl.tokens),
        secret_id=generate_id(context, acl.tokens_by_secret),
        description=f"Auto Config Token for Node {go_quote(node)}",
        local=True,
        node_identities=[ACLNodeIdentity(node_name=node, datacenter=context.datacenter)],
        create_time=GoTime.from_unix_nanoseconds(context.now_nanoseconds()),
    )
    token = msgspec.structs.replace(token, hash=token_hash(token))
    await propose(context, CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token]), [token])
    return token.secret_id
