"""JSON Web Tokens: the filter that verifies them, and conditions on their claims.

The filter lets every request pass and stores the claims of verified tokens, which access control then checks. So a
missing or invalid token matters only where an intention requires one.

It is in every chain with access control, and its configuration is a separate resource. If that were part of the
listener, the first intention that requires tokens would apply to open connections without the filter, and reject
callers with a valid token.
"""

import base64
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2
from jwt import PyJWK
from jwt.exceptions import PyJWTError

from mesh import naming
from mesh.computed_headers import Claim, Pattern, parse_pattern
from mesh.envoy.http.matchers import header_matcher
from mesh.envoy.messages import ADS, Message, duration, pack
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint
from mesh.snapshot.requests import HeaderMatch, JwtProvider, JwtRequirement
from model.go.durations import SECOND
from model.go.weak_decode import decode_ignoring_unknown
from model.structs.jwt import JSONWebKeySet, JWKSTLSCertTrustedCA, JWTProviderConfigEntry, RemoteJWKS

FILTER = "envoy.filters.http.jwt_authn"
REQUIREMENT = "tokens"
"""The requirement name with which gateway routes request token verification; other routes leave tokens untouched."""
CLAIM_ROUTES = (1, 29)
"""The first release whose filter can have the route chosen again."""
CLAIM_HEADERS = (1, 25)
"""The first release of Envoy that sets headers from claims."""
_NO_KEYS = json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "NothingUpMySleeveNobodyHasThePrivateKey0000"}]})
_WORDS = {"exact": "{}", "prefix": "{}[^ ]*", "suffix": "[^ ]*{}", "any": "[^ ]+"}
"""Expressions for a word that matches a pattern, by its kind."""


def _decode_entry(provider: JwtProvider) -> JWTProviderConfigEntry | None:
    return (
        decode_ignoring_unknown(JWTProviderConfigEntry, json.loads(provider.definition))
        if provider.definition
        else None
    )


def jwt_filter() -> dict[str, Any]:
    """Return the filter of a chain. Until its configuration arrives, it verifies no token."""
    nothing = pack(config_pb2.JwtAuthentication())
    source = {"config_source": ADS, "default_config": nothing, "type_urls": [nothing.type_url]}
    return {"name": FILTER, "config_discovery": source}


def jwt_authentication(
    providers: Sequence[JwtProvider], by_route: bool = False, validates: bool = False, everywhere: Collection[str] = ()
) -> Message:
    """Compose the configuration of the filter: for all requests, or `by_route` for those whose route requests it.

    Then other requests are verified only by the providers named in `everywhere`. If it `validates`, a request with a
    token that no provider accepts gets 401.
    """
    entries = {provider.name: entry for provider in providers if (entry := _decode_entry(provider)) is not None}
    usable = {name: entry for name, entry in entries.items() if _has_keys(entry)}
    message = config_pb2.JwtAuthentication(providers={name: _provider_message(entry) for name, entry in usable.items()})
    # Every pass removes the headers that a provider sets, so only the last one may remove the token too.
    last = {name: name for name in usable} if validates else {}
    for name, provider in list(message.providers.items()) if validates else ():
        if (provider.forward_payload_header or provider.claim_to_headers) and not provider.forward:
            last[name] = f"{name} (last)"
            message.providers[last[name]].CopyFrom(provider)
            message.providers[name].forward = True
    if by_route:
        message.requirement_map[REQUIREMENT].CopyFrom(config_pb2.JwtRequirement(**_requirement(list(usable), last)))
    if required := _requirement([name for name in usable if not by_route or name in everywhere], last):
        message.rules.add(match={"prefix": "/"}, requires=required)
    return message


def _requirement(providers: Sequence[str], last: Mapping[str, str]) -> dict[str, Any]:
    """`last` has the providers that validate the tokens of each, if any do."""
    requirements = [
        {"requires_any": {"requirements": [{"provider_name": name}, {"allow_missing_or_failed": {}}]}}
        for name in providers
    ]
    if last and providers:  # It comes last, as it stops at the first valid token.
        named = [{"provider_name": last[name]} for name in providers]
        requirements.append({"requires_any": {"requirements": [*named, {"allow_missing": {}}]}})
    return {"requires_all": {"requirements": requirements}} if len(requirements) > 1 else next(iter(requirements), {})


