"""Tokens, policies and roles in namespaces: a team administers its own, and can never give itself more."""

from typing import Any

import msgspec
import pytest

from model.acl.identities import ANONYMOUS_ID, GLOBAL_MANAGEMENT_ID
from model.commands import CommandType
from model.errors import (
    ACLNotFound,
    BootstrapNotAllowed,
    InvalidNamespace,
    NamespaceNotFound,
    PermissionDenied,
    RpcError,
)
from model.store.watches import Watch
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthorizationRequest,
    ACLBindingRule,
    ACLLink,
    ACLNodeIdentity,
    ACLPolicy,
    ACLRole,
    ACLServiceIdentity,
    ACLTemplatedPolicy,
    ACLTemplatedPolicyVariables,
    ACLToken,
    ACLTokenBatchSetRequest,
    ACLTokenGetRequest,
    ACLTokenResponse,
)
from model.structs.base import Meta
from server.acl.remote import RemoteTokens
from server.acl.resolver import MANAGEMENT_SECRET_KEY
from server.endpoints.acl.tokens import HIDDEN_SECRET
from server.query.dispatch import dispatch
from server.query.writes import propose
from server.state.store import Store
from tests.server.acl.login.tokens import pem, rsa_key
from tests.server.endpoints.acl.teams import TeamServer, team_server
from tests.server.endpoints.acl_server import ROOT, refusal
from tests.support.namespaces import mark_command, purge_command

UNUSED = "99999999-0000-4000-8000-000000000009"
KEYS = 'key_prefix "" { policy = "write" }'
READ_EVERYWHERE = 'namespace_prefix "" { key_prefix "" { policy = "read" } }'
ALL_TOKENS: dict[str, Any] = {"include_local": True, "include_global": True}
LISTS: dict[str, tuple[str, dict[str, Any]]] = {
    "ACL.TokenList": ("tokens", ALL_TOKENS),
    "ACL.PolicyList": ("policies", {}),
    "ACL.RoleList": ("roles", {}),
    "ACL.AuthMethodList": ("auth_methods", {}),
    "ACL.BindingRuleList": ("binding_rules", {}),
}
Rows = tuple[ACLPolicy, ACLRole, ACLToken, ACLAuthMethod, ACLBindingRule]


async def fill(server: TeamServer, namespace: str) -> Rows:
    """Write a row of each kind, all named `same`."""
    where: dict[str, Any] = {"namespace": namespace, "token": ROOT}
    link = [ACLLink(name="same")]
    method = ACLAuthMethod(name="same", type="jwt", config={"JWTValidationPubKeys": [pem(rsa_key())]})
    rule = ACLBindingRule(auth_method="same", bind_type="role", bind_name="same")
    return (
        await server.call("ACL.PolicySet", policy=ACLPolicy(name="same", rules=KEYS), **where),
        await server.call("ACL.RoleSet", role=ACLRole(name="same", policies=link), **where),
        await server.call("ACL.TokenSet", acl_token=ACLToken(roles=link), **where),
        await server.call("ACL.AuthMethodSet", auth_method=method, **where),
        await server.call("ACL.BindingRuleSet", binding_rule=rule, **where),
    )


