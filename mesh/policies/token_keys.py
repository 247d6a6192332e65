"""Tells whether an issuer of tokens has lost a key. That ends no open stream, but denies new requests."""

import base64
import functools
import hashlib
import json
from collections.abc import Iterable, Set

from mesh.policies.authorization import JwtProvider
from mesh.policies.revocation import describe_issuer
from model.structs.jwt import is_discovery_url

TokenKey = tuple[str, str]
"""An issuer, and the digest of one of its keys or of the place that has them; "" stands for the issuer itself."""


def list_token_keys(providers: Iterable[JwtProvider]) -> tuple[TokenKey, ...]:
    """Return the keys with which some providers verify tokens."""
    return tuple(sorted({key for provider in providers if provider.definition for key in _list_keys(provider)}))


def is_key_withdrawn(earlier: Set[TokenKey], later: Set[TokenKey]) -> bool:
    """Return whether an issuer that is still known has lost a key. The loss of an issuer is a change of the rules."""
    return any((issuer, "") in later for issuer, _ in earlier - later)


@functools.lru_cache(256)
def _list_keys(provider: JwtProvider) -> tuple[TokenKey, ...]:
    issuer, _ = describe_issuer(provider)
    key_set = json.loads(provider.definition).get("JSONWebKeySet") or {}
    local, uri = key_set.get("Local") or {}, (key_set.get("Remote") or {}).get("URI", "")
    if is_discovery_url(uri):  # The issuer has not said yet where its keys are.
        return ()
    keys = _split_keys(local["JWKS"]) if local.get("JWKS") else [uri or local.get("Filename", "")]
    return (issuer, ""), *((issuer, hashlib.blake2b(key.encode(), digest_size=8).hexdigest()) for key in keys)


def _split_keys(encoded: str) -> list[str]:
    """Return the keys of an inline set. One that is not strict JSON counts as a single key."""
    try:
        return [json.dumps(key, sort_keys=True) for key in json.loads(base64.b64decode(encoded))["keys"]]
    except (ValueError, TypeError, KeyError, RecursionError):
        return [encoded]
