"""The mesh's authority in a secondary datacenter: one trust domain, keys of its own, renewals and rotations."""

from __future__ import annotations

import time

import msgspec
import pytest
from cryptography import x509

from mesh.identity import certificates
from mesh.naming import CaIdentity, ServiceIdentity
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.structs.connect import CAConfiguration, CARequest
from server.certificate_authority import authority, roots
from server.certificate_authority.roots import RENEW_AT, is_renewal_due
from tests.server.certificate_authority.mesh_server import MeshServer, chain, is_trusted


async def federation() -> tuple[MeshServer, MeshServer]:
    primary = MeshServer()
    await primary.ca.initialize()
    secondary = MeshServer(primary)
    await secondary.ca.initialize()
    return primary, secondary


async def test_nothing_is_issued_before_the_primary_datacenter_was_reached() -> None:
    primary = MeshServer()
    secondary = MeshServer(primary)
    await secondary.ca.initialize()
    with pytest.raises(RpcError, match="no certificate authority yet"):
        await secondary.follow()
    with pytest.raises(RpcError, match="not initialized"):
        await secondary.leaf()
    await primary.ca.initialize()
    await secondary.follow()
    assert await secondary.leaf()


async def test_leaves_of_both_datacenters_lead_to_the_same_root() -> None:
    primary, secondary = await federation()
    await secondary.follow()
    assert secondary.ca.trust_domain == primary.ca.trust_domain and secondary.root() == primary.root()
    leaf, intermediate = chain(await secondary.leaf())
    leaf.verify_directly_issued_by(intermediate)
    intermediate.verify_directly_issued_by(primary.root())
    assert intermediate.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0
    own = secondary.store.connect_ca.provider_states.rows()[0].private_key
    assert own != primary.store.connect_ca.provider_states.rows()[0].private_key


async def test_an_unchanged_response_changes_nothing() -> None:
    _, secondary = await federation()
    await secondary.follow()
    index = secondary.raft.index
    await secondary.follow()
    assert secondary.raft.index == index


async def test_an_unknown_provider_from_consul_is_replaced_by_the_builtin_one() -> None:
    _, secondary = await federation()
    await secondary.follow()
    before = secondary.store.connect_ca
    for state in before.provider_states.rows():
        before.provider_states.delete(state.id)
    aws = CAConfiguration(cluster_id="c", provider="aws-pca", config={"ExistingARN": "arn:aws:acm-pca:x"})
    await secondary.raft.propose(encode_command(CommandType.CONNECT_CA, CARequest(op="set-config", config=aws)))
    await secondary.follow()
    assert is_trusted(await secondary.leaf(), secondary.root())
    assert before.config is not None and before.config.provider == "consul"


async def test_a_rotation_and_another_kind_of_key_are_followed() -> None:
    primary, secondary = await federation()
    await secondary.follow()
    before = secondary.root()
    await primary.ca.configure(CAConfiguration(provider="consul", config={"PrivateKeyBits": 384}))
    await secondary.follow()
    assert secondary.root() == primary.root() != before
    assert len(secondary.store.connect_ca.roots) == 2
    leaf, intermediate, crossed = chain(await secondary.leaf())
    leaf.verify_directly_issued_by(intermediate)
    intermediate.verify_directly_issued_by(crossed)  # For clients that do not have the new root yet.
    crossed.verify_directly_issued_by(before)
    await secondary.ca.configure(CAConfiguration(provider="consul", config={"PrivateKeyBits": 521}))
    await secondary.follow()
    assert secondary.root() == primary.root()
    key = chain(await secondary.leaf())[1].public_key()
    assert key.key_size == 521  # type: ignore[union-attr]


