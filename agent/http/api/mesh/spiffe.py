"""/v1/connect: SPIFFE's bundle endpoint, OpenID discovery for JWT-SVIDs, their keys, and federated trust domains."""

from typing import Any

import msgspec

from agent.http.descriptions import READ, WRITE, Operation
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from eventloop.imports import import_in_thread
from mesh.naming import TOP_LEVEL_DOMAIN
from model.errors import InvalidKeyDelay, UnknownMethod
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import IndexedSpiffeBundle, JWTKeyRequest, JWTKeyStatus, TrustDomainStatus

_KEY_SET = {"keys": list[dict[str, Any]]}
_BUNDLE = {**_KEY_SET, "spiffe_sequence": int, "spiffe_refresh_hint": int}


async def _read_public(request: ApiRequest, method: str) -> Any:
    """Read from the agent's cache: at a published route, a request must neither block nor load the servers."""
    config = request.agent.config
    args = DCSpecificRequest(datacenter=config.datacenter, allow_stale=True)
    return (await request.agent.cache.fresh(method, args, config.default_query_time, config.max_query_time)).reply


async def _read_bundle(request: ApiRequest) -> IndexedSpiffeBundle:
    await import_in_thread("mesh.spiffe.jwt_svids")
    reply: IndexedSpiffeBundle = await _read_public(request, "ConnectCA.Bundle")
    return reply


async def is_foreign_domain(request: ApiRequest, trust_domain: str) -> bool:
    """Return whether a trust domain is not ours. Raises RpcError.

    As in Consul, any domain below `.consul` counts as ours, but only while no other is federated.
    """
    if not trust_domain.endswith(f".{TOP_LEVEL_DOMAIN}"):
        return True
    if trust_domain == (await _read_public(request, "ConnectCA.Roots")).trust_domain.lower():
        return False  # The refusal of older servers below is not cached.
    try:
        reply = await _read_public(request, "ConnectCA.FederatedBundles")
    except UnknownMethod:
        return False
    return bool(reply.bundles)


@route("GET", "/v1/connect/ca/bundle", Operation(answer=_BUNDLE))
async def bundle(request: ApiRequest) -> ApiResponse:
    """The mesh's roots and JWT keys as a SPIFFE bundle. Needs no token."""
    reply = await _read_bundle(request)
    from mesh.spiffe.bundles import BundleError, compose_bundle_document

    try:
        return request.json(compose_bundle_document(reply.bundle, reply.index))
    except BundleError as error:
        raise HttpError(500, f"A SPIFFE bundle cannot hold the mesh's root: {error}") from None


@route(
    "GET",
    "/v1/connect/oidc/.well-known/openid-configuration",
    Operation(answer=dict[str, Any], statuses={404: "The CA's configuration has no JWTIssuer."}),
)
async def openid_configuration(request: ApiRequest) -> ApiResponse:
    """OpenID discovery for the issuer of JWT-SVIDs. Needs no token."""
    issuer = (await _read_bundle(request)).issuer
    from mesh.spiffe.jwt_svids import ALGORITHM

    if not issuer:
        raise HttpError(404, "Discovery needs JWTIssuer in the CA's configuration: see `lictor connect ca set-config`")
    return request.json(
        {
            "issuer": issuer,
            "jwks_uri": f"{issuer.removesuffix('/')}/keys",
            "authorization_endpoint": "",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [ALGORITHM],
            "claims_supported": ["sub", "aud", "exp", "iat", "iss"],
        }
    )


@route("GET", "/v1/connect/oidc/keys", Operation(answer=_KEY_SET))
async def openid_keys(request: ApiRequest) -> ApiResponse:
    """The public keys of JWT-SVIDs, for verifiers of OpenID. Needs no token."""
    reply = await _read_bundle(request)
    from mesh.spiffe.bundles import compose_key_set
    from mesh.spiffe.jwt_svids import ALGORITHM

    return request.json(compose_key_set(reply.bundle, use="sig", alg=ALGORITHM))


@route("PUT", "/v1/connect/ca/rotate-jwt-key", Operation(query=WRITE, body=JWTKeyRequest, answer=JWTKeyStatus))
async def rotate_jwt_key(request: ApiRequest) -> Any:
    """Publish a new key for JWT-SVIDs, which signs after `Delay`, by default a day. `Revoke` replaces all at once."""
    args = await request.body(JWTKeyRequest, style="agent", may_be_empty=True)
    args = msgspec.structs.replace(args, datacenter=request.datacenter)
    try:
        return await request.call("ConnectCA.RotateJWTKey", args)
    except InvalidKeyDelay as error:
        raise HttpError(400, error.text) from None


@route("GET", "/v1/connect/ca/trust-domains", Operation(query=READ, answer=list[TrustDomainStatus]))
async def trust_domains(request: ApiRequest) -> ApiResponse:
    """The federated trust domains, with the state of their bundles."""
    reply = await request.call("ConnectCA.TrustDomains", DCSpecificRequest(**request.query_options()))
    return request.json(reply.trust_domains or [], reply)
