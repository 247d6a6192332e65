"""Translates the rules of a RequestAuthentication into JWT providers."""

import base64

from jwt import PyJWKSet
from jwt.exceptions import PyJWTError
from msgspec.structs import replace

from mesh.documents.document import Fields
from mesh.entries.jwt_providers import DEFAULT_LOCATIONS, is_http_url, normalize_provider
from model.errors import RpcError
from model.go.durations import SECOND
from model.kinds import EntryKind
from model.structs.jwt import (
    DISCOVERY_PATH,
    JSONWebKeySet,
    JWTForwardingConfig,
    JWTLocation,
    JWTLocationCookie,
    JWTLocationHeader,
    JWTLocationQueryParam,
    JWTProviderConfigEntry,
    LocalJWKS,
    RemoteJWKS,
)

_KEYS_TIMEOUT = 5 * SECOND


def read_provider(rule: Fields, name: str) -> JWTProviderConfigEntry:
    """Return the provider for one of `jwtRules`. Raises DocumentRefused."""
    issuer = rule.required("issuer")
    forwards = rule.flag("forwardOriginalToken")
    locations = [
        JWTLocation(header=JWTLocationHeader(name=item.required("name"), value_prefix=item.string("prefix")))
        for item in rule.objects("fromHeaders")
    ]
    locations += [JWTLocation(query_param=JWTLocationQueryParam(name=item)) for item in rule.strings("fromParams")]
    locations += [JWTLocation(cookie=JWTLocationCookie(name=item)) for item in rule.strings("fromCookies")]
    if forwards:  # Consul and releases before 0.8 know it only as a setting of headers.
        locations = [
            item if item.header is None else JWTLocation(header=replace(item.header, forward=True))
            for item in locations or DEFAULT_LOCATIONS
        ]
    payload = rule.string("outputPayloadToHeader")
    claims = {item.required("header"): item.required("claim") for item in rule.objects("outputClaimToHeaders")}
    if isinstance(keys := rule.peek("jwks"), str) and keys and not _has_keys(keys):
        if header := payload or next(iter(claims), ""):
            # Agents before 0.8 leave such a provider out, and so would not remove its header from requests.
            rule.document.reject(rule.path_of("jwks"), f"has no valid key, and callers could forge the header {header}")
        else:
            reason = "is not a JSON Web Key Set with a valid key"
            rule.document.reject(rule.path_of("jwks"), reason, f"{reason}, so the issuer's tokens are invalid")
    provider = JWTProviderConfigEntry(
        kind=EntryKind.JWT_PROVIDER,
        name=name,
        issuer=issuer,
        audiences=rule.strings("audiences") or None,
        claim_headers=claims or None,
        forward_token=forwards and all(item.header is None for item in locations),
        locations=locations or None,
        json_web_key_set=_read_keys(rule, issuer),
        forwarding=JWTForwardingConfig(header_name=payload) if payload else None,
    )
    try:
        normalize_provider(provider)
    except RpcError as error:
        raise rule.refuse("", f"generates an invalid jwt-provider: {error.text}") from None
    return provider


def _has_keys(text: str) -> bool:
    try:
        PyJWKSet.from_json(text)
    except (PyJWTError, ValueError, TypeError, AttributeError, KeyError, RecursionError):
        return False
    return True


def _read_keys(rule: Fields, issuer: str) -> JSONWebKeySet:
    local = rule.string("jwks")
    if local:
        rule.report_unsupported("has no effect together with jwks", "jwksUri", "jwks_uri", "timeout")
        return JSONWebKeySet(local=LocalJWKS(jwks=base64.b64encode(local.encode("utf-8", "replace")).decode()))
    timeout = rule.duration("timeout") or _KEYS_TIMEOUT
    uri = rule.string("jwksUri") or rule.string("jwks_uri")
    if not uri and (not is_http_url(issuer) or "?" in issuer or "#" in issuer):
        raise rule.refuse("jwksUri", "is required, unless jwks has the keys or the issuer is a URL")
    uri = uri or issuer.rstrip("/") + DISCOVERY_PATH
    return JSONWebKeySet(remote=RemoteJWKS(uri=uri, request_timeout_ms=timeout // 1_000_000))
