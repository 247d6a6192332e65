"""What a server gives to an agent that brings a token of its own."""

import pytest

from mesh.identity import certificates
from mesh.naming import AgentIdentity
from model.errors import RpcError
from model.structs.acl import ACLAuthMethod
from model.structs.auto_config import AutoConfigAcl, AutoConfigEncryption, AutoConfigGossip, AutoConfigSettings
from server.acl.agent_offers import AutoConfigOffer
from server.acl.login.jwt_settings import JWT
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.server.certificate_authority.mesh_server import MeshServer

METHOD = ACLAuthMethod(name="introductions", type=JWT, config={"JWTValidationPubKeys": [pem(rsa_key())]})


class Configuring(MeshServer):
    """A server that admits any agent with a token from the issuer."""

    auto_config = AutoConfigOffer(METHOD, (), (), lambda: AutoConfigSettings(acl=AutoConfigAcl(enabled=True)))

    async def introduce(self, node: str, known: str = "") -> str:
        """Return the agent token that a node is given."""
        identity = AgentIdentity("any.consul", "dc1", node)
        request = certificates.create_request(certificates.generate_key(), identity)
        jwt = sign(usual(aud=None))
        reply = await self.call("AutoConfig.InitialConfiguration", node=node, jwt=jwt, csr=request, consul_token=known)
        return str(reply.config.acl.tokens.agent)


async def test_an_agent_keeps_its_token_until_it_is_deleted() -> None:
    server = Configuring()
    await server.ca.initialize()
    first = await server.introduce("web-1")
    assert await server.introduce("web-1", first) == first
    server.store.acl.tokens.delete(server.store.acl.tokens.rows()[0].accessor_id)
    second = await server.introduce("web-1", first)
    assert second not in ("", first)
    assert [one.secret_id for one in server.store.acl.tokens.rows()] == [second]


async def test_a_renamed_agent_gets_a_token_for_its_new_name() -> None:
    server = Configuring()
    await server.ca.initialize()
    server.acl.settings = server.acl.settings._replace(default_allow=False)
    second = await server.introduce("web-2", await server.introduce("web-1"))
    assert server.acl.authorizer(second).allowed("node", "write", "web-2")


async def test_no_certificate_is_signed_for_a_node_that_can_have_no_token() -> None:
    server = Configuring()
    await server.ca.initialize()
    signed = server.store.indexes.get("connect-ca-leaf-certs")
    with pytest.raises(RpcError, match="invalid node"):
        await server.introduce("web+1")
    assert server.store.indexes.get("connect-ca-leaf-certs") == signed


async def test_an_agent_gets_the_addresses_of_its_segment_and_without_gossip_no_key() -> None:
    server, gossip = Configuring(), AutoConfigGossip(encryption=AutoConfigEncryption("key"))
    server.auto_config = AutoConfigOffer(METHOD, (), (), lambda: AutoConfigSettings(gossip=gossip))
    await server.ca.initialize()
    fields = {"node": "web-1", "jwt": sign(usual(aud=None))}
    reply = await server.call("AutoConfig.InitialConfiguration", segment="alpha", **fields)
    assert (reply.config.gossip.retry_join, reply.config.gossip.encryption.key) == (["127.0.0.1:8303"], "key")
    assert (await server.call("AutoConfig.InitialConfiguration", no_gossip=True, **fields)).config.gossip is None
