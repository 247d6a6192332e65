"""AutoEncrypt: issues the first certificate of a client agent."""

from mesh.naming import AgentIdentity
from model.errors import ConnectDisabled, RpcError
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CASignRequest, SignedResponse
from server.certificate_authority.authority import LeafIdentity
from server.endpoints.mesh import connect_ca
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import write

NOT_ALLOWED = "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint"


@write("AutoEncrypt.Sign")
async def sign(context: Context, args: CASignRequest) -> SignedResponse:
    """Issue a certificate for a client agent, with the roots that it is to trust."""
    offer = context.auto_encrypt
    if offer is None:
        raise RpcError(NOT_ALLOWED)
    if not context.connect_enabled:
        raise ConnectDisabled()
    authz = authorizer(context, args)

    def check(identity: LeafIdentity) -> None:
        if not isinstance(identity, AgentIdentity):
            raise RpcError("SPIFFE ID in CSR must be an agent ID")
        authz.require("node", "write", identity.node)

    # A new agent cannot know the trust domain.
    issued = await context.ca.sign(args.csr, check, any_trust_domain=True, account=authz.account)
    return SignedResponse(
        connect_ca_roots=connect_ca.roots(context, DCSpecificRequest(datacenter=context.datacenter), None),
        issued_cert=issued,
        manual_ca_roots=list(offer.roots),
        verify_server_hostname=offer.verify_server_hostname,
    )
