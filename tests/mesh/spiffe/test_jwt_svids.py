"""The validation of tokens."""

import json

import pytest
from jwt.utils import base64url_encode

from mesh.spiffe.bundles import parse_bundle
from mesh.spiffe.jwt_svids import InvalidSvid, validate_svid
from tests.mesh.spiffe.foreign_domain import ForeignDomain, bundle_of

CORP, OTHER = ForeignDomain(), ForeignDomain("other.example")
BUNDLES = {domain.name: parse_bundle(domain.name, bundle_of(*domain.keys))[0] for domain in (CORP, OTHER)}
NOW = 1000


def with_header(**header):
    return f"{base64url_encode(json.dumps(header).encode()).decode()}.{CORP.token().partition('.')[2]}"


INVALID = [
    ("not a JWT-SVID", "a.b.c"),
    ("field `exp`", CORP.token(exp=None)),
    ("not a JWT-SVID", CORP.token(exp=float("nan"))),
    ("not a JWT-SVID", CORP.token(exp=10**400)),
    ("field `aud`", CORP.token(aud=None)),
    ("expired", CORP.token(exp=NOW)),
    ("not valid yet", CORP.token(nbf=NOW + 61)),
    ("another audience", CORP.token(aud="rapid")),
    ("typ", CORP.token({"typ": "at+jwt"})),
    ("alg", with_header(alg="none")),
    ("alg", with_header(alg="HS256")),
    ("alg", with_header(alg=[])),
    ("no key of corp", with_header(alg="RS256")),
    ("no key of corp", with_header(alg="ES256")),
    ("no key of other", CORP.token(sub="spiffe://other.example/a")),
    ("no bundle", CORP.token(sub="spiffe://third.example/a")),
    *(("sub: not", CORP.token(sub=f"spiffe://corp.example{rest}")) for rest in ("", "/", "/../a", "@b/a", "/a\n")),
]


def test_a_valid_token_gives_all_its_claims():
    claims = {"sub": "spiffe://corp.example/a", "aud": ["b", "api"], "exp": NOW + 1, "nbf": NOW + 60, "team": {"a": 1}}
    assert validate_svid(CORP.token(**claims), "api", BUNDLES, NOW) == claims


@pytest.mark.parametrize(("reason", "token"), INVALID, ids=range(len(INVALID)))
def test_an_invalid_token_is_refused(reason, token):
    with pytest.raises(InvalidSvid, match=reason):
        validate_svid(token, "api", BUNDLES, NOW)
