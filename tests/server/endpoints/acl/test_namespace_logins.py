"""Logins: in the namespace of their auth method, or in the one that a method of `default` chooses."""

import json
from pathlib import Path
from typing import Any

import pytest

from model.errors import AuthMethodNotFound, NamespaceNotFound, PermissionDenied
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodNamespaceRule,
    ACLBindingRule,
    ACLLoginParams,
    ACLOIDCAuthURLParams,
    ACLOIDCCallbackParams,
    ACLRole,
    ACLTemplatedPolicyVariables,
    ACLToken,
)
from server.acl.login.http_request import HttpRequest, HttpResponse
from server.acl.login.verifier import Verifier
from tests.server.acl.login.provider import Provider
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.server.endpoints.acl.teams import TeamServer, team_server
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal
from tests.support.certificates import Authority

JWT = {"JWTValidationPubKeys": [pem(rsa_key())], "BoundAudiences": ["consul"], "ClaimMappings": {"team": "team"}}
BY_TEAM = ACLAuthMethodNamespaceRule(bind_namespace="${value.team}")


async def add_method(
    server: AclServer, namespace: str = "", bind: tuple[str, str] = ("service", "web"), **fields: Any
) -> None:
    method = ACLAuthMethod(**{"name": "m", "type": "jwt", "config": JWT, **fields})
    await server.call("ACL.AuthMethodSet", auth_method=method, namespace=namespace, token=ROOT)
    rule = ACLBindingRule(auth_method="m", bind_type=bind[0], bind_name=bind[1])
    await server.call("ACL.BindingRuleSet", binding_rule=rule, namespace=namespace, token=ROOT)


async def log_in(server: TeamServer, namespace: str = "", **claims: Any) -> ACLToken:
    auth = ACLLoginParams(auth_method="m", bearer_token=sign(usual(**claims)))
    token: ACLToken = await server.call("ACL.Login", auth=auth, namespace=namespace)
    return token


async def login_server() -> TeamServer:
    server = await team_server()
    server.credentials = Verifier()
    return server


async def test_a_login_gets_a_token_in_the_namespace_of_its_method() -> None:
    server = await login_server()
    await add_method(server, "shop")
    token = await log_in(server, "shop")
    assert (token.namespace, token.auth_method_namespace) == ("shop", "")
    for other in ("", "bank", "unknown"):
        with pytest.raises(AuthMethodNotFound):
            await log_in(server, other)
    assert await server.call("ACL.Logout", token=token.secret_id)
    assert token.accessor_id not in server.store.acl.tokens


async def test_the_first_matching_rule_chooses_the_namespace() -> None:
    server = await login_server()
    rules = [
        ACLAuthMethodNamespaceRule(selector='value.team == "ops"', bind_namespace="default"),
        ACLAuthMethodNamespaceRule(selector='value.team != "guest"', bind_namespace="${value.team}"),
    ]
    await add_method(server, namespace_rules=rules)
    tokens = [await log_in(server, team=team) for team in ("Shop", "ops", "guest")]
    assert [(one.namespace, one.auth_method_namespace) for one in tokens] == [("shop", "default"), ("", ""), ("", "")]


async def test_an_empty_invalid_or_unknown_namespace_never_leads_into_default() -> None:
    server = await login_server()
    await add_method(server, namespace_rules=[BY_TEAM])
    before = len(server.store.acl.tokens)
    for claims in ({}, {"team": ""}, {"team": "*"}, {"team": "a b"}):
        assert "computed namespace for the token is invalid" in await refusal(log_in(server, **claims))
    with pytest.raises(NamespaceNotFound):
        await log_in(server, team="unknown")
    assert len(server.store.acl.tokens) == before


async def test_bound_roles_are_those_of_the_tokens_namespace() -> None:
    server = await login_server()
    await add_method(server, bind=("role", "admin"), namespace_rules=[BY_TEAM])
    await server.call("ACL.RoleSet", role=ACLRole(name="admin"), token=ROOT)
    role = await server.as_team("shop", "ACL.RoleSet", role=ACLRole(name="admin"))
    assert [link.id for link in (await log_in(server, team="shop")).roles or ()] == [role.id]
    with pytest.raises(PermissionDenied):
        await log_in(server, team="bank")


