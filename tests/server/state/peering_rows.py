"""Sample peerings."""

from __future__ import annotations

from model.structs.peering import (
    PENDING,
    Peering,
    RemoteInfo,
)

EAST = Peering(
    id="11111111-2222-3333-4444-555555555555",
    name="east",
    state=PENDING,
    meta={"a": "b"},
    peer_id="22222222-2222-3333-4444-555555555555",
    peer_ca_pems=["one", "two"],
    peer_server_name="server.dc2",
    peer_server_addresses=["10.0.0.1:8503"],
    remote=RemoteInfo(datacenter="dc2"),
)