def calls_by_id(rows: Rows) -> list[tuple[str, dict[str, Any]]]:
    policy, role, token, _, rule = (msgspec.structs.replace(row, namespace="") for row in rows)
    assert isinstance(policy, ACLPolicy) and isinstance(role, ACLRole)
    assert isinstance(token, ACLToken) and isinstance(rule, ACLBindingRule)
    return [
        ("ACL.PolicyRead", {"policy_id": policy.id}),
        ("ACL.PolicySet", {"policy": policy}),
        ("ACL.PolicyDelete", {"policy_id": policy.id}),
        ("ACL.RoleRead", {"role_id": role.id}),
        ("ACL.RoleSet", {"role": role}),
        ("ACL.RoleSet", {"role": ACLRole(name="new", policies=[ACLLink(id=policy.id)])}),
        ("ACL.RoleDelete", {"role_id": role.id}),
        ("ACL.TokenRead", {"token_id": token.accessor_id, "token_id_type": "accessor", "expanded": True}),
        ("ACL.TokenSet", {"acl_token": ACLToken(accessor_id=token.accessor_id)}),
        ("ACL.TokenSet", {"acl_token": ACLToken(policies=[ACLLink(id=policy.id)])}),
        ("ACL.TokenSet", {"acl_token": ACLToken(roles=[ACLLink(id=role.id)])}),
        ("ACL.TokenClone", {"acl_token": ACLToken(accessor_id=token.accessor_id)}),
        ("ACL.TokenDelete", {"token_id": token.accessor_id}),
        ("ACL.BindingRuleRead", {"binding_rule_id": rule.id}),
        ("ACL.BindingRuleSet", {"binding_rule": rule}),
        ("ACL.BindingRuleDelete", {"binding_rule_id": rule.id}),
        ("ACL.PolicyBatchRead", {"policy_ids": [policy.id]}),
        ("ACL.RoleBatchRead", {"role_ids": [role.id]}),
        ("ACL.TokenBatchRead", {"accessor_ids": [token.accessor_id]}),
    ]


def all_rows(server: TeamServer) -> list[Any]:
    acl = server.store.acl
    return [*acl.tokens, *acl.policies, *acl.roles, *acl.methods, *acl.rules]


async def outcome(server: TeamServer, method: str, **fields: Any) -> Any:
    """The reply to the team of `shop` without its index, or the text of the error."""
    try:
        reply = await server.as_team("shop", method, **fields)
    except RpcError as error:
        return str(error)
    return msgspec.structs.replace(reply, index=0) if isinstance(reply, Meta) else reply


async def test_equal_names_are_unrelated_and_the_token_chooses_the_namespace() -> None:
    server = await team_server()
    rows = {name: await fill(server, name) for name in ("default", "shop", "bank")}
    assert {row.namespace for row in rows["default"]} == {""} and {row.namespace for row in rows["shop"]} == {"shop"}
    assert (await server.as_team("shop", "ACL.PolicyRead", policy_name="SAME")).policy == rows["shop"][0]
    assert (await server.as_team("shop", "ACL.RoleRead", role_name="same")).role == rows["shop"][1]
    assert (await server.as_team("shop", "ACL.AuthMethodRead", auth_method_name="same")).auth_method == rows["shop"][3]
    authz = server.acl.authorizer(rows["shop"][2].secret_id)
    assert [name for name in ("", "shop", "bank") if authz.within(name).key_read("k")] == ["shop"]
    assert "already exists" in await refusal(server.as_team("shop", "ACL.PolicySet", policy=ACLPolicy(name="Same")))
    assert await server.as_team("shop", "ACL.AuthMethodDelete", auth_method_name="same")
    assert sorted(row.namespace for row in (*server.store.acl.methods, *server.store.acl.rules)) == [
        "",
        "",
        "bank",
        "bank",
    ]
    clone = await server.as_team("shop", "ACL.TokenClone", acl_token=ACLToken(accessor_id=rows["shop"][2].accessor_id))
    assert clone.namespace == "shop" and clone.roles == rows["shop"][2].roles


async def test_the_body_comes_before_the_requests_namespace() -> None:
    server = await team_server()
    policy = ACLPolicy(name="p", namespace="bank")
    assert (await server.call("ACL.PolicySet", policy=policy, namespace="shop", token=ROOT)).namespace == "bank"
    with pytest.raises(PermissionDenied):
        await server.as_team("shop", "ACL.PolicySet", policy=policy, namespace="shop")


