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
from collections.abc import Collection, Iterator, Sequence
from typing import Any
from urllib.parse import urlsplit

from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2
from jwt import PyJWK
from jwt.exceptions import PyJWTError
from msgspec.structs import replace

from mesh import naming
from mesh.computed_headers import Claim, Pattern, parse_pattern
from mesh.entries.jwt_providers import DEFAULT_LOCATIONS, cache_duration
from mesh.envoy.http.matchers import header_matcher
from mesh.envoy.messages import ADS, Message, duration, pack
from mesh.policies.authorization import JwtProvider
from mesh.requests import HeaderMatch, JwtRequirement
from mesh.snapshot.parts import ClientTls, Cluster, Endpoint
from model.go.durations import SECOND
from model.go.weak_decode import decode_ignoring_unknown
from model.structs.jwt import (
    JSONWebKeySet,
    JWKSTLSCertTrustedCA,
    JWTLocation,
    JWTProviderConfigEntry,
    LocalJWKS,
    RemoteJWKS,
)

FILTER = "envoy.filters.http.jwt_authn"
REQUIREMENT = "tokens"
"""The requirement name with which gateway routes request token verification; other routes leave tokens untouched."""
CLAIM_ROUTES = (1, 29)
"""The first release whose filter can have the route chosen again."""
CLAIM_HEADERS = (1, 25)
"""The first release of Envoy that sets headers from claims."""
_NO_KEYS = json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "NothingUpMySleeveNobodyHasThePrivateKey0000"}]})
_KEYS_TIMEOUT = 15.0
"""Default seconds for fetching keys."""
_EXACT_CLOCK_SKEW = 60
"""The seconds by which Consul's proxies let a token be early or late, whatever its provider says."""
_ALLOW_INVALID = "allow_missing_or_failed"
_PREFLIGHT = {
    "prefix": "/",
    "headers": [
        {"name": ":method", "string_match": {"exact": "OPTIONS"}},
        *({"name": name, "present_match": True} for name in ("origin", "access-control-request-method")),
    ],
}
_WORDS = {"exact": "{}", "prefix": "{}[^ ]*", "suffix": "[^ ]*{}", "any": "[^ ]+"}
"""Expressions for a word that matches a pattern, by its kind."""
_LOOSE_JSON = re.compile(
    r"""["](?:[^"\\]|\\.)*+"?|'(?P<quoted>[^'"\\]*+)'|\b(?P<bare>\w++)(?=\s*+:)|(?P<comma>,)(?=\s*+[]}])"""
)
"""Strings, and the forms that Envoy reads beyond JSON: single quotes, keys without quotes, and final commas."""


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
    token that no provider accepts gets 401, unless it is a CORS preflight.
    """
    entries = {provider.name: entry for provider in providers if (entry := _decode_entry(provider)) is not None}
    message = config_pb2.JwtAuthentication(providers={name: _provider_message(item) for name, item in entries.items()})
    # Every pass removes the headers that a provider sets, so only the last one may remove the token too.
    last = {name: name for name in entries} if validates else {}
    for name, provider in list(message.providers.items()) if validates else ():
        if (provider.forward_payload_header or provider.claim_to_headers) and not provider.forward:
            last[name] = f"{name} (last)"
            message.providers[last[name]].CopyFrom(provider)
            message.providers[name].forward = True

    def requirement(names: Sequence[str], otherwise: str = "allow_missing") -> dict[str, Any]:
        passes = [_any_provider([name], _ALLOW_INVALID) for name in names]
        if validates and names:  # The last pass stops at the first provider whose tokens are valid.
            locations = _add_location_providers(message, [entries[name] for name in names])
            passes[:0] = [_any_provider(group, otherwise) for group in locations]
            passes.append(_any_provider([last[name] for name in names], otherwise))
        return {"requires_all": {"requirements": passes}} if len(passes) > 1 else next(iter(passes), {})

    if by_route:
        message.requirement_map[REQUIREMENT].CopyFrom(config_pb2.JwtRequirement(**requirement(list(entries))))
    if names := [name for name in entries if not by_route or name in everywhere]:
        if validates:  # `bypass_cors_preflight` would let callers forge the headers with claims.
            message.rules.add(match=_PREFLIGHT, requires=requirement(names, _ALLOW_INVALID))
            _refuse_repeated_parameters(message, [entries[name] for name in names])
        message.rules.add(match={"prefix": "/"}, requires=requirement(names))
    return message


def _any_provider(names: Sequence[str], otherwise: str) -> dict[str, Any]:
    return {"requires_any": {"requirements": [*({"provider_name": name} for name in names), {otherwise: {}}]}}


def _add_location_providers(message: Message, entries: Sequence[JWTProviderConfigEntry]) -> list[list[str]]:
    """Add copies of providers that read one location each and change no request; return their names by location.

    Without them, a valid token would let a forged one pass in a location that only other providers read.
    """
    readers: dict[str, dict[int, list[JWTLocation]]] = {}
    for number, entry in enumerate(entries):
        for location in entry.locations or DEFAULT_LOCATIONS:
            readers.setdefault(_describe_location(location), {}).setdefault(number, []).append(location)
    if all(len(by_entry) == len(entries) for by_entry in readers.values()):
        return []
    groups: dict[str, list[str]] = {}
    for place, by_entry in readers.items():
        for number, locations in by_entry.items():
            copy = replace(
                entries[number], locations=locations, forward_token=True, forwarding=None, claim_headers=None
            )
            name = f"{copy.name} ({place})"
            message.providers[name].CopyFrom(_provider_message(copy))
            groups.setdefault(place, []).append(name)
    return list(groups.values())


def _refuse_repeated_parameters(message: Message, entries: Sequence[JWTProviderConfigEntry]) -> None:
    """Add rules that refuse a token's parameter if it is repeated: Envoy verifies only the first value."""
    locations = (item for entry in entries for item in entry.locations or DEFAULT_LOCATIONS)
    for name in sorted({re.escape(item.query_param.name) for item in locations if item.query_param is not None}):
        repeated = {"safe_regex": {"regex": rf"\C*[?&]{name}([=&]\C*)?&{name}=\C*"}}
        match = {"prefix": "/", "headers": [{"name": ":path", "string_match": repeated}]}
        message.providers["(none)"].local_jwks.inline_string = _NO_KEYS
        message.rules.add(match=match, requires={"provider_name": "(none)"})


