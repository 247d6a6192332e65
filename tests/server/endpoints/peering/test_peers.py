"""Peering tokens: who may create and use them, and what is rejected before any connection is made."""

from __future__ import annotations

import base64
import json
from typing import Any, cast

import pytest

from model.errors import NoLeader, RpcError
from model.structs.config_entries import (
    ExportedService,
    ExportedServicesConfigEntry,
    MeshConfigEntry,
    PeeringMeshConfig,
    ServiceConsumer,
)
from model.structs.peer_stream import encode
from model.structs.peering import ExchangeSecretResponse, PeeringToken
from rpc.grpc import client
from rpc.grpc.status import CallError, Code
from server.endpoints.peering import peers as peering
from server.endpoints.peering.peer_port import error_code
from server.endpoints.peering.peers import mesh_gateway_addresses, parse_token
from server.query.context import Context, ServerMember
from tests.server.certificate_authority.mesh_server import MeshServer


async def cluster() -> MeshServer:
    server = MeshServer()
    server.members = [ServerMember("id-1", "node1", "127.0.0.1:8300", "alive", grpc_tls="10.0.0.1:8503")]
    await server.ca.initialize()
    return server


async def token(server: MeshServer, name: str = "east", **fields: Any) -> PeeringToken:
    made = await server.call("Peering.GenerateToken", peer_name=name, **fields)
    return parse_token(made.peering_token)


async def test_a_token_has_the_servers_addresses_and_how_to_verify_them() -> None:
    server = await cluster()
    said = await token(server, server_external_addresses=["peer.example.com:443"])
    assert said.server_addresses == ["peer.example.com:443"]
    assert (await token(server)).server_addresses == ["10.0.0.1:8503"]
    assert said.server_name == f"server.dc1.peering.{server.ca.trust_domain}"
    assert (await server.call("Peering.Read", name="east")).peerings[0].id == said.peer_id


async def test_peers_connect_to_mesh_gateways_if_the_mesh_entry_says_so() -> None:
    server = await cluster()
    mesh = MeshConfigEntry(peering=PeeringMeshConfig(peer_through_mesh_gateways=True))
    await server.call("ConfigEntry.Apply", op="upsert", entry=mesh)
    with pytest.raises(RpcError, match="but no mesh gateway instances are registered"):
        await token(server)
    wan = {"wan": {"Address": "2001:db8::1", "Port": 443}}
    service = {"Kind": "mesh-gateway", "Service": "gw", "Port": 8443, "TaggedAddresses": wan}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": service})
    assert (await token(server)).server_addresses == ["[2001:db8::1]:443"]
    assert mesh_gateway_addresses(cast(Context, server), wan=False) == ["10.0.0.9:8443"]


async def test_peering_through_our_gateway_retries_until_it_reaches_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[str] = []

    async def ask(address: str, *_: Any) -> bytes:
        asked.append(address)
        if address == "10.9.9.9:8503":
            raise CallError(Code.UNAVAILABLE, "no way out")
        if len(asked) < 12:
            raise client.WrongServer(Code.UNAVAILABLE, "Hostname mismatch")
        return encode(ExchangeSecretResponse(stream_secret="s"))

    monkeypatch.setattr(client, "call_unary", ask)
    monkeypatch.setattr(peering, "PAUSE", 0)
    server = await cluster()
    mesh = MeshConfigEntry(peering=PeeringMeshConfig(peer_through_mesh_gateways=True))
    await server.call("ConfigEntry.Apply", op="upsert", entry=mesh)
    service = {"Kind": "mesh-gateway", "Service": "gw", "Port": 8443}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": service})
    said = {"CA": None, "ServerAddresses": ["10.9.9.9:8503"], "ServerName": "other", "PeerID": "p"}
    secret = base64.b64encode(json.dumps({**said, "EstablishmentSecret": "e"}).encode()).decode()
    await server.call("Peering.Establish", peer_name="east", peering_token=secret)
    assert asked == [*["10.0.0.9:8443", "10.9.9.9:8503"] * 6, "10.0.0.9:8443"]
    assert (await server.call("Peering.List")).peerings[0].state == "ESTABLISHING"


async def test_only_the_latest_tokens_secret_is_exchanged_for_a_stream_secret() -> None:
    server = await cluster()
    old, new = await token(server), await token(server)
    for secret in (old.establishment_secret, "", "x"):
        with pytest.raises(RpcError, match="invalid peering establishment secret") as wrong:
            await server.call("Peering.ExchangeSecret", peer_id=new.peer_id, establishment_secret=secret)
        assert error_code(wrong.value) is Code.PERMISSION_DENIED
    assert error_code(NoLeader()) is Code.UNAVAILABLE, "the token may work a moment later"
    answer = await server.call(
        "Peering.ExchangeSecret", peer_id=new.peer_id, establishment_secret=new.establishment_secret
    )
    assert answer.stream_secret
    with pytest.raises(RpcError, match="invalid peering establishment secret"):
        await server.call("Peering.ExchangeSecret", peer_id=new.peer_id, establishment_secret=new.establishment_secret)
    assert (await server.call("Peering.List")).peerings[0].state == "ESTABLISHING"


async def test_each_peer_has_the_services_that_are_exported_to_it() -> None:
    server = await cluster()
    for name in ("east", "west", "north"):
        await token(server, name)
    consumers = {"web": ("east", "west"), "api": ("west", "gone")}
    entry = ExportedServicesConfigEntry(
        name="default",
        services=[
            ExportedService(name=name, consumers=[ServiceConsumer(peer=peer) for peer in peers])
            for name, peers in consumers.items()
        ],
    )
    await server.call("ConfigEntry.Apply", op="upsert", entry=entry)
    found = (await server.call("Internal.ExportedPeeredServices")).services
    assert {peer: [one.name for one in names] for peer, names in found.items()} == {
        "east": ["web"],
        "west": ["api", "web"],
    }


async def test_no_response_contains_secrets() -> None:
    server = await cluster()
    said = await token(server)
    assert said.establishment_secret not in repr(await server.call("Peering.List"))


async def test_without_a_port_for_peers_there_is_no_token() -> None:
    server = await cluster()
    server.members = []
    with pytest.raises(RpcError, match=r"ports\.grpc_tls"):
        await token(server)


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"ServerAddresses": ["10.0.0.1"]}, "not a valid peering server address"),
        ({"ServerAddresses": ["a b:80"]}, "not a valid peering server address"),
        ({"ServerAddresses": ["10.0.0.1:8503"] * 100}, "more than 64 server addresses"),
        ({"ServerName": ""}, "server name value is empty"),
        ({"CA": "x" * (1 << 20)}, "more than"),
        ({"PeerID": 5}, "cannot unmarshal number"),
    ],
)
def test_malformed_tokens_are_rejected(changed: dict[str, Any], reason: str) -> None:
    said = {"CA": None, "ServerAddresses": ["10.0.0.1:8503"], "ServerName": "s", "PeerID": "p", **changed}
    with pytest.raises(RpcError, match=reason):
        parse_token(base64.b64encode(json.dumps(said).encode()).decode())
