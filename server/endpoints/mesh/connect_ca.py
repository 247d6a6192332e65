"""ConnectCA: roots, configuration, and signing."""

import msgspec

from mesh.naming import AgentIdentity, GatewayIdentity, ServiceIdentity
from model.errors import RpcError
from model.namespaces import stored
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CAConfiguration, CARequest, CARoot, CASignRequest, IndexedCARoots, IssuedCert
from server.certificate_authority.authority import LeafIdentity
from server.certificate_authority.providers import redact_config, sends_cloud_identity_elsewhere
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write


@read("ConnectCA.Roots")
def roots(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedCARoots:
    """Return all roots; keys never leave the servers."""
    ca = context.fsm.store.connect_ca
    rows, index = ca.list_roots(watch)
    active = ca.active_root()
    return IndexedCARoots(
        active_root_id=active.id if active else "",
        trust_domain=context.ca.trust_domain,
        roots=list(map(hide_keys, rows)),
        index=max(index, ca.config.modify_index if ca.config else 0),
    )


def hide_keys(root: CARoot) -> CARoot:
    """Return a root without the key that Consul may have stored in it."""
    return msgspec.structs.replace(root, signing_key="", signing_cert="")


@read("ConnectCA.ConfigurationGet")
def configuration(context: Context, args: DCSpecificRequest, watch: Watch | None) -> CAConfiguration:
    """Return the configuration, without the secrets of an external provider."""
    authorizer(context, args).require("operator", "write")
    # A secondary datacenter stores the agent's settings only with its first intermediate certificate.
    return redact_config(context.fsm.store.connect_ca.config or context.ca.first_config(""))


@write("ConnectCA.ConfigurationSet")
async def configure(context: Context, args: CARequest) -> None:
    """Change the configuration."""
    authz = authorizer(context, args)
    authz.require("operator", "write")
    if args.config is None:
        raise RpcError("missing CA configuration")
    current = context.fsm.store.connect_ca.config
    if args.config.state and (current is None or args.config.state != current.state):
        raise RpcError("Provider State is read-only. It must be omitted or identical to the current value")
    try:
        reveals_identity = sends_cloud_identity_elsewhere(args.config, current)
    except RpcError as error:
        raise error.prefixed("error configuring provider: ") from None
    if reveals_identity:  # It may open more than this cluster.
        authz.require("acl", "write")
    await context.ca.configure(args.config)


@write("ConnectCA.Sign")
async def sign(context: Context, args: CASignRequest) -> IssuedCert:
    """Issue a leaf certificate, which also names the token's service account if it has one."""
    authz = authorizer(context, args)

    def check(identity: LeafIdentity) -> None:
        if isinstance(identity, ServiceIdentity):
            authz.within(stored(identity.namespace)).require("service", "write", identity.service)
        elif isinstance(identity, AgentIdentity):
            authz.require("node", "write", identity.node)
        elif isinstance(identity, GatewayIdentity):
            authz.require("mesh", "write")
        else:
            authz.require("acl", "write")  # The servers have a token of their own, which may do everything.

    return await context.ca.sign(args.csr, check, account=authz.account)


@write("ConnectCA.SignIntermediate")
async def sign_intermediate(context: Context, args: CASignRequest) -> str:
    """Sign the intermediate certificate of a secondary datacenter."""
    authorizer(context, args).require("operator", "write")
    return await context.ca.sign_intermediate(args.csr)
