"""Templated policies: what they grant, validation, storage and replication."""

import msgspec
import pytest

from model.acl.authorizer import Access, Resource
from model.acl.templates import TEMPLATES
from model.codec.wire import to_wire
from model.compat.log_formats import LogFormat
from model.structs.acl import (
    ACLLink,
    ACLRole,
    ACLServiceIdentity,
    ACLTemplatedPolicy,
    ACLTemplatedPolicyVariables,
    ACLToken,
)
from server.fsm import Fsm
from server.query.context import ServerMember
from server.state.store import Store
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal
from tests.server.leader.acl_secondary import Secondary


def templated(name: str, variable: str = "", *datacenters: str) -> ACLTemplatedPolicy:
    variables = ACLTemplatedPolicyVariables(name=variable) if variable else None
    return ACLTemplatedPolicy(
        template_name=name, template_variables=variables, datacenters=list(datacenters) if datacenters else None
    )


def may(server: AclServer, secret: str, resource: Resource, access: Access, name: str = "") -> bool:
    return server.acl.authorizer(secret).allowed(resource, access, name)


@pytest.mark.parametrize(
    ("policy", "allowed", "refused"),
    [
        (templated("builtin/service", "web"), ("service", "write", "web-sidecar-proxy"), ("service", "write", "db")),
        (templated("builtin/node", "n1"), ("node", "write", "n1"), ("node", "read", "n2")),
        (templated("builtin/dns"), ("query", "read", "q"), ("service", "write", "web")),
        (templated("builtin/nomad-server"), ("acl", "write", ""), ("node", "write", "n1")),
        (templated("builtin/nomad-client"), ("service", "write", "web"), ("acl", "read", "")),
        (templated("builtin/api-gateway", "gw"), ("mesh", "read", ""), ("service", "write", "web")),
        (templated("builtin/service", "web", "dc1"), ("service", "write", "web"), ("key", "read", "a")),
    ],
)
async def test_a_token_gets_the_permissions_of_its_template(
    policy: ACLTemplatedPolicy, allowed: tuple[str, str, str], refused: tuple[str, str, str]
) -> None:
    server = await acl_server()
    token = await server.token(templated_policies=[policy])
    role = await server.call("ACL.RoleSet", role=ACLRole(name="r", templated_policies=[policy]), token=ROOT)
    by_role = await server.token(roles=[ACLLink(id=role.id)])
    for secret in (token.secret_id, by_role.secret_id):
        assert may(server, secret, *allowed)
        assert not may(server, secret, *refused)


async def test_a_template_applies_only_in_its_datacenters_and_revokes_nothing() -> None:
    server = await acl_server()
    elsewhere = await server.token(templated_policies=[templated("builtin/service", "web", "dc2")])
    assert not may(server, elsewhere.secret_id, "service", "write", "web")
    both = await server.token(
        service_identities=[ACLServiceIdentity(service_name="web")],
        templated_policies=[templated("builtin/service", "web", "dc2")],
    )
    assert may(server, both.secret_id, "service", "write", "web")


@pytest.mark.parametrize(
    ("policy", "problem"),
    [
        (templated(""), "TemplatedPolicies[0]: TemplateName is missing"),
        (templated("builtin/other"), 'TemplatedPolicies[0]: TemplateName: no such templated policy: "builtin/other"'),
        (templated("builtin/service"), "TemplatedPolicies[0]: TemplateVariables.Name is missing"),
        (templated("builtin/dns", "web"), "TemplatedPolicies[0]: TemplateVariables.Name: builtin/dns takes no"),
        (templated("builtin/node", 'a" { policy = "read" } acl = "write" #'), "TemplateVariables.Name: only"),
        (templated("builtin/node", "x" * 257), "TemplateVariables.Name: only"),
        (msgspec.structs.replace(templated("builtin/dns"), template_id="x"), "TemplateID is not that of builtin/dns"),
    ],
)
async def test_invalid_templated_policies_are_rejected_by_field(policy: ACLTemplatedPolicy, problem: str) -> None:
    server = await acl_server()
    before = len(server.store.acl.tokens)
    token = ACLToken(templated_policies=[policy])
    assert problem in await refusal(server.call("ACL.TokenSet", acl_token=token, token=ROOT))
    role = ACLRole(name="r", templated_policies=[policy])
    assert problem in await refusal(server.call("ACL.RoleSet", role=role, token=ROOT))
    assert len(server.store.acl.tokens) == before


async def test_an_update_without_templates_removes_them_and_a_clone_keeps_them() -> None:
    server = await acl_server()
    token = await server.token(templated_policies=[templated("builtin/dns"), templated("builtin/dns")])
    assert token.templated_policies == [
        ACLTemplatedPolicy(template_name="builtin/dns", template_id=TEMPLATES["builtin/dns"].id)
    ]
    clone = await server.call("ACL.TokenClone", acl_token=ACLToken(accessor_id=token.accessor_id), token=ROOT)
    assert may(server, clone.secret_id, "query", "read", "q")
    changed = ACLToken(accessor_id=token.accessor_id)
    updated = await server.call("ACL.TokenSet", acl_token=changed, token=ROOT)
    assert updated.hash != token.hash
    assert not may(server, token.secret_id, "query", "read", "q")


async def test_templates_are_replicated_to_other_datacenters() -> None:
    primary = await acl_server()
    token = await primary.token(templated_policies=[templated("builtin/node", "n1")])
    secondary = Secondary(primary)
    await secondary.copy()
    assert secondary.acl.authorizer(token.secret_id).allowed("node", "write", "n1")


async def test_templates_survive_the_log_and_are_omitted_when_unset() -> None:
    server = await acl_server()
    token = await server.token(templated_policies=[templated("builtin/node", "n1")])
    again = Fsm(Store(clock=lambda: 0.0))
    for index, command in server.raft.commands:
        again.apply(index, 1, command)
    assert again.store.acl.token(token.accessor_id) == server.store.acl.token(token.accessor_id)
    assert "TemplatedPolicies" not in to_wire(ACLToken()) | to_wire(ACLRole())


async def test_templates_require_all_servers_to_be_upgraded() -> None:
    server = await acl_server()
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "failed", log_format=LogFormat.RELEASE_0_1))
    token = ACLToken(templated_policies=[templated("builtin/dns")])
    assert "upgrade old first" in await refusal(server.call("ACL.TokenSet", acl_token=token, token=ROOT))
    await server.token()
