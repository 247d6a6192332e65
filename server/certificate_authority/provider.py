"""The interface of a provider: it keeps the keys with which the mesh's certificates are signed."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

from cryptography import x509

from mesh.identity.certificates import IssuedCertificate
from mesh.naming import Identity
from model.structs.connect import CARoot
from model.structs.trust import Expiry

SignIntermediate = Callable[[str], Awaitable[str]]
"""Has a CSR (PEM) for an intermediate certificate signed, and returns the certificate (PEM). Raises RpcError."""


class IssuingRoot(NamedTuple):
    """A root under which a provider signs, and the certificates that lead to it from the leaves.

    The first of these issues the leaves; if there are none, the root does. All are PEM. The text of an
    operator's own root may continue with the certificates above it.
    """

    certificate: str
    intermediates: tuple[str, ...] = ()


class LeafRequest(NamedTuple):
    """A leaf certificate to be issued, for the key of a validated CSR, an identity and names; `ttl` is in seconds.

    Everything else in the CSR is ignored.
    """

    request: x509.CertificateSigningRequest
    identity: Identity
    names: Sequence[x509.GeneralName]
    ttl: float


class Provider(Protocol):
    """A configured provider. Every method may raise RpcError, whose text is for the operator."""

    @property
    def name(self) -> str:
        """The value of `Provider` in the configuration."""

    @property
    def key_location(self) -> tuple[object, ...]:
        """The location of the key that issues leaves, and the settings that describe it.

        When it changes, a secondary datacenter needs another intermediate certificate.
        """

    async def ensure_root(self, active: CARoot | None) -> IssuingRoot:
        """In the primary datacenter: return the root, created if there is none; `active` is the current one."""

    async def renew_issuer(self, active: CARoot) -> IssuingRoot:
        """In the primary datacenter: return the active root with a new issuing certificate.

        Returns a new root only if the key of the active one is lost.
        """

    async def activate(self, active: CARoot) -> bool:
        """Issue leaves under the active root as described by its row; return False if the keys are missing.

        Called before every signature, but only acts the first time and when the row has changed.
        """

    async def obtain_intermediate(self, root: CARoot, sign: SignIntermediate) -> str:
        """In a secondary datacenter: have a new key signed under a root; return its certificate."""

    async def sign_leaf(self, leaf: LeafRequest) -> tuple[IssuedCertificate, str]:
        """Issue a leaf; also return the certificate (PEM) that issued it, "" for the root itself."""

    async def sign_intermediate(self, request: x509.CertificateSigningRequest) -> str:
        """In the primary datacenter: let the holder of a key issue leaves; return its certificate (PEM)."""

    async def cross_sign(self, root: str) -> tuple[str, ...]:
        """Return certificates (PEM) that let clients trusting this provider's root also trust another root (PEM)."""

    async def renew_access(self) -> None:
        """Renew the provider's own credentials; if it has any, called every second while this server leads."""

    def list_expiries(self) -> list[Expiry]:
        """Return those of the provider's own credentials that an operator may have to replace."""

    async def retire(self, successor: str) -> None:
        """Clean up: a configuration with the provider `successor` has replaced this one."""
