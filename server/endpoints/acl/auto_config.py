"""AutoConfig: gives a client agent its configuration, certificate and ACL token in exchange for a JWT."""

import logging

import msgspec

from mesh.naming import AgentIdentity
from model.errors import ConnectDisabled, PermissionDenied, RpcError
from model.go.text import go_quote
from model.names import NodeName
from model.namespaces import DEFAULT_PARTITION
from model.structs.acl import ACLNodeIdentity, ACLToken
from model.structs.auto_config import AutoConfigRequest, AutoConfigResponse, AutoConfigTokens
from model.structs.catalog_rpc import DCSpecificRequest
from server.acl.login.assertions import require_assertions
from server.acl.login.errors import InvalidSettings, LoginRefused
from server.certificate_authority.authority import LeafIdentity
from server.endpoints.acl.tokens import create_token
from server.endpoints.acl.validation import normalize_node_identities
from server.endpoints.mesh import connect_ca
from server.query.context import Context
from server.query.registry import write
from server.state.acl import is_expired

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
    request = {"node": args.node, "segment": args.segment, "partition": args.partition}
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
    needs_token = acl is not None and acl.enabled and not _is_valid_token(context, args.consul_token)
    agent_identity = ACLNodeIdentity(node_name=args.node, datacenter=context.datacenter)
    if needs_token:
        normalize_node_identities([agent_identity], "token")  # Reject invalid names first.
    certificate = await context.ca.sign(args.csr, check, any_trust_domain=True) if args.csr else None
    if acl is not None and acl.enabled:
        secret = await _create_agent_token(context, agent_identity) if needs_token else args.consul_token
        acl = msgspec.structs.replace(acl, tokens=AutoConfigTokens(agent=secret))
        settings = msgspec.structs.replace(settings, acl=acl)
    log.info("configured an agent through auto_config: node=%s", args.node)
    return AutoConfigResponse(
        config=settings,
        ca_roots=connect_ca.roots(context, DCSpecificRequest(datacenter=context.datacenter), None),
        certificate=certificate,
        extra_ca_certificates=list(offer.roots),
    )


def _is_valid_token(context: Context, secret_id: str) -> bool:
    """Return whether an agent can keep its current token, which may have been deleted."""
    if secret_id and context.acl.remote_tokens is not None:
        return True  # It may belong to the primary datacenter.
    token = context.fsm.store.acl.token_by_secret(secret_id)
    return token is not None and not is_expired(token, context.now_nanoseconds())


async def _create_agent_token(context: Context, node_identity: ACLNodeIdentity) -> str:
    """Create a token that lets the agent act as its own node only; returns its secret."""
    description = f"Auto Config Token for Node {go_quote(node_identity.node_name)}"
    token = ACLToken(description=description, local=True, node_identities=[node_identity])
    return (await create_token(context, token)).secret_id