@pytest.mark.parametrize("other", ["default", "bank"])
async def test_the_ids_of_another_namespace_are_like_those_that_do_not_exist(other: str) -> None:
    server = await team_server()
    theirs = await fill(server, other)
    calls, before = calls_by_id(theirs), all_rows(server)
    for method, fields in calls:
        with pytest.raises(PermissionDenied):
            await server.as_team("shop", method, namespace=other, **fields)
    asked = [(method, fields, name) for method, fields in calls for name in ("", "shop", "*")]
    while_present = [await outcome(server, method, namespace=name, **fields) for method, fields, name in asked]
    assert all_rows(server) == before
    for method, fields in calls:
        if method.endswith("Delete"):
            assert await server.call(method, namespace=other, token=ROOT, **fields)
    assert [await outcome(server, method, namespace=name, **fields) for method, fields, name in asked] == while_present


async def test_not_even_a_management_token_moves_a_row_or_links_across_namespaces() -> None:
    server = await team_server()
    calls, before = calls_by_id(await fill(server, "default")), all_rows(server)
    for method, fields in calls:
        if method.endswith(("Set", "Clone")):
            await refusal(server.call(method, namespace="shop", token=ROOT, **fields))
    assert all_rows(server) == before


async def test_the_built_in_rows_are_out_of_a_teams_reach() -> None:
    server = await team_server()
    before = all_rows(server)
    for link in (ACLLink(id=GLOBAL_MANAGEMENT_ID), ACLLink(name="global-management")):
        assert "No such" in await outcome(server, "ACL.TokenSet", acl_token=ACLToken(policies=[link]))
        assert "No such" in await outcome(server, "ACL.RoleSet", role=ACLRole(name="r", policies=[link]))
    assert "cannot find" in await outcome(server, "ACL.PolicySet", policy=ACLPolicy(id=GLOBAL_MANAGEMENT_ID, name="p"))
    assert "Cannot find" in await outcome(server, "ACL.TokenSet", acl_token=ACLToken(accessor_id=ANONYMOUS_ID))
    with pytest.raises(BootstrapNotAllowed):
        await server.as_team("shop", "ACL.BootstrapTokens")
    assert all_rows(server) == before
    await server.as_team("shop", "ACL.PolicySet", policy=ACLPolicy(name="global-management"))
    named_alike = await server.token("global-management", namespace="shop")
    assert not server.acl.authorizer(named_alike.secret_id).allowed_anywhere("key", "read")


async def test_a_team_cannot_write_rules_that_leave_its_namespace() -> None:
    server = await team_server()
    own = (await server.as_team("shop", "ACL.PolicyRead", policy_name="namespace-management")).policy
    for rules in (READ_EVERYWHERE, 'operator = "write"'):
        for policy in (ACLPolicy(name="p", rules=rules), msgspec.structs.replace(own, rules=rules)):
            assert "Invalid rules" in await outcome(server, "ACL.PolicySet", policy=policy)


async def test_a_team_cannot_choose_ids_and_so_learns_nothing_of_those_in_use() -> None:
    server = await team_server()
    bank = server.acl.token(server.admins["bank"])
    tokens = [ACLToken(accessor_id=one) for one in (bank.accessor_id, UNUSED)]
    tokens += [ACLToken(secret_id=one) for one in (bank.secret_id, ROOT, UNUSED)]
    (text,) = {await outcome(server, "ACL.TokenSet", acl_token=token, create=True) for token in tokens}
    assert text.startswith("Permission denied: choosing an AccessorID or a SecretID")
    assert (await server.token(namespace="shop", secret_id=UNUSED)).secret_id == UNUSED
    taken = ACLToken(accessor_id=bank.accessor_id, namespace="shop")
    assert "already in use" in await refusal(server.call("ACL.TokenSet", acl_token=taken, create=True, token=ROOT))
    moved = ACLTokenBatchSetRequest(tokens=[ACLToken(accessor_id=bank.accessor_id, secret_id="s", namespace="shop")])
    assert "already in use" in await refusal(propose(server, CommandType.ACL_TOKEN, moved))


