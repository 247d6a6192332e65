"""ConnectCA: SPIFFE's bundles and JWT-SVIDs. Public keys need no token, like the roots."""

import asyncio
import contextlib

import msgspec

from eventloop.imports import import_in_thread
from mesh.naming import ServiceIdentity
from model.errors import PermissionDenied, RpcError
from model.go.durations import SECOND
from model.go.time import GoTime
from model.namespaces import spelled
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_entries import TrustDomainConfigEntry
from model.structs.connect import (
    IndexedJWTKeys,
    IndexedSpiffeBundle,
    IndexedSpiffeBundles,
    IndexedTrustDomains,
    JWTKeyRequest,
    JWTKeyStatus,
    JWTSignRequest,
    SpiffeBundle,
    TrustDomainStatus,
)
from server.certificate_authority.builtin import NOT_INITIALIZED
from server.query.authorizer import authorizer, scope
from server.query.context import Context
from server.query.registry import follow_up, read, write
from server.spiffe.rows import diagnose_bundle, list_trust_domains, read_bundle, read_jwt_keys

MAX_TRUST_DOMAINS = 50
FIRST_KEY_TIMEOUT = 10.0
_KEYS_MODULE = "server.spiffe.jwt_keys"


@read("ConnectCA.Bundle")
def own_bundle(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedSpiffeBundle:
    """Return the bundle of this mesh."""
    store = context.fsm.store
    (roots, roots_index), (keys, keys_index) = store.connect_ca.list_roots(watch), read_jwt_keys(store, watch)
    if not roots or store.connect_ca.config is None:
        raise RpcError(NOT_INITIALIZED)
    bundle = SpiffeBundle(
        trust_domain=context.ca.trust_domain,
        roots=[root.root_cert for root in roots],
        jwt_keys=[key.public_key or {} for key in keys],
    )
    index = max(roots_index, keys_index, store.connect_ca.config.modify_index)
    return IndexedSpiffeBundle(bundle=bundle, issuer=context.ca.jwt_issuer, index=index)


@follow_up("ConnectCA.Bundle")
async def add_first_key(context: Context, args: DCSpecificRequest, reply: IndexedSpiffeBundle) -> IndexedSpiffeBundle:
    """Verifiers cache a bundle, so the first that is read needs the key. The roots are useful even without."""
    if not reply.bundle.jwt_keys:
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(FIRST_KEY_TIMEOUT):
                await context.call("ConnectCA.CreateJWTKey", JWTKeyRequest(datacenter=context.datacenter))
                while not (fresh := own_bundle(context, args, watch := Watch())).bundle.jwt_keys:
                    await watch.until_fired(context.fsm.store.watches)
                return msgspec.structs.replace(reply, bundle=fresh.bundle, issuer=fresh.issuer, index=fresh.index)
    return reply


@write("ConnectCA.CreateJWTKey")
async def create_key(context: Context, args: JWTKeyRequest) -> None:
    """Create the first key, unless it exists."""
    await import_in_thread(_KEYS_MODULE)
    from server.spiffe.jwt_keys import ensure_keys

    await ensure_keys(context)


@write("ConnectCA.RotateJWTKey")
async def rotate(context: Context, args: JWTKeyRequest) -> JWTKeyStatus:
    """Publish a new key."""
    authorizer(context, args).require("operator", "write")
    await import_in_thread(_KEYS_MODULE)
    from server.spiffe.jwt_keys import rotate_key

    key = await rotate_key(context, None if args.delay is None else args.delay // SECOND, args.revoke)
    return JWTKeyStatus(id=key.id, signs_from=GoTime.from_unix(key.signs_from))


@read("ConnectCA.JWTKeys")
def private_keys(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedJWTKeys:
    """Return the keys for another datacenter, which gets its intermediate CA with the same permission."""
    authorizer(context, args).require("operator", "write")
    keys, index = read_jwt_keys(context.fsm.store, watch)
    return IndexedJWTKeys(keys=keys, index=index)


@write("ConnectCA.SignJWT")
async def sign(context: Context, args: JWTSignRequest) -> str:
    """Issue a JWT-SVID to whoever may have the service's certificate."""
    namespace, authz = scope(context, args, spelled(args.namespace))
    authz.require("service", "write", args.service)
    if authz.account:
        raise PermissionDenied("the token is that of a Kubernetes account, which a JWT-SVID cannot name")
    context.fsm.store.namespaces.require_writable(namespace)
    if not context.ca.trust_domain:
        raise RpcError(NOT_INITIALIZED)
    await import_in_thread(_KEYS_MODULE)
    from server.spiffe.jwt_keys import sign_jwt

    identity = ServiceIdentity(context.ca.trust_domain, spelled(namespace), context.datacenter, args.service)
    return await sign_jwt(context, identity, args.audiences or [])


@read("ConnectCA.FederatedBundles")
def federated_bundles(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedSpiffeBundles:
    """Return the bundles of the other trust domains."""
    entries, index = list_trust_domains(context.fsm.store, watch)
    foreign = (entry for entry in entries if entry.name != context.ca.trust_domain.lower())
    return IndexedSpiffeBundles(bundles=[read_bundle(context.fsm.store, item).bundle for item in foreign], index=index)


@read("ConnectCA.TrustDomains")
def trust_domains(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedTrustDomains:
    """Return the state of their bundles."""
    authorizer(context, args).require("mesh", "read")
    entries, index = list_trust_domains(context.fsm.store, watch)
    return IndexedTrustDomains(trust_domains=[_describe(context, entry) for entry in entries], index=index)


def _describe(context: Context, entry: TrustDomainConfigEntry) -> TrustDomainStatus:
    row = diagnose_bundle(context.fsm.store, entry, context.now_nanoseconds() // SECOND)
    return TrustDomainStatus(
        name=entry.name,
        url=entry.url,
        roots=len(row.bundle.roots or ()),
        jwt_keys=len(row.bundle.jwt_keys or ()),
        changed_at=GoTime.from_unix(row.changed_at) if row.changed_at else None,
        failing_since=GoTime.from_unix(row.failing_since) if row.failing_since else None,
        error=row.error,
    )


def check_trust_domain(context: Context, entry: TrustDomainConfigEntry) -> None:
    """Raise RpcError for an entry that this cluster cannot have."""
    if entry.name == context.ca.trust_domain.lower():
        raise RpcError(f"Name: {entry.name} is this mesh's own trust domain")
    if sum(other.name != entry.name for other in list_trust_domains(context.fsm.store)[0]) >= MAX_TRUST_DOMAINS:
        raise RpcError(f"there are already {MAX_TRUST_DOMAINS} trust domains: remove some first")
