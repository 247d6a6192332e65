"""The interface of a provider: it keeps the keys with which the mesh's certificates are signed."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

from cryptography import x509

from mesh.identity.certificates import IssuedCertificate
from mesh.identity.spiffe import Identity
from model.structs.connect import CARoot

SignIntermediate = Callable[[str], Awaitable[str]]
"""Has a request (PEM) for an intermediate certificate signed; returns that (PEM). Raises RpcError."""


class IssuingRoot(NamedTuple):
    """A root under which a provider signs, and the certificates that lead to it from the leaves.

    The first of these issues; without any the root itself does. All are PEM.
    """

    certificate: str
    intermediates: tuple[str, ...] = ()


class LeafRequest(NamedTuple):
    """A leaf certificate to be issued: for the key of a checked request, for an identity and names; `ttl` in seconds.

    Nothing else of the request counts.
    """

    request: x509.CertificateSigningRequest
    identity: Identity
    names: Sequence[x509.GeneralName]
    ttl: float


class Provider(Protocol):
    """One configuration of a provider in use. Every method may raise RpcError, whose text is for the operator."""

    @property
    def name(self) -> str:
        """The value of `Provider` in the configuration."""

    @property
    def key_location(self) -> tuple[object, ...]:
        """The location and type of the key that issues leaves.

        When it changes, a secondary datacenter needs another intermediate certificate.
        """

    async def ensure_root(self, active: CARoot | None) -> IssuingRoot:
        """In the primary datacenter: return the root, created if there is none; `active` is the current one."""

    async def renew_issuer(self, active: CARoot) -> IssuingRoot:
        """In the primary datacenter: return the active root with another certificate that issues leaves.

        Another root only where the key of this one is lost.
        """

    async def activate(self, active: CARoot) -> bool:
        """Issue leaves under the active root as its row says; return False when the keys for that are missing.

        Called before every signature: it does something only the first time, and for another row.
        """

    async def obtain_intermediate(self, root: CARoot, sign: SignIntermediate) -> str:
        """In another datacenter: have a new key signed under a root; return its certificate."""

    async def sign_leaf(self, leaf: LeafRequest) -> tuple[IssuedCertificate, str]:
        """Issue a leaf; also return the certificate (PEM) that issued it, "" for the root itself."""

    async def sign_intermediate(self, request: x509.CertificateSigningRequest) -> str:
        """In the primary datacenter: let the holder of a key issue leaves; return its certificate (PEM)."""

    async def cross_sign(self, root: str) -> tuple[str, ...]:
        """Return certificates (PEM) by which those who trust this provider's root trust another root (PEM), too."""

    async def renew_access(self) -> None:
        """Renew the provider's own credentials; called every half minute while this server leads."""

    async def retire(self, successor: str) -> None:
        """Clean up: a configuration with the provider `successor` has replaced this one."""