def template(name: str, variable: str = "") -> list[ACLTemplatedPolicy]:
    variables = ACLTemplatedPolicyVariables(name=variable)
    return [ACLTemplatedPolicy(template_name=f"builtin/{name}", template_variables=variables)]


async def test_identities_and_templates_that_concern_the_cluster_are_refused_in_a_namespace() -> None:
    server = await team_server()
    templates = (("node", "n"), ("api-gateway", "g"), ("dns",), ("nomad-server",), ("nomad-client",))
    grants: list[dict[str, Any]] = [{"templated_policies": template(*one)} for one in templates]
    for grant in (*grants, {"node_identities": [ACLNodeIdentity(node_name="n", datacenter="dc1")]}):
        assert "not allowed in the namespace" in await outcome(server, "ACL.TokenSet", acl_token=ACLToken(**grant))
        assert "not allowed in the namespace" in await outcome(server, "ACL.RoleSet", role=ACLRole(name="r", **grant))


async def test_service_identities_stay_in_their_namespace_and_agents_read_all_services() -> None:
    server = await team_server()

    async def services(access: Any, **fields: Any) -> list[str]:
        authz = server.acl.authorizer((await server.token(**fields)).secret_id)
        return [name for name in ("", "shop", "bank") if authz.within(name).allowed("service", access, "web")]

    identity = [ACLServiceIdentity(service_name="web")]
    for access in ("read", "write"):
        assert await services(access, service_identities=identity) == [""]
        assert await services(access, service_identities=identity, namespace="shop") == ["shop"]
        assert await services(access, templated_policies=template("service", "web"), namespace="shop") == ["shop"]
    node = [ACLNodeIdentity(node_name="n", datacenter="dc1")]
    for grant in (
        {"node_identities": node},
        *({"templated_policies": template(*one)} for one in (("dns",), ("node", "n"))),
    ):
        assert await services("read", **grant) == ["", "shop", "bank"] and not await services("write", **grant)


async def test_lists_of_all_namespaces_have_the_rows_and_secrets_that_the_token_may_see() -> None:
    server = await team_server()
    for name in ("default", "shop", "bank"):
        await fill(server, name)
    await server.policy("audit", 'namespace "shop" { acl = "write" }\nnamespace "bank" { acl = "read" }')
    auditor = (await server.token("audit")).secret_id
    expected = {ROOT: {"", "shop", "bank"}, auditor: {"shop", "bank"}, server.admins["shop"]: {"shop"}}
    for method, (field, options) in LISTS.items():
        for secret, names in expected.items():
            reply = await server.call(method, namespace="*", token=secret, **options)
            assert {row.namespace for row in getattr(reply, field)} == names
            assert reply.results_filtered_by_acls == (secret != ROOT)
        assert {row.namespace for row in getattr(await server.call(method, token=ROOT, **options), field)} == {""}
        assert not getattr(await server.call(method, namespace="unknown", token=ROOT, **options), field)
        with pytest.raises(PermissionDenied):
            await server.call(method, namespace="*", **options)
    listed = (await server.call("ACL.TokenList", namespace="*", token=auditor, **ALL_TOKENS)).tokens
    accessors = [row.accessor_id for row in server.store.acl.tokens]
    batch = await server.call("ACL.TokenBatchRead", accessor_ids=accessors, namespace="*", token=auditor)
    for rows in (listed, batch.tokens):
        assert {(row.namespace, row.secret_id == HIDDEN_SECRET) for row in rows} == {("shop", False), ("bank", True)}
    assert batch.redacted


async def test_writes_into_an_unknown_or_invalid_namespace_are_refused_after_the_rights() -> None:
    server = await team_server()
    before = all_rows(server)
    for name, error in (("unknown", NamespaceNotFound), ("*", InvalidNamespace), ("Shop", InvalidNamespace)):
        with pytest.raises(error):
            await server.token(namespace=name)
    with pytest.raises(PermissionDenied):
        await server.as_team("shop", "ACL.TokenSet", namespace="unknown")
    assert all_rows(server) == before


