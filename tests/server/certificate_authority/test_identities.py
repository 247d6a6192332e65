"""The identities that the authority signs, and the rights that they need."""

import pytest

from mesh.identity import certificates
from mesh.naming import GatewayIdentity, Identity, ServiceIdentity
from model.errors import RpcError
from model.structs.connect import IssuedCert
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.leader.access import create_builtins
from tests.server.certificate_authority.mesh_server import MeshServer, is_trusted


async def sign(server: MeshServer, identity: Identity) -> IssuedCert:
    issued: IssuedCert = await server.call(
        "ConnectCA.Sign", csr=certificates.create_request(certificates.generate_key(), identity)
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
