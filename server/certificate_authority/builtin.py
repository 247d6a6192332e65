"""The built-in provider: its keys are in the replicated state, so that every leader can sign."""

import hashlib
import secrets
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from mesh import naming
from mesh.identity import certificates
from mesh.identity.certificates import CertificateError, IssuedCertificate, PrivateKey
from mesh.naming import CaIdentity
from model.commands import CommandType
from model.errors import RpcError
from model.go.durations import SECOND
from model.structs.connect import CAConfiguration, CAConsulProviderState, CARequest, CARoot
from model.structs.trust import Expiry
from server.certificate_authority.provider import IssuingRoot, LeafRequest, SignIntermediate
from server.certificate_authority.settings import Settings, parse_config
from server.state.connect_ca import ConnectCa

ApplyCommand = Callable[[int, msgspec.Struct], Awaitable[Any]]
"""Replicates a command of a kind; returns its result. Raises RaftError."""
NOT_INITIALIZED = "internal error: CA is not initialized"
_SUCCESSOR_ID = "successor"
"""The ID of a new root's state until that root is active."""


def provider_id(config: Settings) -> str:
    """Return the ID of the provider state for a configuration; Consul uses it to find the key after a restore."""
    fields = f"{config.private_key},{config.root_cert},{config.key_type},{config.key_bits},true"
    return hashlib.sha256(fields.encode()).digest().hex(":")


