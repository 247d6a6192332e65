"""Vault as a provider of certificates: its plans, executed over one session."""

import os
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from mesh import naming
from mesh.identity import certificates
from mesh.identity.certificates import IssuedCertificate
from mesh.naming import CaIdentity
from model.errors import RpcError
from model.structs.connect import CAConfiguration, CARoot
from model.structs.trust import Expiry
from server.certificate_authority import roots
from server.certificate_authority.provider import IssuingRoot, LeafRequest, SignIntermediate
from server.certificate_authority.settings import parse_config
from server.certificate_authority.vault.api import VaultError
from server.certificate_authority.vault.chains import has_same_key
from server.certificate_authority.vault.pki import Pki
from server.certificate_authority.vault.session import VaultSession
from server.certificate_authority.vault.settings import read_settings, with_environment
from server.certificate_authority.vault.single_flight import SingleFlight

SignRequest = Callable[[x509.CertificateSigningRequest], Awaitable[str]]


class VaultProvider:
    """Signs through Vault. The state for a later leader is in the rows of the roots and in Vault itself."""

    name = "vault"

    def __init__(self, config: CAConfiguration) -> None:
        settings = parse_config(config.config)
        vault = with_environment(read_settings(config.config), os.environ)
        self._session = VaultSession(vault)
        self._pki = Pki(vault, settings, CaIdentity(naming.trust_domain_of(config.cluster_id)))
        self.key_location = (self.name, *self._pki.leaf_engine)
        self._activation = SingleFlight()
        self._issuer: x509.Certificate | None = None
        """The certificate with which Vault issues leaves."""
        self._pending_request: x509.CertificateSigningRequest | None = None
        """The CSR of a key in Vault without a certificate; reused, as each new one would leave a key behind there."""

    async def ensure_root(self, active: CARoot | None) -> IssuingRoot:
        """Return the root of Vault's engine, and an intermediate certificate: the current one, if still usable."""
        if self._pki.root_engine == self._pki.leaf_engine:  # A secondary datacenter uses only the latter.
            raise RpcError("RootPKIPath and IntermediatePKIPath must be different mounts")
        chain = await self._session.run(self._pki.ensure_root(secrets.token_hex(4)[:7]))
        current = await self._session.run(self._pki.current_issuer())
        if (
            current is None
            or not certificates.is_issued_by(current, chain[0])
            or roots.is_renewal_due(current, time.time())
        ):
            current = await self._new_issuer(chain, self._sign)
        else:
            await self._session.run(self._pki.write_role())  # Nothing so far has needed a valid token.
        return _to_root(current, chain, active)

    async def renew_issuer(self, active: CARoot) -> IssuingRoot:
        """Return the same root, or its renewed form, with another intermediate certificate.

        A root that is gone needs an operator's decision.
        """
        root = certificates.load_certificate(active.root_cert)
        chain = await self._session.run(self._pki.root_chain(root))
        # Consul's root is the engine's own certificate, even if there are others above it.
        while chain and not has_same_key(chain[-1], root):
            chain.pop()
        if not chain:
            raise RpcError(
                f"Vault no longer has the mesh's root at {self._pki.root_engine.path} : restore it, or write the CA's "
                "configuration again to create another one"
            )
        return _to_root(await self._new_issuer(chain, self._sign), chain, active)

    async def _sign(self, request: x509.CertificateSigningRequest) -> str:
        return await self._session.run(self._pki.sign_intermediate(request, time.time()))

    async def _new_issuer(self, chain: Sequence[x509.Certificate], sign: SignRequest) -> x509.Certificate:
        """Have a new key in Vault signed; `chain` leads to the root. Leaves are issued as before until `activate`."""
        run = self._session.run
        try:
            if self._pending_request is None:
                self._pending_request = x509.load_pem_x509_csr((await run(self._pki.request_intermediate())).encode())
            request = self._pending_request
            certificate = certificates.load_certificate(await sign(request))
            certificates.check_intermediate(certificate, request, chain[-1], chain[:-1])
        except ValueError as error:
            raise RpcError(f"no intermediate certificate for Vault: {error}") from None
        self._pending_request = None
        await run(self._pki.import_issuer(certificate))
        return certificate

    async def activate(self, active: CARoot) -> bool:
        """Have Vault issue leaves with the intermediate certificate that the root's row names."""
        issuer = roots.find_issuer(active)
        if issuer is None:
            return False
        async with self._activation.attempt():
            if self._issuer != issuer:
                if not await self._session.run(self._pki.activate_issuer(issuer)):
                    return False
                self._issuer = issuer
        return True

    async def obtain_intermediate(self, root: CARoot, sign: SignIntermediate) -> str:
        """Have a new key in Vault signed in the primary datacenter."""
        intermediates = [certificates.load_certificate(pem) for pem in root.intermediate_certs or ()]

        async def sign_in_primary(request: x509.CertificateSigningRequest) -> str:
            return await sign(request.public_bytes(Encoding.PEM).decode())

        chain = [*intermediates, certificates.load_certificate(root.root_cert)]
        current = await self._session.run(self._pki.current_issuer())
        if current is not None and any(certificates.is_issued_by(certificate, current) for certificate in chain):
            raise RpcError("IntermediatePKIPath is the engine of the mesh's root, which would lose its key")
        return certificates.to_pem(await self._new_issuer(chain, sign_in_primary))

    async def sign_leaf(self, leaf: LeafRequest) -> tuple[IssuedCertificate, str]:
        """Sign a leaf through Vault."""
        try:
            return await self._session.run(self._pki.sign_leaf(leaf))
        except VaultError as error:
            if error.status in (400, 404):  # Have the next call activate it again.
                self._issuer = None
            raise

    async def sign_intermediate(self, request: x509.CertificateSigningRequest) -> str:
        """Sign an intermediate certificate with Vault's root engine."""
        return await self._sign(request)

    async def cross_sign(self, root: str) -> tuple[str, ...]:
        """Have Vault's root engine sign another root."""
        return await self._session.run(self._pki.cross_sign(root))

    async def renew_access(self) -> None:
        """Renew the token in time."""
        await self._session.renew_access()

    def list_expiries(self) -> list[Expiry]:
        """Return the configured token, if it expires."""
        return self._session.list_expiries()

    async def retire(self, successor: str) -> None:
        """Revoke the token. The data in Vault stays with its owners."""
        await self._session.revoke_token()


def _to_root(issuer: x509.Certificate, chain: Sequence[x509.Certificate], active: CARoot | None) -> IssuingRoot:
    """Return the root for an issuer: the active one if the chain has it, otherwise the chain's last certificate."""
    root, below = certificates.to_pem(chain[-1]), chain[:-1]
    if active is not None and (certificate := certificates.load_certificate(active.root_cert)) in chain:
        root, below = active.root_cert, chain[: chain.index(certificate)]
    return IssuingRoot(root, tuple(map(certificates.to_pem, (issuer, *below))))
