"""Vault as the provider of the mesh's certificates: a real one, and tokens with the rights that Consul documents."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from mesh.identity import certificates
from mesh.naming import ServiceIdentity, account_uri
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.structs.connect import CAConfiguration, CARequest
from server.certificate_authority import authority, roots
from server.certificate_authority.provider import IssuingRoot
from server.certificate_authority.vault import session
from server.certificate_authority.vault.settings import read_settings
from tests.server.acl.login.counterparts import counterpart
from tests.server.acl.login.kubernetes_api import KubernetesApi
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.server.certificate_authority.mesh_server import MeshServer, chain, is_trusted
from tests.support.process import free_ports
from tests.support.services.vault import Vault, running_vault

FULL = '{ capabilities = ["create", "read", "update", "delete", "list"] }'
OWN_TOKEN = """
path "auth/token/renew-self" { capabilities = ["update"] }
path "auth/token/lookup-self" { capabilities = ["read"] }
"""


def managed_by_us(name: str) -> str:
    """The documented policy for engines that Consul creates."""
    return f"""
path "/sys/mounts/{name}-root" {FULL}
path "/sys/mounts/{name}-dc1" {FULL}
path "/sys/mounts/{name}-dc1/tune" {{ capabilities = ["update"] }}
path "/{name}-root/*" {FULL}
path "/{name}-dc1/*" {FULL}
{OWN_TOKEN}"""


def managed_by_vault(name: str) -> str:
    """The documented policy for engines that the operator has created."""
    return f"""
