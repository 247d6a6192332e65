"""Tokens in secondary datacenters: their replication, their caches, and outages of the primary datacenter."""

import signal
import uuid
from contextlib import contextmanager

import pytest

from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings

MANAGEMENT = {"Policies": [{"Name": "global-management"}]}
REPLICATION = {"replication": MANAGEMENT_TOKEN}
NEVER = {"token_ttl": "1h", "policy_ttl": "1h"}
SOON = 25
"""A deadline in seconds that is shorter than the periodic round of the replication."""


@pytest.fixture(scope="module")
def primary(shared_lab):
    return shared_lab.start_server(acl=acl_settings(), primary_datacenter="dc1")


def start_secondary(lab, primary, name, tokens=REPLICATION, **acl):
    wan = [primary.address("serf_wan")]
    acl = acl_settings(tokens, **acl)
    return lab.start_server(acl=acl, datacenter=name, primary_datacenter="dc1", retry_join_wan=wan)


@pytest.fixture(scope="module")
def replicating(shared_lab, primary):
    server = start_secondary(shared_lab, primary, "dc2", enable_token_replication=True, down_policy="allow", **NEVER)
    server.until(lambda: server.get("acl/replication")["ReplicatedTokenIndex"])
    return server


def has_token(server, token):
    return server.send("GET", f"acl/token/{token['AccessorID']}").status == 200


def write_key(server, secret):
    return server.send("PUT", "kv/a", b"", secret).status


@contextmanager
def hanging(server):
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def test_a_token_that_was_used_before_its_replication_ends_with_its_deletion(primary, replicating):
    for _ in range(10):  # These delay the next round.
        primary.put("acl/token", {})
    token = primary.put("acl/token", MANAGEMENT)
    write_key(replicating, token["SecretID"])
    replicating.until(lambda: has_token(replicating, token))
    primary.call("DELETE", f"acl/token/{token['AccessorID']}")
    replicating.until(lambda: write_key(replicating, token["SecretID"]) == 403)


def test_a_global_token_replaces_a_local_one_with_its_secret(primary, replicating):
    secret = str(uuid.uuid4())
    replicating.put("acl/token", {"Local": True, "SecretID": secret})
    token = primary.put("acl/token", {"SecretID": secret})
    replicating.until(lambda: has_token(replicating, token))


def test_global_tokens_outlive_an_auth_method_with_the_same_name_elsewhere(primary, replicating):
    method = {"Name": "shared", "Type": "jwt", "Config": {"JWTValidationPubKeys": [pem(rsa_key())]}}
    primary.put("acl/auth-method", method | {"TokenLocality": "global"})
    primary.put("acl/binding-rule", {"AuthMethod": "shared", "BindType": "service", "BindName": "web"})
    token = primary.call("POST", "acl/login", {"AuthMethod": "shared", "BearerToken": sign(usual(aud=None))}, "")
    replicating.until(lambda: has_token(replicating, token))
    replicating.put("acl/auth-method", method)
    replicating.call("DELETE", "acl/auth-method/shared")
    replicating.until(lambda: has_token(replicating, token), SOON)


def test_a_cached_token_follows_its_replicated_policy(lab, primary):
    secondary = start_secondary(lab, primary, "dc3", **NEVER)
    policy = primary.put("acl/policy", {"Name": "keys", "Rules": 'key "a" { policy = "write" }'})
    secret = primary.put("acl/token", {"Policies": [{"Name": "keys"}]})["SecretID"]
    secondary.until(lambda: write_key(secondary, secret) == 200)
    primary.put(f"acl/policy/{policy['ID']}", {"Name": "keys", "Rules": ""})
    secondary.until(lambda: write_key(secondary, secret) == 403)


def test_copies_of_tokens_do_not_count_once_their_replication_is_off(lab, primary):
    secondary = start_secondary(lab, primary, "dc4", enable_token_replication=True)
    token = primary.put("acl/token", MANAGEMENT)
    secondary.until(lambda: has_token(secondary, token))
    secondary.restart(acl=acl_settings(REPLICATION, token_ttl="1s"))
    secondary.until(lambda: write_key(secondary, token["SecretID"]) == 200)
    primary.call("DELETE", f"acl/token/{token['AccessorID']}")
    secondary.until(lambda: write_key(secondary, token["SecretID"]) == 403)
    assert not has_token(secondary, token)
    local_token = primary.put("acl/token", {"Local": True})
    listed = {row["AccessorID"] for row in secondary.get("acl/tokens")}
    assert listed and not listed & {token["AccessorID"], local_token["AccessorID"]}


def test_the_down_policy_does_not_apply_where_tokens_are_replicated(primary, replicating):
    with hanging(primary):
        assert write_key(replicating, str(uuid.uuid4())) == 403
        assert write_key(replicating, MANAGEMENT_TOKEN) == 200
