"""The CA with inherited state: restored from Consul's snapshots, or kept by an external provider."""

import asyncio
import io
import tarfile
from typing import Any

import pytest
from cryptography.x509 import DNSName, SubjectAlternativeName

from mesh.identity import certificates
from mesh.naming import ServerIdentity
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.structs.connect import CAConfiguration, CAConsulProviderState, CARequest
from server.certificate_authority import authority as module
from server.certificate_authority.authority import CertificateAuthority
from server.certificate_authority.builtin import provider_id
from server.certificate_authority.settings import parse_config
from tests.server.certificate_authority.leaves import DEFAULTS, leaf, signed_by
from tests.server.endpoints.fake import FakeServer
from tests.support.tools import VECTORS


def authority(server: FakeServer) -> CertificateAuthority:
    async def apply(kind: int, request: Any) -> Any:
        return await server.raft.propose(encode_command(CommandType(kind), request))

    return CertificateAuthority("dc1", lambda: server.store, apply, server.uuid)


def test_the_provider_state_has_consuls_id() -> None:
    assert provider_id(parse_config({"LeafCertTTL": "72h"})) == DEFAULTS
    assert provider_id(parse_config({"PrivateKeyType": "rsa", "PrivateKeyBits": 2048})) != DEFAULTS


@pytest.mark.parametrize("archive", ["plain.snap", "full.snap"])
async def test_a_restored_consul_goes_on_signing_with_its_root(archive: str) -> None:
    server = FakeServer()
    with tarfile.open(VECTORS / archive, mode="r:gz") as tar:
        state = tar.extractfile("state.bin")
        assert state is not None
        server.fsm.restore(io.BytesIO(state.read()))
    ca = authority(server)
    before = server.store.connect_ca.active_root()
    await ca.initialize()
    after = server.store.connect_ca.active_root()
    assert before is not None and after == before
    assert signed_by(await leaf(ca), before)


async def test_a_state_under_an_older_name_is_renamed() -> None:
    server = FakeServer()
    ca = authority(server)
    await ca.initialize()
    table = server.store.connect_ca.provider_states
    [state] = table
    assert state.id == DEFAULTS
    table.delete(DEFAULTS)
    table.put(CAConsulProviderState(id="old", private_key=state.private_key, root_cert=state.root_cert))
    root = server.store.connect_ca.active_root()
    await ca.initialize()
    assert [one.id for one in table] == [DEFAULTS] and server.store.connect_ca.active_root() == root


async def test_a_root_with_an_external_key_is_kept_and_gets_a_successor() -> None:
    server = FakeServer()
    ca = authority(server)
    await ca.initialize()
    known = server.store.connect_ca
    old = known.active_root()
    assert old is not None
    for state in known.provider_states.rows():
        known.provider_states.delete(state.id)
    aws = CAConfiguration(cluster_id="c", provider="aws-pca", config={"ExistingARN": "arn:aws:acm-pca:x"})
    await server.raft.propose(encode_command(CommandType.CONNECT_CA, CARequest(op="set-config", config=aws)))
    await ca.initialize()
    new = known.active_root()
    assert new is not None and new.id != old.id and {root.id for root in known.roots} == {old.id, new.id}
    assert known.config is not None and known.config.provider == "consul" and "ExistingARN" not in known.config.config
    assert signed_by(await leaf(ca), new)


async def test_a_root_without_cross_signing_is_distributed_before_it_signs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PROPAGATION_DELAY", 3600.0)
    server = FakeServer()
    ca = authority(server)
    await ca.initialize()
    known = server.store.connect_ca
    old = known.active_root()
    assert old is not None
    wanted = CAConfiguration(provider="consul", config={"PrivateKeyBits": 384}, force_without_cross_signing=True)
    change = asyncio.ensure_future(ca.configure(wanted))
    while len(known.roots) == 1:
        await asyncio.sleep(0)
    assert signed_by(await leaf(ca), old)
    async with asyncio.timeout(60):
        await ca.initialize()  # Must not block: a new leader has other duties.
    change.cancel()  # For example, the server lost leadership.
    await asyncio.gather(change, return_exceptions=True)
    monkeypatch.setattr(module, "PROPAGATION_DELAY", 0.0)
    await ca.configure(wanted)
    new = known.active_root()
    assert new is not None and new.id != old.id and not new.intermediate_certs and signed_by(await leaf(ca), new)


async def test_a_server_certificate_has_only_the_peering_name() -> None:
    ca = authority(FakeServer())
    await ca.initialize()
    own = f"server.dc1.peering.{ca.trust_domain}"
    names = (own, f"server.dc2.peering.{ca.trust_domain}", "server.dc1.consul", "example.com", "localhost")
    request = certificates.create_request(certificates.generate_key(), ServerIdentity(ca.trust_domain, "dc1"), names)
    issued = certificates.load_certificate((await ca.sign(request, lambda _: None)).cert_pem)
    assert issued.extensions.get_extension_for_class(SubjectAlternativeName).value.get_values_for_type(DNSName) == [own]


async def test_a_copy_leaves_its_originals_vault_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    server, used = FakeServer(), []
    ca = authority(server)
    await ca.initialize()
    table = server.store.connect_ca
    table.configs.put(CAConfiguration(cluster_id=table.config.cluster_id, provider="vault", config={}))

    def make_provider(config: CAConfiguration, *_: Any) -> None:
        used.append(config.provider)
        raise RpcError("Vault is down")

    monkeypatch.setattr(module, "make_provider", make_provider)
    ca.is_copy = lambda: True
    for attempt in (ca.maintain, lambda: leaf(ca), lambda: ca.configure(table.config)):
        with pytest.raises(RpcError, match="lictor cluster promote"):
            await attempt()
    assert used == []
    ca.is_copy = lambda: False
    with pytest.raises(RpcError, match="Vault is down"):
        await ca.maintain()