async def test_a_new_root_is_trusted_before_this_datacenter_issues_under_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(authority, "PROPAGATION_DELAY", 0.0)
    primary, secondary = await federation()
    await secondary.follow()
    before = secondary.root()
    wanted = {"PrivateKeyBits": 384}
    await primary.ca.configure(CAConfiguration(provider="consul", config=wanted, force_without_cross_signing=True))

    async def refuse(csr: str) -> str:
        raise RpcError("Vault is not responding")

    with monkeypatch.context() as away:
        away.setattr(primary.ca, "sign_intermediate", refuse)
        with pytest.raises(RpcError, match="Vault is not responding"):
            await secondary.follow()
    known = {root.root_cert: root.active for root in secondary.store.connect_ca.roots}
    assert known == {certificates.to_pem(before): True, certificates.to_pem(primary.root()): False}
    assert is_trusted(await secondary.leaf(), before)
    await secondary.follow()
    assert secondary.root() == primary.root() and is_trusted(await secondary.leaf(), primary.root())


async def test_the_intermediate_is_renewed_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    _, secondary = await federation()
    await secondary.follow()
    old = chain(await secondary.leaf())[1]
    assert not is_renewal_due(old, time.time())
    life = old.not_valid_after_utc.timestamp() - old.not_valid_before_utc.timestamp()
    late = old.not_valid_before_utc.timestamp() + life * RENEW_AT + 60
    monkeypatch.setattr(time, "time", lambda: late)
    await secondary.follow()
    leaf, new = chain(await secondary.leaf())
    leaf.verify_directly_issued_by(new)
    assert new.not_valid_after_utc > old.not_valid_after_utc


async def test_only_the_primary_signs_intermediates_and_only_for_its_domain() -> None:
    primary, secondary = await federation()
    key = certificates.generate_key()
    for identity, reason in (
        (CaIdentity("elsewhere.consul"), "not for the authority of"),
        (ServiceIdentity(primary.ca.trust_domain, "default", "dc2", "web"), "not for the authority of"),
    ):
        with pytest.raises(RpcError, match=reason):
            await primary.call("ConnectCA.SignIntermediate", csr=certificates.create_request(key, identity))
    await secondary.follow()
    wanted = certificates.create_request(key, CaIdentity(primary.ca.trust_domain))
    with pytest.raises(RpcError, match="only the primary datacenter"):
        await secondary.call("ConnectCA.SignIntermediate", csr=wanted)


@pytest.mark.parametrize("identifier", ["00", "zz"])
async def test_the_key_of_an_earlier_intermediate_certificate_does_not_sign(
    identifier: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, secondary = await federation()
    await secondary.follow()
    (state,) = secondary.store.connect_ca.provider_states.rows()
    from_consul = msgspec.structs.replace(state, id=identifier)
    for op, row in (("set-provider-state", from_consul), ("delete-provider-state", state)):
        await secondary.raft.propose(encode_command(CommandType.CONNECT_CA, CARequest(op=op, provider_state=row)))
    monkeypatch.setattr(roots, "is_renewal_due", lambda certificate, now: True)
    await secondary.follow()
    assert certificates.to_pem(chain(await secondary.leaf())[1]) != state.intermediate_cert


async def test_roots_of_a_former_trust_domain_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    primary, secondary = await federation()
    await secondary.follow()
    before = secondary.root()
    secondary.forward_to = primary = MeshServer()
    primary.ca.initial_config = {"ClusterID": "another"}
    await primary.ca.initialize()
    await secondary.follow()
    known = {root.root_cert: root.active for root in secondary.store.connect_ca.roots}
    assert known == {certificates.to_pem(before): False, certificates.to_pem(primary.root()): True}
    later = time.time() + 2 * 72 * 3600 + 60
    monkeypatch.setattr(time, "time", lambda: later)
    await secondary.follow()
    assert len(secondary.store.connect_ca.roots) == 1


async def test_a_promoted_datacenter_gets_a_root_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(authority, "PROPAGATION_DELAY", 0.0)
    primary, secondary = await federation()
    await secondary.follow()
    secondary.datacenter = "dc1"
    secondary.lead_anew()
    await secondary.ca.configure(CAConfiguration(provider="consul", config={"LeafCertTTL": "24h"}))
    assert secondary.root() != primary.root()
    assert is_trusted(await secondary.leaf(), secondary.root())