def match_route_claim(match: HeaderMatch) -> dict[str, Any]:
    """Translate a route's condition on a claim."""
    text = header_matcher(match).get("string_match")
    value = {"string_match": text} if text else {"present_match": True}
    keys = [{"key": key} for key in (_payload_key(match.provider), *match.claim)]
    return {"filter": FILTER, "path": keys, "value": {"list_match": {"one_of": value}} if match.is_list else value}


def route_by_claims(config: Message) -> None:
    """Make the filter have the route chosen again, once it has stored the claims."""
    for provider in config.providers.values():
        provider.clear_route_cache = True


def refuse_all_requests(config: Message) -> None:
    """Make the filter refuse every request, for an Envoy that would let callers forge the headers with claims."""
    config.Clear()
    config.providers["none"].local_jwks.inline_string = _NO_KEYS
    config.rules.add(match={"prefix": "/"}, requires={"provider_name": "none"})
    config.requirement_map[REQUIREMENT].provider_name = "none"


def verifying_route() -> Message:
    """Return the filter's settings for a route that requires tokens."""
    return config_pb2.PerRouteConfig(requirement_name=REQUIREMENT)


def _has_keys(entry: JWTProviderConfigEntry) -> bool:
    """Return whether any token can be valid. With invalid inline keys, Envoy would reject the whole listener."""
    keys = entry.json_web_key_set.local if entry.json_web_key_set is not None else None
    if keys is None or keys.filename:
        return True
    try:
        rows = json.loads(base64.b64decode(keys.jwks))["keys"]
        return any(map(_is_key, rows))
    except (ValueError, TypeError, KeyError):
        return False


def _is_key(row: Any) -> bool:
    try:
        PyJWK(row)
    except (PyJWTError, ValueError, TypeError, AttributeError, KeyError):
        return False
    return True


def _payload_key(provider: str) -> str:
    """Return the metadata key for the claims of a provider's token."""
    return f"jwt_payload_{provider}"


def _provider_message(entry: JWTProviderConfigEntry) -> Message:
    message = config_pb2.JwtProvider(
        issuer=entry.issuer,
        audiences=entry.audiences,
        payload_in_metadata=_payload_key(entry.name),
        clock_skew_seconds=entry.clock_skew_seconds,
    )
    for location in entry.locations or ():
        if location.header is not None:
            message.from_headers.add(name=location.header.name, value_prefix=location.header.value_prefix)
            message.forward = message.forward or location.header.forward
        if location.query_param is not None:
            message.from_params.append(location.query_param.name)
        if location.cookie is not None:
            message.from_cookies.append(location.cookie.name)
    if entry.forwarding is not None:
        message.forward_payload_header = entry.forwarding.header_name
        message.pad_forward_payload_header = entry.forwarding.pad_forward_payload_header
    for header, claim in (entry.claim_headers or {}).items():
        message.claim_to_headers.add(header_name=header, claim_name=claim)
    if entry.cache_config is not None:
        message.jwt_cache_config.jwt_cache_size = entry.cache_config.size
    keys = entry.json_web_key_set or JSONWebKeySet()
    if keys.remote is not None:
        message.remote_jwks.CopyFrom(_remote_keys(entry.name, keys.remote))
    elif keys.local is not None and keys.local.filename:
        message.local_jwks.filename = keys.local.filename
    elif keys.local is not None:
        message.local_jwks.inline_string = base64.b64decode(keys.local.jwks).decode("utf-8", "replace")
    return message


def _remote_keys(name: str, keys: RemoteJWKS) -> Message:
    message = config_pb2.RemoteJwks(
        http_uri={
            "uri": keys.uri,
            "cluster": naming.jwks_cluster(name),
            "timeout": duration((keys.request_timeout_ms or 1000) / 1000),
        }
    )
    if keys.cache_duration:
        message.cache_duration.CopyFrom(duration(keys.cache_duration / SECOND))
    # Keys are fetched before the first request; the listener may open before they arrive.
    message.async_fetch.SetInParent()
    message.async_fetch.fast_listener = keys.fetch_asynchronously
    if keys.retry_policy is not None:
        message.retry_policy.num_retries.value = keys.retry_policy.num_retries
        backoff = keys.retry_policy.retry_policy_back_off
        if backoff is not None:
            base = (backoff.base_interval or SECOND) / SECOND
            message.retry_policy.retry_back_off.base_interval.CopyFrom(duration(base))
            if backoff.max_interval:
                message.retry_policy.retry_back_off.max_interval.CopyFrom(duration(backoff.max_interval / SECOND))
    return message


