"""Validates jwt-provider entries, and the references of intentions to them.

Source: error texts as recorded from Consul 1.16.
"""

import re
from collections.abc import Iterable
from urllib.parse import urlsplit

import msgspec

from mesh.headers import line_problem
from mesh.lookup import Lookup
from mesh.ranges import count_problem
from model.errors import RpcError
from model.go.durations import MILLISECOND, SECOND
from model.go.json import decode_base64
from model.go.weak_decode import format_errors
from model.kinds import EntryKind
from model.structs import jwt
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import IntentionJWTProvider, IntentionJWTRequirement
from model.structs.workload_policy import WorkloadPolicyConfigEntry

CLOCK_SKEW = 30
DEFAULT_LOCATIONS = (
    jwt.JWTLocation(header=jwt.JWTLocationHeader(name="Authorization", value_prefix="Bearer ")),
    jwt.JWTLocation(query_param=jwt.JWTLocationQueryParam(name="access_token")),
)
"""Where Envoy looks for the tokens of a provider without `locations`."""
_YEAR = 365 * 86400 * SECOND
_DISCOVERY_TYPES = ("", "STATIC", "STRICT_DNS", "LOGICAL_DNS", "EDS", "ORIGINAL_DST")


def normalize_provider(entry: jwt.JWTProviderConfigEntry) -> jwt.JWTProviderConfigEntry:
    """Return the stored form of a provider. Raises RpcError."""
    if not entry.name:
        raise RpcError("Name is required")
    keys = entry.json_web_key_set
    if keys is None:
        raise RpcError("JSONWebKeySet is required")
    if (keys.local is None) == (keys.remote is None):
        raise RpcError("must specify exactly one of Local or Remote JSON Web key set")
    if keys.local is not None:
        _check_local(keys.local)
    if keys.remote is not None:
        _check_remote(keys.remote)
    problems = [problem for location in entry.locations or () for problem in _location_problems(location)]
    if problems:
        raise RpcError(format_errors(problems))
    if entry.forwarding is not None and not entry.forwarding.header_name:
        raise RpcError("Header name required for forwarding config")
    if problem := provider_problem(entry):
        raise RpcError(problem)
    return msgspec.structs.replace(
        entry, kind=EntryKind.JWT_PROVIDER, clock_skew_seconds=entry.clock_skew_seconds or CLOCK_SKEW
    )


def provider_problem(entry: jwt.JWTProviderConfigEntry) -> str:
    """Return why proxies cannot use a provider, or "": they would reject all services that require it.

    Consul accepts all of this, so it may come from a snapshot.
    """
    keys = entry.json_web_key_set
    remote = (keys.remote if keys is not None else None) or jwt.RemoteJWKS()
    retries = remote.retry_policy or jwt.JWKSRetryPolicy()
    backoff = retries.retry_policy_back_off or jwt.RetryPolicyBackOff()
    cluster = remote.jwks_cluster or jwt.JWKSCluster()
    counts = {
        "ClockSkewSeconds": entry.clock_skew_seconds,
        "CacheConfig.Size": entry.cache_config.size if entry.cache_config is not None else 0,
        "RequestTimeoutMs": remote.request_timeout_ms,
        "RetryPolicy.NumRetries": retries.num_retries,
    }
    times = {
        "CacheDuration": cache_duration(remote),
        "RetryPolicy.RetryPolicyBackOff.BaseInterval": backoff.base_interval,
        "RetryPolicy.RetryPolicyBackOff.MaxInterval": backoff.max_interval,
        "JWKSCluster.ConnectTimeout": cluster.connect_timeout,
    }
    lines = {"Forwarding.HeaderName": entry.forwarding.header_name if entry.forwarding is not None else ""}
    for location in entry.locations or ():
        if location.header is not None:
            lines |= {"the name of a header": location.header.name, "a ValuePrefix": location.header.value_prefix}
    problems = [
        f"{name} must be at least 1ms and at most a year"
        for name, value in times.items()
        if value and not MILLISECOND <= value <= _YEAR
    ]
    if 0 < backoff.max_interval < (backoff.base_interval or SECOND):
        problems.append(
            "RetryPolicy.RetryPolicyBackOff.MaxInterval must not be below BaseInterval, which is 1s by default"
        )
    for header, claim in (entry.claim_headers or {}).items():
        if not (claim and re.fullmatch("[A-Za-z0-9_-]{1,256}", header)) or header.lower() == "host":
            problems.append(f"ClaimHeaders: {header[:80]!r} must be the name of a header other than Host, with a claim")
    problems += [problem for name, text in lines.items() if (problem := line_problem(name, text))]
    if remote.uri and not is_http_url(remote.uri):
        problems.append(
            f"Remote JWKS URI is invalid: {remote.uri} is not an address that begins with http:// or https://"
        )
    return count_problem(counts) or next(iter(problems), "")


def cache_duration(keys: jwt.RemoteJWKS) -> int:
    """Return the nanoseconds for which proxies keep keys; 0 for the default.

    Consul takes that number for seconds, so entries that work there have values such as 300.
    """
    return keys.cache_duration * SECOND if keys.cache_duration < MILLISECOND else keys.cache_duration


