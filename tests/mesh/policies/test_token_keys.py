import base64
import json

import pytest

from mesh.policies.authorization import JwtProvider
from mesh.policies.token_keys import is_key_withdrawn, list_token_keys


def inline(*names):
    return text(json.dumps({"keys": [{"kid": name} for name in names]}))


def text(content):
    return {"Local": {"JWKS": base64.b64encode(content.encode()).decode()}}


def remote(path):
    return {"Remote": {"URI": f"https://issuer.example{path}"}}


def keys(key_set, issuer="okta"):
    return set(list_token_keys([JwtProvider("p", json.dumps({"Issuer": issuer, "JSONWebKeySet": key_set}))]))


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        (inline("a"), inline("b", "a"), False),
        (inline("a", "b"), inline("b"), True),
        (inline("a"), inline(), True),
        (inline("a"), remote("/keys"), True),
        (text("{keys: [a]}"), text("{keys: [b]}"), True),
        (remote("/keys"), {"Remote": remote("/keys")["Remote"] | {"CacheDuration": "1m"}}, False),
        (remote("/keys"), remote("/other"), True),
        (remote("/keys"), remote("/.well-known/openid-configuration"), False),
        (remote("/.well-known/openid-configuration"), remote("/keys"), False),
        ({"Local": {"Filename": "/a"}}, {"Local": {"Filename": "/b"}}, True),
    ],
)
def test_a_key_is_withdrawn_unless_it_is_certain_to_stay(earlier, later, expected):
    assert is_key_withdrawn(keys(earlier), keys(later)) == expected


def test_an_issuer_that_is_no_longer_needed_withdraws_no_key():
    assert not is_key_withdrawn(keys(inline("a")), keys(inline("b"), "other"))
