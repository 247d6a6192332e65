"""Kubernetes service accounts: recorded in a token at login, and named by its certificates."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cryptography import x509

from connect_proxy.identity import peer_service
from mesh import naming
from mesh.identity import certificates
from model.compat.log_formats import LogFormat
from model.compat.newer_fields import find_requirement
from model.errors import RpcError
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLLoginParams, ACLToken
from server.acl.login.http_request import HttpRequest, HttpResponse
from server.acl.login.kubernetes import NAME_ANNOTATION
from server.acl.login.verifier import Verifier
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.leader.access import create_builtins
from tests.server.acl.login.tokens import sign, usual
from tests.server.certificate_authority.mesh_server import MeshServer, chain
from tests.server.endpoints.acl_server import ROOT
from tests.support.certificates import Authority
from tests.support.namespaces import create_command

ACCOUNT = naming.account_uri("prod", "shop")


async def kubernetes(request: HttpRequest) -> HttpResponse:
    user = {"username": "system:serviceaccount:prod:shop", "uid": "1"}
    metadata = {"annotations": {NAME_ANNOTATION: "admin"}}
    body = {"status": {"authenticated": True, "user": user}, "metadata": metadata}
    return HttpResponse(200, {}, json.dumps(body).encode())


async def start_server() -> MeshServer:
    server = MeshServer()
    await server.ca.initialize()
    settings = AclSettings(enabled=True, default_allow=False, initial_management=ROOT)
    server.acl = Resolver(settings, "dc1", lambda: server.store, server.now_nanoseconds)
    server.credentials = Verifier(kubernetes)
    await create_builtins(server)
    return server


@pytest.fixture
def authority(tmp_path: Path) -> str:
    return Path(Authority(tmp_path).ca).read_text()


async def log_in(server: MeshServer, authority: str, namespace: str = "", **settings: Any) -> ACLToken:
    config = {"Host": "127.0.0.1", "CACert": authority, "ServiceAccountJWT": sign(usual()), **settings}
    method = ACLAuthMethod(name="m", type="kubernetes", config=config)
    await server.call("ACL.AuthMethodSet", auth_method=method, namespace=namespace, token=ROOT)
    rule = ACLBindingRule(auth_method="m", bind_type="service", bind_name="web")
    await server.call("ACL.BindingRuleSet", binding_rule=rule, token=ROOT)
    token: ACLToken = await server.call("ACL.Login", auth=ACLLoginParams(auth_method="m", bearer_token=sign(usual())))
    return token


async def signed_uris(server: MeshServer, token: str) -> list[str]:
    identity = naming.ServiceIdentity(server.ca.trust_domain, "default", "dc1", "web")
    request = certificates.create_request(certificates.generate_key(), identity)
    leaf = chain(await server.call("ConnectCA.Sign", csr=request, token=token))[0]
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    assert certificates.read_identity(leaf) == peer_service(uris, server.ca.trust_domain) == identity
    return uris


async def test_certificates_name_the_verified_account_of_their_token(authority: str) -> None:
    server = await start_server()
    token = await log_in(server, authority, AccountIdentities=True)
    assert token.service_account == "prod/shop"
    assert (await signed_uris(server, token.secret_id))[1:] == [ACCOUNT]
    assert (await signed_uris(server, ROOT))[1:] == []
    assert find_requirement(token) == ("tokens with a service account", LogFormat.RELEASE_0_7)


async def test_other_auth_methods_record_no_account(authority: str) -> None:
    server = await start_server()
    assert (await signed_uris(server, (await log_in(server, authority)).secret_id))[1:] == []
    await server.raft.propose(create_command("team"))
    with pytest.raises(RpcError, match="AccountIdentities is only allowed"):
        await log_in(server, authority, "team", AccountIdentities=True)


async def test_only_a_login_sets_the_account(authority: str) -> None:
    server = await start_server()
    token = await log_in(server, authority, AccountIdentities=True)

    async def write(row: ACLToken, account: str) -> Any:
        changed = msgspec.structs.replace(row, service_account=account)
        return await server.call("ACL.TokenSet", acl_token=changed, token=ROOT)

    assert (await write(token, "")).service_account == "prod/shop"
    with pytest.raises(RpcError, match="Cannot change ServiceAccount"):
        await write(token, "prod/admin")
    with pytest.raises(RpcError, match="ServiceAccount field is disallowed"):
        await write(ACLToken(), "prod/admin")


@pytest.mark.parametrize(("signed", "wanted"), [([], [ACCOUNT]), ([ACCOUNT], []), ([ACCOUNT], [f"{ACCOUNT}2"])])
def test_a_providers_certificate_with_another_account_is_rejected(signed: list[str], wanted: list[str]) -> None:
    key, identity = certificates.generate_key(), naming.ServiceIdentity("a.consul", "default", "dc1", "web")
    root = certificates.create_root(key, "a.consul", 1, 1e9, 60, "tag")
    request, _ = certificates.load_request(certificates.create_request(key, identity))
    names = [x509.UniformResourceIdentifier(uri) for uri in signed]
    issued = certificates.sign_leaf(request, identity, root, key, 2, 1e9, 60, names)
    assert certificates.parse_issued(issued.pem, identity, signed) == issued
    with pytest.raises(certificates.CertificateError, match="is not for"):
        certificates.parse_issued(issued.pem, identity, wanted)