def _describe_location(location: JWTLocation) -> str:
    if location.header is not None:
        return f"header {location.header.name.lower()}"
    if location.query_param is not None:
        return f"parameter {location.query_param.name}"
    return f"cookie {location.cookie.name}" if location.cookie is not None else ""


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


def limit_clock_skew(config: Message, providers: Collection[str]) -> None:
    """Make the filter accept no token of some providers for longer than Consul does."""
    keys = set(map(_payload_key, providers))  # The copies of a provider have other names, but its key.
    for provider in config.providers.values():
        if provider.payload_in_metadata in keys:
            provider.clock_skew_seconds = min(provider.clock_skew_seconds, _EXACT_CLOCK_SKEW)


def accept_loose_keys(config: Message, providers: Sequence[JwtProvider], names: Collection[str]) -> None:
    """Give the named providers their inline keys even if these are not strict JSON, as Consul does."""
    written = {_payload_key(provider.name): provider for provider in providers if provider.name in names}
    for message in config.providers.values():
        if message.local_jwks.inline_string != _NO_KEYS or message.payload_in_metadata not in written:
            continue
        entry = _decode_entry(written[message.payload_in_metadata])
        if entry is not None and entry.json_web_key_set is not None and entry.json_web_key_set.local is not None:
            text = _LOOSE_JSON.sub(_to_strict_json, _inline_keys(entry.json_web_key_set.local))
            if _has_keys(text):
                message.local_jwks.inline_string = text


def _to_strict_json(match: re.Match[str]) -> str:
    if match.lastgroup is None:
        return match[0]
    return "" if match.lastgroup == "comma" else f'"{match[match.lastgroup]}"'


def refuse_all_requests(config: Message) -> None:
    """Make the filter refuse every request, for an Envoy that would let callers forge the headers with claims."""
    config.Clear()
    config.providers["none"].local_jwks.inline_string = _NO_KEYS
    config.rules.add(match={"prefix": "/"}, requires={"provider_name": "none"})
    config.requirement_map[REQUIREMENT].provider_name = "none"


def remove_keys(config: Message) -> None:
    """Make the filter verify no token, while it still removes the headers that callers could forge."""
    for provider in config.providers.values():
        provider.local_jwks.inline_string = _NO_KEYS


def verifying_route() -> Message:
    """Return the filter's settings for a route that requires tokens."""
    return config_pb2.PerRouteConfig(requirement_name=REQUIREMENT)


def _inline_keys(keys: LocalJWKS) -> str:
    """Return the text of an inline key set, or "" if it is not base64."""
    try:
        return base64.b64decode(keys.jwks).decode("utf-8", "replace")
    except ValueError:
        return ""


def _has_keys(text: str) -> bool:
    """Return whether any token can be valid. With invalid inline keys, Envoy would reject the whole listener."""
    try:
        return any(map(_is_key, json.loads(text)["keys"]))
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
        forward=entry.forward_token,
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
        text = _inline_keys(keys.local)
        message.local_jwks.inline_string = text if _has_keys(text) else _NO_KEYS
    return message


def _remote_keys(name: str, keys: RemoteJWKS) -> Message:
    message = config_pb2.RemoteJwks(
        http_uri={
            "uri": keys.uri,
            "cluster": naming.jwks_cluster(name),
            "timeout": duration(keys.request_timeout_ms / 1000 or _KEYS_TIMEOUT),
        }
    )
    if keys.cache_duration:
        message.cache_duration.CopyFrom(duration(cache_duration(keys) / SECOND))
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


def require_any_token(requirements: Sequence[JwtRequirement]) -> dict[str, Any]:
    """Return the condition that a request has a valid token of one of the providers, with the required claims."""
    options = list(map(_require_token, requirements))
    return options[0] if len(options) == 1 else {"or_rules": {"rules": options}}


def match_token(provider: str) -> dict[str, Any]:
    """Return the condition that a request has a valid token of a provider."""
    return match_metadata(provider, (), {"present_match": True})


def _require_token(requirement: JwtRequirement) -> dict[str, Any]:
    claims = [_match_claim(requirement, path, value) for path, value in requirement.claims]
    return {"and_rules": {"rules": [match_token(requirement.provider), *claims]}}


def _match_claim(requirement: JwtRequirement, path: Sequence[str], value: str) -> dict[str, Any]:
    """Match a claim that is the string, or, unless the requirement is exact, a list that contains it."""
    provider, text = requirement.provider, {"string_match": {"exact": value}}
    if requirement.is_exact:
        return match_metadata(provider, path, text)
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