def key_clusters(providers: Sequence[JwtProvider]) -> Iterator[Cluster]:
    """Yield the clusters from which proxies fetch keys."""
    for provider in providers:
        entry = _decode_entry(provider)
        keys = entry.json_web_key_set.remote if entry is not None and entry.json_web_key_set is not None else None
        if keys is None:
            continue
        split = urlsplit(keys.uri)
        secure = split.scheme == "https"
        host = split.hostname or ""
        cluster = keys.jwks_cluster
        certificates = cluster.tls_certificates if cluster is not None else None
        trusted = certificates.trusted_ca if certificates is not None else None
        timeout = (cluster.connect_timeout if cluster is not None else 0) / SECOND
        dns_type = cluster.discovery_type if cluster is not None else ""
        yield Cluster(
            naming.jwks_cluster(provider.name),
            discovery="logical-dns" if dns_type == "LOGICAL_DNS" else "strict-dns",
            endpoints=(Endpoint(host, split.port or (443 if secure else 80)),),
            tls=_key_server_tls(host, trusted) if secure else None,
            connect_timeout=timeout or 5.0,
        )


def _key_server_tls(host: str, trusted: JWKSTLSCertTrustedCA | None) -> ClientTls:
    """Return the TLS settings for the key server; without a configured CA, the system's CAs are trusted."""
    if trusted is None:
        return ClientTls(host, mesh=False, system_roots=True)
    return ClientTls(
        host,
        mesh=False,
        ca_file=trusted.filename,
        ca_text=trusted.inline_string or (trusted.inline_bytes or b"").decode("ascii", "replace"),
        ca_variable=trusted.environment_variable,
    )


def require_any_token(requirements: Sequence[JwtRequirement], outer: Sequence[JwtRequirement] = ()) -> dict[str, Any]:
    """Return the condition that a request has a valid token of one of the providers, with the required claims.

    If `outer` names its provider too, the same token must meet one of those requirements.
    """
    options = [
        _require_token(JwtRequirement(own.provider, (*own.claims, *claims)))
        for own in requirements
        for claims in [item.claims for item in outer if item.provider == own.provider] or [()]
    ]
    return options[0] if len(options) == 1 else {"or_rules": {"rules": options}}


def match_token(provider: str) -> dict[str, Any]:
    """Return the condition that a request has a valid token of a provider."""
    return match_metadata(provider, (), {"present_match": True})


def _require_token(requirement: JwtRequirement) -> dict[str, Any]:
    claims = [_match_claim(requirement.provider, path, value) for path, value in requirement.claims]
    return {"and_rules": {"rules": [match_token(requirement.provider), *claims]}}


def _match_claim(provider: str, path: Sequence[str], value: str) -> dict[str, Any]:
    """Match a claim that is the string, or a list that contains it."""
    text = {"string_match": {"exact": value}}
    forms = (text, {"list_match": {"one_of": text}})
    return {"or_rules": {"rules": [match_metadata(provider, path, form) for form in forms]}}  # `or_match` needs 1.29.


def match_claim_patterns(claim: Claim) -> dict[str, Any]:
    """Return the condition that a valid token has a claim that matches one of the patterns."""
    forms: list[dict[str, Any]] = []
    for pattern in map(parse_pattern, claim.values):
        text = {"string_match": match_string(pattern)}
        forms.append({"list_match": {"one_of": text}})
        if not claim.split:
            forms.append(text)
        elif pattern != ("exact", "") and " " not in pattern.text:
            word = _WORDS[pattern.kind].format(re.escape(pattern.text))
            forms.append({"string_match": {"safe_regex": {"regex": f"(?s)(?:.* )?{word}(?: .*)?"}}})
    return {"or_rules": {"rules": [match_metadata(claim.provider, claim.path, form) for form in forms]}}


def match_string(pattern: Pattern) -> dict[str, Any]:
    """Translate a pattern."""
    if pattern.kind == "any":
        return {"safe_regex": {"regex": "(?s).+"}}
    return {pattern.kind: pattern.text}


def match_metadata(provider: str, path: Sequence[str], value: dict[str, Any]) -> dict[str, Any]:
    """Return the condition on a claim of the valid token of a provider."""
    keys = [{"key": key} for key in (_payload_key(provider), *path)]
    return {"sourced_metadata": {"metadata_matcher": {"filter": FILTER, "path": keys, "value": value}}}