def is_http_url(text: str) -> bool:
    """Return whether a string is a URL that proxies can fetch."""
    try:
        split = urlsplit(text)
        return split.scheme in ("http", "https") and bool(split.hostname) and split.port != 0
    except ValueError:
        return False


def _check_local(keys: jwt.LocalJWKS) -> None:
    if bool(keys.jwks) == bool(keys.filename):
        raise RpcError("must specify exactly one of String or filename for local keyset")
    try:
        decode_base64(keys.jwks)
    except ValueError:
        raise RpcError("JWKS must be valid base64 encoded string") from None


def _check_remote(keys: jwt.RemoteJWKS) -> None:
    if not keys.uri:
        raise RpcError("Remote JWKS URI is required")
    try:
        split = urlsplit(keys.uri)
        valid = bool(split.scheme or keys.uri.startswith("/")) and " " not in keys.uri
    except ValueError:
        valid = False
    if not valid:
        reason = f'parse "{keys.uri}": invalid URI for request'
        raise RpcError(f"Remote JWKS URI is invalid: {reason}, uri: {keys.uri}")
    backoff = keys.retry_policy.retry_policy_back_off if keys.retry_policy is not None else None
    if backoff is not None and backoff.max_interval and backoff.max_interval < backoff.base_interval:
        raise RpcError("retry policy backoff's MaxInterval should be greater or equal to BaseInterval")
    if keys.jwks_cluster is not None:
        _check_cluster(keys.jwks_cluster)


def _check_cluster(cluster: jwt.JWKSCluster) -> None:
    if cluster.discovery_type not in _DISCOVERY_TYPES:
        raise RpcError(f'unsupported jwks cluster discovery type: "{cluster.discovery_type}"')
    tls = cluster.tls_certificates
    if tls is None:
        return
    if (tls.ca_certificate_provider_instance is None) == (tls.trusted_ca is None):
        raise RpcError(
            "must specify exactly one of: CaCertificateProviderInstance or TrustedCA for JKWS' TLSCertificates"
        )
    ca = tls.trusted_ca
    if ca is None:
        return
    sources = (ca.filename, ca.environment_variable, ca.inline_string, ca.inline_bytes)
    if sum(map(bool, sources)) != 1:
        raise RpcError(
            "must specify exactly one of: Filename, EnvironmentVariable, InlineString or InlineBytes for JWKS' "
            "TrustedCA"
        )


def _location_problems(location: jwt.JWTLocation) -> list[str]:
    locations = {"header": location.header, "query param": location.query_param, "cookie": location.cookie}
    configured = [
        (location_kind, location_part)
        for location_kind, location_part in locations.items()
        if location_part is not None
    ]
    if len(configured) != 1:
        return ["must set exactly one of: JWT location header, query param or cookie"]
    ((location_kind, location_part),) = configured
    return [] if location_part.name else [f"JWT location {location_kind} name must be specified"]


def required_providers(entry: ServiceIntentionsConfigEntry) -> list[IntentionJWTProvider]:
    """Return every provider that an entry requires, as a whole and in its permissions."""
    permissions = (requirement.jwt for source in entry.sources or () for requirement in source.permissions or ())
    requirements: Iterable[IntentionJWTRequirement | None] = (entry.jwt, *permissions)
    return [
        provider for requirement in requirements if requirement is not None for provider in requirement.providers or ()
    ]


def check_requirements(entry: ServiceIntentionsConfigEntry) -> None:
    """Raise RpcError unless each provider that an entry requires has a name."""
    unnamed = ["JWT provider name is required" for provider in required_providers(entry) if not provider.name]
    if unnamed:
        raise RpcError(format_errors(unnamed))


def check_links(lookup: Lookup, entries: Iterable[object], kind: str, name: str, entry: object) -> None:
    """Raise RpcError when intentions would require a missing provider, or if one that is in use is deleted."""
    if isinstance(entry, ServiceIntentionsConfigEntry):
        provider_names = dict.fromkeys(provider.name for provider in required_providers(entry))
        missing = [item for item in provider_names if lookup(EntryKind.JWT_PROVIDER, item) is None]
        if missing:
            raise RpcError(
                format_errors([f"Referenced JWT Provider does not exist. Provider Name: {item}" for item in missing])
            )
    if kind == EntryKind.JWT_PROVIDER and entry is None:
        for other in entries:
            if isinstance(other, WorkloadPolicyConfigEntry) and name in (other.jwt_providers or ()):
                policy = "of another namespace" if other.namespace else f'"{other.name}"'
                raise RpcError(
                    f'cannot delete the jwt-provider "{name}": it is referenced by the workload-policy {policy}'
                )
            if isinstance(other, ServiceIntentionsConfigEntry) and any(
                item.name == name for item in required_providers(other)
            ):
                # Permission for the mesh does not include reading the names in other namespaces.
                name_shown = "(in another namespace)" if other.namespace else other.name
                raise RpcError(
                    "cannot delete jwt provider config entry referenced by an intention. "
                    f"Provider name: {name}, intention name: {name_shown}"
                )
