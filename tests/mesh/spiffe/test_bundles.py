"""Bundles that others serve."""

import json
import time

import pytest

from mesh.spiffe.bundles import BundleError, compose_bundle_document, parse_bundle, parse_roots
from tests.mesh.spiffe.foreign_domain import ForeignDomain, bundle_of

CORP = ForeignDomain()
ROOT, KEY = CORP.keys


def test_only_public_members_of_known_keys_are_kept():
    unknown = {"kty": "OKP", "use": "jwt-svid"}, {**KEY, "use": "wit-svid"}, {"kty": "EC"}, {"kty": [], "use": {}}
    bundle, hint, _ = parse_bundle(CORP.name, bundle_of({**KEY, "d": "secret"}, ROOT, ROOT, *unknown))
    assert (bundle.roots, hint) == ([CORP.root], 1)
    assert compose_bundle_document(bundle, 7) == {"keys": [ROOT, KEY], "spiffe_sequence": 7, "spiffe_refresh_hint": 60}


def test_expired_roots_count_for_no_limit():
    data = bundle_of(*(key for _ in range(100) for key in ForeignDomain(days=-0.5).keys), ROOT)
    bundle, _, problem = parse_bundle(CORP.name, data, time.time())
    assert len(data) > 65536 and (bundle.roots, len(bundle.jwt_keys), problem) == ([CORP.root], 100, "")


def test_only_expired_roots_are_a_problem_but_a_bundle_for_tokens_alone_is_none():
    bundle, _, problem = parse_bundle(CORP.name, bundle_of(*ForeignDomain(days=-0.5).keys), time.time())
    assert bundle.jwt_keys and not bundle.roots and "only expired roots" in problem
    assert not parse_bundle(CORP.name, bundle_of(KEY), time.time()).problem


@pytest.mark.parametrize("keys", [[], None])
def test_a_bundle_without_keys_revokes_all(keys):
    bundle, _, problem = parse_bundle(CORP.name, json.dumps({"keys": keys}).encode())
    assert not bundle.roots and not bundle.jwt_keys and "no valid key" in problem


@pytest.mark.parametrize(
    ("reason", "data"),
    [
        ("not a SPIFFE bundle", b"<html>"),
        ("missing required field `keys`", b"{}"),
        ("not a SPIFFE bundle", b'{"keys": [{"a": ' + b"[" * 30000),
        ("more than 524288", b" " * 600_000),
        ("500 JWT keys have more than 65536", bundle_of(*({**KEY, "kid": str(number)} for number in range(500)))),
        ("more than 32 roots", bundle_of(*(ForeignDomain().keys[0] for _ in range(33)))),
        (r"keys\[1\]: kid", bundle_of(KEY, KEY)),
        (r"keys\[0\]", bundle_of({"use": "jwt-svid", "kty": "RSA", "kid": "short", "n": "__________8", "e": "AQAB"})),
    ],
    ids=range(8),
)
def test_an_invalid_bundle_is_refused(reason, data):
    with pytest.raises(BundleError, match=reason):
        parse_bundle(CORP.name, data)


@pytest.mark.parametrize("value", [None, 1, "", "é", [], [1], ["AAAA"], {}])
def test_an_invalid_member_is_refused(value):
    for key, name in ((ROOT, "x5c"), (KEY, "x"), (KEY, "crv")):
        with pytest.raises(BundleError, match=r"keys\[0\]"):
            parse_bundle(CORP.name, bundle_of({**key, name: value}))


def test_a_leaf_is_no_root(tmp_path):
    with pytest.raises(BundleError, match="certificate 2: it is not that of a CA"):
        parse_roots([CORP.root + CORP.issue(tmp_path, "spiffe://corp.example/a").read_text()])