class RecordingWatch(Watch):
    fired = False

    def fire(self) -> None:
        self.fired = True


def watch_rights(server: TeamServer) -> dict[str, RecordingWatch]:
    """Return, by namespace, a watch on a token's permissions and on all ACL rows."""
    watches, acl = {}, server.store.acl
    for name, secret in {"": ROOT, **server.admins}.items():
        watch = watches[name] = RecordingWatch()
        watch.track(*acl.rights_topics(secret))
        for table in (acl.tokens, acl.policies, acl.roles, acl.methods, acl.rules):
            table.track(name, watch)
        server.store.watches.add(watch)
    return watches


def fired(watches: dict[str, RecordingWatch]) -> list[str]:
    return [name for name, watch in watches.items() if watch.fired]


async def test_a_change_in_one_namespace_wakes_no_watcher_of_another() -> None:
    server = await team_server()
    for name in ("shop", ""):
        watches = watch_rights(server)
        indexes = {one: server.store.acl.all_tokens(None, one)[1] for one in ("", "shop", "bank", "*")}
        await fill(server, name)
        assert fired(watches) == [name]
        assert [one for one, index in indexes.items() if server.store.acl.all_tokens(None, one)[1] > index] == [
            name,
            "*",
        ]


async def test_changes_of_the_defaults_apply_at_once_and_wake_only_their_namespace() -> None:
    server = await team_server()
    policy = await server.policy("everywhere", READ_EVERYWHERE)
    role = await server.call("ACL.RoleSet", role=ACLRole(name="r", policies=[ACLLink(id=policy.id)]), token=ROOT)

    def readers() -> list[str]:
        return [name for name, secret in server.admins.items() if server.acl.authorizer(secret).key_read("k")]

    assert readers() == []
    watches = watch_rights(server)
    await server.set_defaults("shop", roles=(role.id,))
    assert readers() == ["shop"] and fired(watches) == ["shop"]
    watches = watch_rights(server)
    await server.call("ACL.PolicySet", policy=msgspec.structs.replace(policy, rules=""), token=ROOT)
    assert readers() == [] and fired(watches) == ["", "shop"]
    await server.call("ACL.PolicySet", policy=policy, token=ROOT)
    await server.set_defaults("bank", policies=(policy.id,))
    assert readers() == ["shop", "bank"]
    watches = watch_rights(server)
    await server.call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT)
    assert readers() == [] and fired(watches) == ["", "shop", "bank"]


async def test_tokens_stop_working_when_the_deletion_begins_and_are_purged_first() -> None:
    server = await team_server()
    await fill(server, "shop")
    await fill(server, "bank")
    secret, others = server.admins["shop"], [row for row in all_rows(server) if row.namespace != "shop"]
    own_token = ACLTokenGetRequest(token_id=secret, token_id_type="secret")
    assert server.acl.authorizer(secret).home == "shop"
    assert (await dispatch(server, "ACL.TokenRead", own_token)).found_token
    watches = watch_rights(server)
    await server.raft.propose(mark_command("shop"))
    assert fired(watches) == ["shop"]
    with pytest.raises(ACLNotFound):
        server.acl.authorizer(secret)
    assert (await dispatch(server, "ACL.TokenRead", own_token)).found_token is None
    with pytest.raises(NamespaceNotFound, match="is being deleted"):
        await server.token(namespace="shop")
    await server.raft.propose(purge_command("shop", 2))
    assert [type(row) for row in all_rows(server) if row.namespace == "shop"].count(ACLToken) == 0
    assert len(all_rows(server)) == len(others) + 5
    while await server.raft.propose(purge_command("shop", 2)):
        index = server.store.acl.all_policies(None, "shop")[1]
    assert all_rows(server) == others and server.store.acl.all_policies(None, "shop")[1] > index


