"""Generated roots are replaced in time, revoked ones stay away, and what expires is listed."""

import io
import time

import pytest

from mesh.identity import agent_ca, certificates
from model.errors import InvalidRevocationWait, RootNotGenerated, RpcError
from model.structs.api_gateway import InlineCertificateConfigEntry
from model.structs.config_entries import TrustDomainConfigEntry
from model.structs.connect import CAConfiguration
from model.structs.peering import PeeringTrustBundle
from model.structs.trust import DAY
from server.certificate_authority import authority
from server.endpoints.operator.restored_keys import capture_keys, keep_keys
from server.expiries import list_expiries
from server.leader.root_revocation import RootRevocation
from server.spiffe.rows import read_jwt_keys
from server.state.revocations import ROOTS_KEY, read_revocation
from tests.server.certificate_authority.leaves import DEFAULTS, leaf, signed_by
from tests.server.certificate_authority.mesh_server import MeshServer


@pytest.fixture
async def server(monkeypatch):
    monkeypatch.setattr(authority, "PROPAGATION_DELAY", 0)
    server = MeshServer()
    await server.ca.initialize()
    return server


def save(server):
    server.fsm.export()(file := io.BytesIO())
    return lambda: server.fsm.decode(io.BytesIO(file.getvalue()))[0]


@pytest.mark.parametrize(
    ("days", "is_replaced", "is_cross_signed"),
    [(3550, False, False), (3570, True, True), (3660, True, False), (-9, True, False)],
)
async def test_a_generated_root_is_replaced_in_time(server, monkeypatch, days, is_replaced, is_cross_signed):
    table, now = server.store.connect_ca, time.time() + days * DAY
    old = table.active_root()
    monkeypatch.setattr(time, "time", lambda: now)
    for _ in range(2):
        await server.ca.maintain()
    new, chain = table.active_root(), await leaf(server.ca)
    assert len(table.roots) == 1 + is_replaced and (new.signing_key_id != old.signing_key_id) == is_replaced
    assert signed_by(chain, new) and [state.id for state in table.provider_states] == [DEFAULTS]
    assert (chain.count("BEGIN") == 2) == is_cross_signed
    if is_cross_signed:
        assert signed_by(new.intermediate_certs[0], old)
    [expiry] = list_expiries(server.store)
    assert expiry.not_after - now > expiry.notice


async def test_an_own_root_is_only_announced(server):
    key = certificates.generate_key()
    root = certificates.create_root(key, server.ca.trust_domain, 7, time.time(), 10 * DAY, "own")
    settings = {"PrivateKey": certificates.key_pem(key), "RootCert": certificates.to_pem(root)}
    await server.ca.configure(CAConfiguration(provider="consul", config=settings))
    await server.ca.maintain()
    [expiry] = list_expiries(server.store)
    assert expiry.not_after == root.not_valid_after_utc.timestamp() and expiry.notice == 30 * DAY
    with pytest.raises(RootNotGenerated):
        await server.call("ConnectCA.Rotate", revoke=True)
    assert read_revocation(server.store, ROOTS_KEY).requested_at == 0


@pytest.mark.parametrize("days", [-11, 5])
async def test_a_root_that_is_not_valid_now_is_refused(server, days):
    key, before = certificates.generate_key(), server.store.connect_ca.list_roots()
    root = certificates.create_root(key, server.ca.trust_domain, 7, time.time() + days * DAY, 10 * DAY, "own")
    settings = {"PrivateKey": certificates.key_pem(key), "RootCert": certificates.to_pem(root)}
    with pytest.raises(RpcError, match="the new root is not valid now"):
        await server.ca.configure(CAConfiguration(provider="consul", config=settings))
    assert server.store.connect_ca.list_roots() == before
    assert signed_by(await leaf(server.ca), server.store.connect_ca.active_root())


async def test_a_revocation_waits_for_other_datacenters_until_its_deadline(server, monkeypatch):
    monkeypatch.setattr(server, "datacenters", lambda: ["dc1", "dc2"])
    with pytest.raises(InvalidRevocationWait):
        await server.call("ConnectCA.Rotate", revoke=True, wait=-1)
    assert len(server.store.connect_ca.roots) == 1
    await server.call("ConnectCA.Rotate", revoke=True)

    async def advance():
        await RootRevocation(server).advance(read_revocation(server.store, ROOTS_KEY))
        status = await server.call("ConnectCA.RevocationStatus")
        return len(server.store.connect_ca.roots), status.is_confirmed, [text[:3] for text in status.waiting_for]

    assert await advance() == (2, False, ["dc2"])
    await server.call("ConnectCA.Revoke", wait=0)
    assert await advance() == await advance() == (1, False, ["dc2"])
    monkeypatch.setattr(server, "datacenters", lambda: ["dc1"])
    assert await advance() == (1, False, ["dc2"])  # A restart forgets it, too.
    await server.call("ConnectCA.Revoke", wait=0)
    assert await advance() == (1, True, [])
    await server.call("ConnectCA.Rotate")
    assert server.store.connect_ca.active_root().revocations == 1, "a rotation must not look like another revocation"


@pytest.mark.parametrize("revokes", [False, True])
async def test_a_restore_keeps_only_what_has_replaced_revoked_keys(server, revokes):
    await server.call("ConnectCA.RotateJWTKey")
    load = save(server)
    await server.call("ConnectCA.Rotate", revoke=revokes)
    await server.call("ConnectCA.RotateJWTKey", revoke=revokes)
    assert keep_keys(restored := load(), capture_keys(server.store, False)) == revokes
    expected = server.store if revokes else load()
    assert restored.connect_ca.roots.rows() == expected.connect_ca.roots.rows()
    assert restored.connect_ca.signing_state() == expected.connect_ca.signing_state()
    assert read_jwt_keys(restored)[0] == read_jwt_keys(expected)[0]
    assert not keep_keys(save(server)(), capture_keys(server.store, False))


async def test_the_certificates_of_others_are_listed(server):
    now, store = time.time(), server.store
    soon, late = (agent_ca.create_authority(now - 300 * DAY, days).certificate for days in (310, 400))
    store.peerings.bundles.put(PeeringTrustBundle(peer_name="east", root_pems=[soon, "no certificate", late]))
    store.config_entries.rows.put(TrustDomainConfigEntry(kind="trust-domain", name="corp.example", roots=[soon]))
    store.config_entries.rows.put(
        InlineCertificateConfigEntry(kind="inline-certificate", name="shop", certificate=soon)
    )
    expiries = (await server.call("Internal.Expiries")).expiries
    assert {item.name: round((item.not_after - now) / DAY) for item in expiries} == {
        "the mesh's root certificate": 3650,
        "the root of the peer east": 100,
        "the root of the trust domain corp.example": 10,
        "the inline certificate shop": 10,
    }
