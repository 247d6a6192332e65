"""The identities that the authority signs, and the rights that they need."""

import pytest

from mesh.identity import certificates
from mesh.naming import GatewayIdentity, Identity, ServiceIdentity
from model.errors import NamespaceNotFound, RpcError
from model.structs.acl import ACLServiceIdentity, ACLToken
from model.structs.connect import IssuedCert
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.leader.access import create_builtins
from tests.server.certificate_authority.mesh_server import MeshServer, is_trusted
from tests.server.endpoints.acl_server import ROOT
from tests.support.namespaces import create_command, mark_command


async def sign(server: MeshServer, identity: Identity, token: str = "") -> IssuedCert:
    issued: IssuedCert = await server.call(
        "ConnectCA.Sign", csr=certificates.create_request(certificates.generate_key(), identity), token=token
    )
    return issued


async def test_a_mesh_gateway_gets_a_certificate_with_mesh_write() -> None:
    server = MeshServer()
    await server.ca.initialize()
    identity = GatewayIdentity(server.ca.trust_domain, "dc1")
    issued = await sign(server, identity)
    assert (issued.kind, issued.kind_uri) == ("mesh-gateway", identity.uri) and is_trusted(issued, server.root())
    settings = AclSettings(enabled=True, default_allow=False)
    server.acl = Resolver(settings, "dc1", lambda: server.store, server.now_nanoseconds)
    await create_builtins(server)
    with pytest.raises(RpcError, match="lacks permission 'mesh:write'"):
        await sign(server, identity)


async def test_a_service_with_a_slash_in_its_name_gets_no_certificate() -> None:
    server = MeshServer()
    await server.ca.initialize()
    with pytest.raises(RpcError, match=r"not in the expected format: .*/svc/a/b"):
        await sign(server, ServiceIdentity(server.ca.trust_domain, "default", "dc1", "a/b"))


@pytest.mark.parametrize("is_secondary", [False, True])
async def test_an_identity_is_signed_only_in_a_namespace_that_exists(is_secondary: bool) -> None:
    server = primary = MeshServer()
    await primary.ca.initialize()
    if is_secondary:
        server = MeshServer(primary)
        await server.follow()
    identity = ServiceIdentity(server.ca.trust_domain, "prod", server.datacenter, "web")
    with pytest.raises(RpcError, match='from an unknown namespace: "prod"'):
        await sign(server, identity)
    await server.raft.propose(create_command("prod"))
    issued = await sign(server, identity)
    assert (issued.namespace, issued.service_uri) == ("prod", identity.uri) and is_trusted(issued, primary.root())
    for namespace in ("staging", "Prod", "*"):
        with pytest.raises(RpcError, match="namespace"):
            await sign(server, identity._replace(namespace=namespace))
    await server.raft.propose(mark_command("prod"))
    with pytest.raises(NamespaceNotFound, match="is being deleted"):
        await sign(server, identity)


async def test_a_token_gets_certificates_only_in_its_own_namespace() -> None:
    server = MeshServer()
    await server.ca.initialize()
    settings = AclSettings(enabled=True, default_allow=False, initial_management=ROOT)
    server.acl = Resolver(settings, "dc1", lambda: server.store, server.now_nanoseconds)
    await create_builtins(server)
    for namespace in ("prod", "staging"):
        await server.raft.propose(create_command(namespace))
    row = ACLToken(service_identities=[ACLServiceIdentity(service_name="web")], namespace="staging")
    token = (await server.call("ACL.TokenSet", acl_token=row, token=ROOT)).secret_id
    identity = ServiceIdentity(server.ca.trust_domain, "staging", "dc1", "web")
    assert (await sign(server, identity, token)).service_uri == identity.uri
    for namespace in ("prod", "default", "unknown"):
        with pytest.raises(RpcError, match="lacks permission 'service:write'"):
            await sign(server, identity._replace(namespace=namespace), token)