async def test_the_servers_own_token_covers_all_namespaces() -> None:
    server = await team_server()
    authz = server.acl.authorizer(server.store.metadata.value(MANAGEMENT_SECRET_KEY))
    assert authz.allows_all and authz.within("shop").allowed("acl", "write")


async def test_a_client_agent_gets_the_same_permissions() -> None:
    server = await team_server()
    policy = await server.policy("everywhere", READ_EVERYWHERE.replace("read", "write"))
    await server.set_defaults("shop", policies=(policy.id,))
    await server.policy("own", 'key "k" { policy = "read" }', namespace="shop")
    secret = (await server.token("own", namespace="shop")).secret_id

    async def read_token(args: ACLTokenGetRequest) -> ACLTokenResponse:
        reply: ACLTokenResponse = await dispatch(server, "ACL.TokenRead", args)
        return reply

    remote = RemoteTokens(server.acl.settings, "dc1", "dc1", read_token)
    await remote.refresh(secret)
    for authz in (remote.authorizer(secret), server.acl.authorizer(secret)):
        assert authz.home == "shop"
        assert [name for name in ("", "shop", "bank") if authz.within(name).allowed("key", "write", "k")] == [
            "",
            "bank",
        ]


async def test_an_agent_without_namespaces_is_never_given_a_token_or_policy_of_one() -> None:
    server = await team_server()
    secret = server.admins["shop"]
    policy_ids = [row.id for row in server.store.acl.policies]
    for expanded in (False, True):
        reply = await server.call("ACL.TokenRead", token_id=secret, token_id_type="secret", expanded=expanded)
        assert reply.token is None and reply.namespaced_token.namespace == "shop"
    with pytest.raises(ACLNotFound):
        await server.as_team("shop", "ACL.PolicyResolve", policy_ids=policy_ids)
    with pytest.raises(ACLNotFound):
        await server.as_team("shop", "ACL.RoleResolve")
    with pytest.raises(PermissionDenied):
        await server.as_team("shop", "ACL.PolicyBatchRead", policy_ids=policy_ids)
    batch = await server.call("ACL.PolicyBatchRead", policy_ids=policy_ids, token=ROOT)
    assert {row.namespace for row in batch.policies} == {""}


async def test_each_authorization_can_name_its_namespace() -> None:
    server = await team_server()
    requests = [ACLAuthorizationRequest("write", "key", "k", name) for name in ("", "shop", "bank", "default", "*")]
    requests.append(ACLAuthorizationRequest("read", "namespace", "shop"))
    replies = await server.as_team("shop", "ACL.Authorize", requests=requests)
    assert [reply.allow for reply in replies] == [True, True, False, False, False, True]
    assert replies[2].namespace == "bank"
    assert not (await server.as_team("shop", "ACL.Authorize", requests=requests, namespace="bank"))[0].allow


async def test_rows_and_their_indexes_are_restored_from_their_records() -> None:
    server = await team_server()
    await fill(server, "default")
    await fill(server, "shop")
    restored = Store()
    for old, new in ((server.store.namespaces, restored.namespaces), (server.store.acl, restored.acl)):
        for source, target in zip(old.records(), new.records(), strict=True):
            for row in source.rows():
                target.load_value(source.value(row))
    for name in ("", "shop", "bank", "*"):
        assert restored.acl.all_tokens(None, name) == server.store.acl.all_tokens(None, name)
        assert restored.acl.all_methods(None, name) == server.store.acl.all_methods(None, name)


async def test_a_new_token_keeps_the_cached_permissions_of_others_and_a_changed_one_loses_its_own() -> None:
    server = await team_server()
    secret = server.admins["bank"]
    authz = server.acl.authorizer(secret)
    await server.token(namespace="shop")
    assert server.acl.authorizer(secret) is authz and authz.within("bank") is authz.within("bank")
    await server.as_team("bank", "ACL.TokenSet", acl_token=ACLToken(accessor_id=authz.accessor))
    assert not server.acl.authorizer(secret).within("bank").key_read("k")