path "/sys/mounts/{name}-root" {{ capabilities = ["read"] }}
path "/sys/mounts/{name}-dc1" {{ capabilities = ["read"] }}
path "/sys/mounts/{name}-dc1/tune" {{ capabilities = ["update"] }}
path "/{name}-root/" {{ capabilities = ["read"] }}
path "/{name}-root/root/sign-intermediate" {{ capabilities = ["update"] }}
path "/{name}-dc1/*" {FULL}
{OWN_TOKEN}"""


def cross_signing(name: str) -> str:
    return f'path "{name}-root/root/sign-self-issued" {{ capabilities = ["sudo", "update"] }}'


@pytest.fixture(scope="module")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with running_vault(tmp_path_factory.mktemp("vault")) as here:
        yield here


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "TIMEOUT", 60.0)  # The machine may be busy.


def configuration(vault: Vault, name: str, **more: Any) -> CAConfiguration:
    """A configuration whose engine paths start with `name`."""
    given = {"Address": vault.address, "CAFile": str(vault.ca_file), "RootPKIPath": f"{name}-root"}
    return CAConfiguration(provider="vault", config=given | {"IntermediatePKIPath": f"{name}-dc1"} | more)


async def primary() -> MeshServer:
    server = MeshServer()
    await server.ca.initialize()
    return server


async def test_leaves_stay_trusted_when_moving_to_vault_and_back(vault: Vault) -> None:
    server = await primary()
    before, old = await server.leaf(), server.root()
    weak = vault.token(managed_by_us("a"), ttl="1h", renewable=True)
    await server.ca.configure(configuration(vault, "a", Token=weak))
    in_vault = server.root()
    leaf = await server.leaf()
    # Either root alone verifies the new leaf, and earlier roots are kept for older leaves.
    assert is_trusted(leaf, old) and is_trusted(leaf, in_vault) and is_trusted(before, old)
    assert {root.active for root in server.store.connect_ca.roots} == {True, False}
    assert not server.store.connect_ca.provider_states.rows()
    builtin = CAConfiguration(provider="consul", config={})
    with pytest.raises(RpcError, match=r"sign-self-issued with 403: .*`sudo`.*ForceWithoutCrossSigning"):
        await server.ca.configure(builtin)
    assert server.root() == in_vault and is_trusted(await server.leaf(), in_vault)
    strong = vault.token(managed_by_us("a") + cross_signing("a"))
    await server.ca.configure(configuration(vault, "a", Token=strong))
    assert server.root() == in_vault
    await server.ca.configure(builtin)
    leaf = await server.leaf()
    assert is_trusted(leaf, in_vault) and is_trusted(leaf, server.root()) and server.root() not in (old, in_vault)


async def test_a_leaf_carries_only_what_is_allowed_whatever_is_requested(vault: Vault) -> None:
    server = await primary()
    await server.ca.configure(configuration(vault, "b", Token=vault.token(managed_by_us("b"))))
    identity = ServiceIdentity(server.ca.trust_domain, "default", "dc1", "a,spiffe:b")
    asked = certificates.create_request(certificates.generate_key(), identity, ("evil.example", "localhost"))
    issued = await server.ca.sign(asked, lambda _: None, account="prod/shop")
    names = chain(issued)[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [identity.uri, account_uri("prod", "shop")]
    assert "evil.example" not in names.get_values_for_type(x509.DNSName)
    assert certificates.load_certificate(issued.cert_pem).not_valid_after_utc.timestamp() == issued.valid_before.unix


def mount_below_own_pki(vault: Vault, name: str) -> tuple[x509.Certificate, x509.Certificate]:
    """Mount the engines; return the intermediate certificate in the root's, and a root that is nowhere in Vault."""
    key, now = certificates.generate_key(), time.time() - 3600
    corporate = certificates.create_root(key, "corp.consul", 1, now, 1e8, "x")
    lease = {"config": {"max_lease_ttl": "87600h"}}
    for path in (f"{name}-root", f"{name}-dc1"):
        vault.ask("POST", f"sys/mounts/{path}", {"type": "pki", **lease})
    body = {"common_name": "Mesh", "key_type": "ec", "key_bits": 256}
    csr = vault.ask("POST", f"{name}-root/intermediate/generate/internal", body)["data"]["csr"]
    request = x509.load_pem_x509_csr(csr.encode())
    signed = (
        x509.CertificateBuilder(corporate.subject, request.subject, request.public_key(), 2)
        .not_valid_before(corporate.not_valid_before_utc)
        .not_valid_after(corporate.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    bundle = certificates.to_pem(signed) + certificates.to_pem(corporate)
    vault.ask("POST", f"{name}-root/intermediate/set-signed", {"certificate": bundle})
    return signed, corporate


async def test_the_root_that_consul_chose_is_kept(vault: Vault, monkeypatch: pytest.MonkeyPatch) -> None:
    signed, corporate = mount_below_own_pki(vault, "kept")
    server, token = await primary(), vault.token(managed_by_vault("kept"))
    await server.ca.configure(configuration(vault, "kept", Token=token))
    bundle = certificates.to_pem(signed) + certificates.to_pem(corporate)
    issuer = certificates.to_pem(chain(await server.leaf())[1])
    row = roots.make_row(IssuingRoot(bundle, (issuer,)), "vault", server.ca.trust_domain.partition(".")[0])
    request = CARequest(op="set-roots", index=server.store.connect_ca.list_roots()[1], roots=[row])
    await server.raft.propose(encode_command(CommandType.CONNECT_CA, request))
    server.lead_anew()
    await server.ca.configure(configuration(vault, "kept", Token=token, LeafCertTTL="24h"))
    monkeypatch.setattr(roots, "RENEW_AT", 0.0)
    await server.ca.maintain()
    assert [root.root_cert for root in server.store.connect_ca.roots] == [bundle]
    leaf = await server.leaf()
    assert is_trusted(leaf, signed) and certificates.to_pem(chain(leaf)[1]) != issuer


async def test_a_root_of_the_operators_own_pki_is_used_and_left_alone(vault: Vault) -> None:
    _, corporate = mount_below_own_pki(vault, "c")
    server = await primary()
    await server.ca.configure(configuration(vault, "c", Token=vault.token(managed_by_vault("c"))))
    assert server.root() == corporate
    assert is_trusted(await server.leaf(), corporate)
    secondary = MeshServer(server)
    await secondary.follow()
    assert is_trusted(await secondary.leaf(), corporate)


async def test_a_new_leader_continues_and_renews_in_time(vault: Vault, monkeypatch: pytest.MonkeyPatch) -> None:
    server = await primary()
    token = vault.token(managed_by_us("d"))
    await server.ca.configure(configuration(vault, "d", Token=token, LeafCertTTL="1h", IntermediateCertTTL="4h"))
    root, first = server.root(), chain(await server.leaf())[1]
    server.lead_anew()
    assert chain(await server.leaf())[1] == first
    await server.ca.maintain()
    assert chain(await server.leaf())[1] == first
    monkeypatch.setattr(roots, "RENEW_AT", 0.0)
    await server.ca.maintain()
    monkeypatch.undo()
    leaf = await server.leaf()
    assert chain(leaf)[1] != first and server.root() == root and is_trusted(leaf, root)
    assert len(vault.ask("LIST", "d-dc1/issuers")["data"]["keys"]) == 1
    # If the engines are deleted, no new root is created unasked.
    for engine in ("d-dc1", "d-root"):
        vault.ask("DELETE", f"sys/mounts/{engine}")
    with pytest.raises(RpcError, match="Vault refused POST d-dc1/sign/leaf-cert with 404"):
        await server.leaf()
    with pytest.raises(RpcError, match="Vault no longer has the mesh's root at d-root"):
        await server.ca.maintain()
    assert server.root() == root
    monkeypatch.setattr(authority, "PROPAGATION_DELAY", 0.0)
    anew = configuration(vault, "d", Token=token)
    with pytest.raises(RpcError, match="the current root cannot sign the next one"):
        await server.ca.configure(anew)
    await server.ca.configure(msgspec.structs.replace(anew, force_without_cross_signing=True))
    assert server.root() != root and is_trusted(await server.leaf(), server.root())


async def test_failed_attempts_leave_nothing_behind(vault: Vault, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader tries every ten seconds, for as long as an operator needs."""
    server = await primary()
    vault.ask("POST", "sys/auth/tries", {"type": "userpass"})
    may_sign = managed_by_us("i")
    vault.token(may_sign)
    policy = f"policy-{abs(hash(may_sign))}"
    vault.ask("POST", "auth/tries/users/mesh", {"password": "s3cret", "token_policies": [policy], "token_ttl": "1h"})
    method = {"Type": "userpass", "MountPath": "tries", "Params": {"username": "mesh", "password": "s3cret"}}
    await server.ca.configure(configuration(vault, "i", AuthMethod=method))
    await server.leaf()
    refused = f'{may_sign}path "i-root/root/sign-intermediate" {{ capabilities = ["deny"] }}'
    vault.ask("PUT", f"sys/policies/acl/{policy}", {"policy": refused})
    monkeypatch.setattr(roots, "RENEW_AT", 0.0)
    monkeypatch.setattr(session, "REVOCATION_GRACE", 0.0)
    keys, tokens = (len(vault.ask("LIST", path)["data"]["keys"]) for path in ("i-dc1/keys", "auth/token/accessors"))
    for _ in range(4):
        with pytest.raises(RpcError, match="sign-intermediate with 403"):
            await server.ca.maintain()
    assert len(vault.ask("LIST", "i-dc1/keys")["data"]["keys"]) <= keys + 1
    assert len(vault.ask("LIST", "auth/token/accessors")["data"]["keys"]) == tokens
    vault.ask("PUT", f"sys/policies/acl/{policy}", {"policy": may_sign})
    await server.ca.maintain()
    monkeypatch.undo()
    assert is_trusted(await server.leaf(), server.root())
    assert len(vault.ask("LIST", "i-dc1/keys")["data"]["keys"]) == keys


async def test_secondary_datacenters_work_with_and_without_vault(vault: Vault, monkeypatch: pytest.MonkeyPatch) -> None:
    server = await primary()
    await server.ca.configure(configuration(vault, "e", Token=vault.token(managed_by_us("e"))))
    secondary = MeshServer(server)
    await secondary.follow()
    assert secondary.root() == server.root() and is_trusted(await secondary.leaf(), server.root())
    theirs = configuration(vault, "f", Token=vault.token(managed_by_us("f")))
    await secondary.ca.configure(theirs)
    leaf = await secondary.leaf()
    assert is_trusted(leaf, server.root()) and not secondary.store.connect_ca.provider_states.rows()
    await secondary.follow()
    assert chain(await secondary.leaf())[1] == chain(leaf)[1]
    # The reverse: the primary holds its own keys, and this datacenter's stay in Vault.
    monkeypatch.setattr(authority, "PROPAGATION_DELAY", 0.0)
    await server.ca.configure(CAConfiguration(provider="consul", force_without_cross_signing=True))
    await secondary.follow()
    assert is_trusted(await secondary.leaf(), server.root()) and secondary.root() == server.root()


async def test_auth_methods_log_in_to_vault(vault: Vault, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    policy = managed_by_us("g")
    vault.token(policy)
    policies = {"token_policies": [f"policy-{abs(hash(policy))}"], "token_ttl": "1h"}
    for kind in ("approle", "userpass", "jwt", "kubernetes"):
        vault.ask("POST", f"sys/auth/{kind}", {"type": kind})
    vault.ask("POST", "auth/approle/role/mesh", policies)
    role_id = vault.ask("GET", "auth/approle/role/mesh/role-id")["data"]["role_id"]
    secret_id = tmp_path / "secret-id"
    secret_id.write_text(vault.ask("POST", "auth/approle/role/mesh/secret-id", {})["data"]["secret_id"] + "\n")
    vault.ask("POST", "auth/userpass/users/mesh", {"password": "s3cret", **policies})
    vault.ask("POST", "auth/jwt/config", {"jwt_validation_pubkeys": [pem(rsa_key())]})
    jwt_role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": ["consul"]}
    vault.ask("POST", "auth/jwt/role/mesh", jwt_role | policies)
    token = tmp_path / "token"
    account = {"namespace": "consul", "serviceaccount": {"name": "server", "uid": "uid-server"}}
    token.write_text(sign(usual(aud=["consul"], **{"kubernetes.io": account})))
    async with counterpart(tmp_path, secure=False) as here:
        api = KubernetesApi(here, "reviewer")
        api.has("consul", "server", token.read_text())
        config = {"kubernetes_host": here.url, "token_reviewer_jwt": "reviewer", "disable_local_ca_jwt": True}
        await asyncio.to_thread(vault.ask, "POST", "auth/kubernetes/config", config)
        bound = {"bound_service_account_names": ["server"], "bound_service_account_namespaces": ["consul"]}
        await asyncio.to_thread(vault.ask, "POST", "auth/kubernetes/role/mesh", bound | policies)
        for kind, params in (
            ("approle", {"role_id": role_id, "secret_id_file_path": str(secret_id)}),
            ("userpass", {"username": "mesh", "password": "s3cret"}),
            ("jwt", {"role": "mesh", "path": str(token)}),
            ("kubernetes", {"role": "mesh", "token_path": str(token)}),
        ):
            server = await primary()
            method = {"Type": kind, "Params": params}
            await server.ca.configure(configuration(vault, "g", AuthMethod=method))
            assert is_trusted(await server.leaf(), server.root()), kind
            if kind == "userpass":  # Revoke all of its tokens before they expire.
                monkeypatch.setattr(session, "REVOCATION_GRACE", 0.0)
                await asyncio.to_thread(vault.ask, "POST", "sys/leases/revoke-prefix/auth/userpass", {})
                assert await server.leaf()
        wrong = {"Type": "userpass", "Params": {"username": "mesh", "password": "wr0ng"}}
        with pytest.raises(RpcError, match="auth/userpass/login/mesh with 400: invalid username or password") as caught:
            await server.ca.configure(configuration(vault, "g", AuthMethod=wrong))
        assert "wr0ng" not in str(caught.value)


async def test_a_configured_token_is_renewed_while_vault_allows_it(
    vault: Vault, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.monotonic()
    for renewable in (True, False):
        token = vault.token(OWN_TOKEN, ttl="1h", renewable=renewable)
        kept = session.VaultSession(read_settings(configuration(vault, "x", Token=token).config))
        await kept.renew_access()
        monkeypatch.setattr(session, "time", SimpleNamespace(monotonic=lambda: now + 2000))
        await kept.renew_access()
        await kept.renew_access()
        monkeypatch.undo()
        known = vault.ask("GET", "auth/token/lookup-self", token=token)["data"]
        assert bool(known.get("last_renewal_time")) == renewable
    assert [record.message.partition(" expires soon")[0] for record in caplog.records] == ["the CA's Vault token"]
    assert token not in caplog.text


async def test_a_configured_token_is_listed_until_and_after_its_end(vault: Vault) -> None:
    async def list_expiries(token):
        kept = session.VaultSession(read_settings(configuration(vault, "x", Token=token).config))
        await kept.renew_access()
        return [(round((item.not_after - time.time()) / 60), round(item.notice / 60)) for item in kept.list_expiries()]

    token = vault.token(OWN_TOKEN, ttl="1h", renewable=False)
    assert await list_expiries(token) == [(60, 20)]
    vault.ask("POST", "auth/token/revoke", {"token": token})
    assert await list_expiries(token) == [(0, 30 * 24 * 60)]


class Cable:
    """A relay to Vault that can be cut."""

    def __init__(self, vault: Vault) -> None:
        self._port, self._target = free_ports(1)[0], int(vault.address.rpartition(":")[2])
        self.address = f"https://127.0.0.1:{self._port}"
        self._server: asyncio.Server | None = None

    async def mend(self) -> None:
        """Let connections through."""
        self._server = await asyncio.start_server(self._carry, "127.0.0.1", self._port)

    async def cut(self) -> None:
        """Refuse new connections; lictor opens one for each request."""
        assert self._server is not None
        self._server.close()

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, back = await asyncio.open_connection("127.0.0.1", self._target)

        async def pass_on(source: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
            while data := await source.read(65536):
                to.write(data)
            to.close()

        await asyncio.gather(pass_on(reader, back), pass_on(there, writer), return_exceptions=True)


async def test_an_outage_is_reported_and_survived(vault: Vault) -> None:
    cable, server = Cable(vault), MeshServer()
    given = configuration(vault, "h", Token=vault.token(managed_by_us("h")), Address=cable.address).config
    server.ca.initial_provider, server.ca.initial_config = "vault", given or {}
    await server.ca.initialize()  # A new leader does not wait for Vault.
    refused = f"Vault is not responding: .*127.0.0.1:{cable.address.rpartition(':')[2]}: connect: connection refused"
    with pytest.raises(RpcError, match=refused):
        await server.ca.maintain()
    with pytest.raises(RpcError, match=f"CA is not initialized: {refused}"):
        await server.leaf()
    await cable.mend()
    await server.ca.maintain()
    assert is_trusted(await server.leaf(), server.root())
    await cable.cut()
    with pytest.raises(RpcError, match=refused):
        await server.leaf()
    await cable.mend()
    assert is_trusted(await server.leaf(), server.root())
    await cable.cut()