async def test_tokens_belong_to_the_method_that_issued_them_and_not_to_one_of_the_same_name() -> None:
    server = await login_server()
    await add_method(server, namespace_rules=[BY_TEAM])
    await add_method(server, "shop")
    mapped, own = await log_in(server, team="shop"), await log_in(server, "shop")
    for named, expected in (("default", [mapped]), ("shop", [own]), ("", [mapped, own])):
        reply = await server.as_team(
            "shop", "ACL.TokenList", auth_method="m", auth_method_namespace=named, include_local=True
        )
        assert {row.accessor_id for row in reply.tokens} == {row.accessor_id for row in expected}
    update = ACLToken(accessor_id=mapped.accessor_id, local=True, description="changed")
    assert (await server.as_team("shop", "ACL.TokenSet", acl_token=update)).auth_method_namespace == "default"
    await server.as_team("shop", "ACL.AuthMethodDelete", auth_method_name="m")
    assert mapped.accessor_id in server.store.acl.tokens and own.accessor_id not in server.store.acl.tokens
    await server.call("ACL.AuthMethodDelete", auth_method_name="m", token=ROOT)
    assert mapped.accessor_id not in server.store.acl.tokens


async def test_a_teams_method_cannot_lead_out_of_its_namespace() -> None:
    server = await login_server()
    assert "only allowed for auth methods in" in await refusal(add_method(server, "shop", namespace_rules=[BY_TEAM]))
    assert "only allowed in the namespace" in await refusal(add_method(server, "shop", ("node", "n")))
    variables = ACLTemplatedPolicyVariables(name="n")
    rule = ACLBindingRule(auth_method="m", bind_type="templated-policy", bind_name="builtin/node", bind_vars=variables)
    assert "not allowed in the namespace" in await refusal(
        server.as_team("shop", "ACL.BindingRuleSet", binding_rule=rule)
    )
    await add_method(server, "shop", ("policy", "global-management"))
    with pytest.raises(PermissionDenied):
        await log_in(server, "shop")
    await add_method(server, bind=("node", "n"), namespace_rules=[BY_TEAM])
    assert "Node identities are not allowed" in await refusal(log_in(server, team="bank"))
    rule = ACLBindingRule(auth_method="m", bind_type="service", bind_name="web")
    assert "cannot find auth method" in await refusal(server.as_team("bank", "ACL.BindingRuleSet", binding_rule=rule))


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        (ACLAuthMethodNamespaceRule(), 'BindNamespace: "" is not a valid'),
        (ACLAuthMethodNamespaceRule(bind_namespace="${value.other}"), "BindNamespace is invalid"),
        (ACLAuthMethodNamespaceRule(bind_namespace="shop", selector="=="), "Selector is invalid"),
    ],
)
async def test_invalid_namespace_rules_are_refused(rule: ACLAuthMethodNamespaceRule, reason: str) -> None:
    assert f"NamespaceRules[1].{reason}" in await refusal(
        add_method(await login_server(), namespace_rules=[BY_TEAM, rule])
    )


@pytest.fixture
def authority(tmp_path: Path) -> str:
    return Path(Authority(tmp_path).ca).read_text()


async def test_kubernetes_namespaces_are_mapped_once_there_are_namespaces(authority: str) -> None:
    account = "hop"

    async def kubernetes(request: HttpRequest) -> HttpResponse:
        user = {"username": f"system:serviceaccount:{account}:web", "uid": "1"}
        return HttpResponse(200, {}, json.dumps({"status": {"authenticated": True, "user": user}}).encode())

    config = {
        "Host": "127.0.0.1",
        "CACert": authority,
        "ServiceAccountJWT": sign(usual()),
        "MapNamespaces": True,
        "ConsulNamespacePrefix": "s",
        "ConsulNamespaceOverrides": {"money": "bank"},
    }
    fields: dict[str, Any] = {"type": "kubernetes", "config": config}
    assert "invalid keys: ConsulNamespaceOverrides" in await refusal(add_method(await acl_server(), **fields))
    server = await team_server()
    server.credentials = Verifier(kubernetes)
    assert "MapNamespaces is only allowed" in await refusal(add_method(server, "shop", **fields))
    await add_method(server, **fields)
    assert (await log_in(server)).namespace == "shop"
    account = "money"
    assert (await log_in(server)).namespace == "bank"


async def test_a_browser_login_ends_in_the_namespace_in_which_it_began() -> None:
    server, provider, page = await login_server(), Provider(), "https://consul.example/ui/oidc/callback"
    try:
        for name in ("shop", "bank"):
            await add_method(server, name, type="oidc", config=provider.config(page))
        assert not (await server.call("ACL.OIDCAuthMethods")).auth_methods
        start = ACLOIDCAuthURLParams("m", page, "nonce", namespace="shop")
        back = provider.log_in((await server.call("ACL.OIDCAuthURL", auth=start)).auth_url)
        proof = ACLOIDCCallbackParams("m", back["state"], back["code"], "nonce")
        assert "state" in await refusal(server.call("ACL.OIDCCallback", auth=proof, namespace="bank"))
        assert (await server.call("ACL.OIDCCallback", auth=proof, namespace="shop")).namespace == "shop"
    finally:
        provider.shutdown()
        provider.server_close()