class BuiltinProvider:
    """Signs with the keys in `state()`, the CA's current state."""

    name = "consul"

    def __init__(self, config: CAConfiguration, state: Callable[[], ConnectCa], apply: ApplyCommand) -> None:
        self._trust_domain = naming.trust_domain_of(config.cluster_id)
        self._settings = parse_config(config.config)
        self.key_location = (self.name, provider_id(self._settings))
        self._state = state
        self._apply = apply
        self._parsed_key: tuple[str, PrivateKey] | None = None

    async def ensure_root(self, active: CARoot | None) -> IssuingRoot:
        """Return the current root, or a new one if the settings require it."""
        state = self._state().signing_state()
        if active is not None and state is not None and self._describes(state) and not self._withdraws_own_root():
            await self._rename_state(state, provider_id(self._settings))
            return IssuingRoot(active.root_cert)
        return await self._new_root()

    def _describes(self, state: CAConsulProviderState) -> bool:
        """Return whether the settings ask for the key and the root of a state, in whichever encoding."""
        if state.intermediate_cert:  # This was a secondary datacenter, and lacks the root's key.
            return False
        settings, key = self._settings, self._load_key(state.private_key)
        load = certificates.load_certificate
        try:
            if settings.root_cert and load(settings.root_cert) != load(state.root_cert):
                return False
            if settings.private_key:
                return certificates.load_key(settings.private_key).public_key() == key.public_key()
        except CertificateError as error:
            raise RpcError(str(error)) from None
        return certificates.key_kind(key) == (settings.key_type, settings.key_bits)

    def _withdraws_own_root(self) -> bool:
        """Return whether these settings lack a key or a certificate that the stored ones name, as after a leak."""
        stored = self._state().config
        if stored is None or stored.provider != self.name:
            return False
        old, new = parse_config(stored.config), self._settings
        return bool((old.private_key and not new.private_key) or (old.root_cert and not new.root_cert))

    async def renew_issuer(self, active: CARoot) -> IssuingRoot:
        """Create a new root: a key that is missing from the state is lost."""
        return await self._new_root()

    async def _rename_state(self, state: CAConsulProviderState, identifier: str) -> None:
        """Store the provider's state under another ID."""
        if state.id != identifier:
            await self._put(msgspec.structs.replace(state, id=identifier))
            await self._delete(state)

    async def _put(self, state: CAConsulProviderState) -> None:
        await self._apply(CommandType.CONNECT_CA, CARequest(op="set-provider-state", provider_state=state))

    async def _delete(self, state: CAConsulProviderState) -> None:
        await self._apply(CommandType.CONNECT_CA, CARequest(op="delete-provider-state", provider_state=state))

    async def _next_serial(self) -> int:
        return int(await self._apply(CommandType.CONNECT_CA, CARequest(op="increment-provider-serial")))

    async def create_successor(self) -> IssuingRoot:
        """Create a root with the same settings. The active one keeps its key, so that it can still sign."""
        return await self._new_root(_SUCCESSOR_ID)

    async def _new_root(self, state_id: str = "") -> IssuingRoot:
        settings, now = self._settings, time.time()
        try:
            if settings.private_key:
                key = certificates.load_key(settings.private_key)
                if isinstance(key, ec.EllipticCurvePrivateKey):
                    certificates.check_curve(key.curve, "the private key")
            else:
                key = certificates.generate_key(settings.key_type, settings.key_bits)
            if settings.root_cert:
                chain = certificates.load_certificates(settings.root_cert)
                if certificates.key_identifier(chain[0]) != certificates.key_identifier(key):
                    raise RpcError("the root certificate does not belong to the private key")
            else:
                ttl, tag = settings.root_ttl / SECOND, secrets.token_hex(4)[:7]
                chain = [certificates.create_root(key, self._trust_domain, await self._next_serial(), now, ttl, tag)]
        except CertificateError as error:
            raise RpcError(str(error)) from None
        pem = "".join(map(certificates.to_pem, chain))
        state = CAConsulProviderState(
            id=state_id or provider_id(settings), private_key=certificates.key_pem(key), root_cert=pem
        )
        await self._put(state)
        return IssuingRoot(pem)

    async def activate(self, active: CARoot) -> bool:
        """Return whether the state holds the key."""
        state = self._state().signing_state()
        if state is not None and not state.intermediate_cert:
            await self._rename_state(state, provider_id(self._settings))
        return state is not None

    async def obtain_intermediate(self, root: CARoot, sign: SignIntermediate) -> str:
        """Have a new key signed, and store it."""
        key = certificates.generate_key(self._settings.key_type, self._settings.key_bits)
        certificate = certificates.load_certificate(
            await sign(certificates.create_request(key, CaIdentity(self._trust_domain)))
        )
        intermediates = [certificates.load_certificate(pem) for pem in root.intermediate_certs or ()]
        certificates.check_intermediate(certificate, key, certificates.load_certificate(root.root_cert), intermediates)
        state = CAConsulProviderState(
            id=root.id,
            private_key=certificates.key_pem(key),
            root_cert=root.root_cert,
            intermediate_cert=certificates.to_pem(certificate),
        )
        await self._put(state)
        return state.intermediate_cert

    async def sign_leaf(self, leaf: LeafRequest) -> tuple[IssuedCertificate, str]:
        """Sign with the key of the active root, or of the intermediate certificate."""
        state = self._signing_state()
        issued = certificates.sign_leaf(
            leaf.request,
            leaf.identity,
            certificates.load_certificate(state.intermediate_cert or state.root_cert),
            self._load_key(state.private_key),
            await self._next_serial(),
            time.time(),
            leaf.ttl,
            leaf.names,
        )
        return issued, state.intermediate_cert

    async def sign_intermediate(self, request: x509.CertificateSigningRequest) -> str:
        """Sign with the key of the active root."""
        state = self._signing_state()
        certificate = certificates.create_intermediate(
            request,
            certificates.load_certificate(state.root_cert),
            self._load_key(state.private_key),
            CaIdentity(self._trust_domain),
            await self._next_serial(),
            time.time(),
            self._settings.intermediate_ttl / SECOND,
        )
        return certificates.to_pem(certificate)

    async def cross_sign(self, root: str) -> tuple[str, ...]:
        """Sign another root with the key of the active one."""
        if self._settings.disable_cross_signing:
            raise RpcError(
                "The current CA Provider does not support cross-signing, as it has DisableCrossSigning. "
                "You can try again with ForceWithoutCrossSigning, but this may cause disruption."
            )
        state = self._signing_state()
        certificate = certificates.cross_sign(
            certificates.load_certificate(root),
            certificates.load_certificate(state.root_cert),
            self._load_key(state.private_key),
            await self._next_serial(),
            time.time(),
            self._settings.intermediate_ttl / SECOND,
        )
        return (certificates.to_pem(certificate),)

    async def renew_access(self) -> None:
        """Do nothing: the built-in provider needs no credentials."""

    def list_expiries(self) -> list[Expiry]:
        """Return nothing: there are no credentials."""
        return []

    async def retire(self, successor: str) -> None:
        """Delete the keys that no longer sign."""
        signing = self._state().signing_state() if successor == self.name else None
        for state in self._state().provider_states.rows():
            if state is not signing:
                await self._delete(state)

    def _signing_state(self) -> CAConsulProviderState:
        state = self._state().signing_state()
        if state is None:
            raise RpcError(NOT_INITIALIZED)
        return state

    def _load_key(self, pem: str) -> PrivateKey:
        if self._parsed_key is None or self._parsed_key[0] != pem:
            self._parsed_key = (pem, certificates.load_key(pem))
        return self._parsed_key[1]
