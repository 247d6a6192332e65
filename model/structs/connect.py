"""The Connect CA: roots, configuration, leaf certificates, SPIFFE's bundles and JWT-SVIDs."""

from collections.abc import Iterable
from typing import Annotated, Any

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Duration, Name, OwnNamespace, Wire
from model.go.time import ZERO_TIME, GoTime
from model.structs.base import Meta, Query


class CARoot(Wire, frozen=True):
    """A root certificate of the CA, active or kept for verification."""

    active: bool = False
    external_trust_domain: str = ""
    id: str = ""
    intermediate_certs: list[str] | None = None
    name: str = ""
    not_after: GoTime = ZERO_TIME
    not_before: GoTime = ZERO_TIME
    private_key_bits: int = 0
    private_key_type: str = ""
    revocations: Annotated[int, HIDDEN, WIRE_OMIT] = 0
    """In the active root: how often earlier ones were revoked."""
    root_cert: str = ""
    rotated_out_at: Annotated[GoTime, HIDDEN] = ZERO_TIME
    serial_number: int = 0
    signing_cert: Annotated[str, OMIT] = ""
    signing_key: Annotated[str, OMIT] = ""
    signing_key_id: str = ""
    create_index: int = 0
    modify_index: int = 0


def count_revocations(roots: Iterable[CARoot]) -> int:
    """Return how often a cluster with these roots has revoked earlier ones."""
    return next((root.revocations for root in roots if root.active), 0)


class IndexedCARoots(Meta, frozen=True):
    """Reply of `ConnectCA.Roots`."""

    active_root_id: str = ""
    roots: list[CARoot] | None = None
    trust_domain: str = ""


class CAConfiguration(Wire, frozen=True):
    """The provider that issues certificates, and its settings."""

    cluster_id: Annotated[str, HIDDEN] = ""
    config: dict[str, Any] | None = None
    force_without_cross_signing: bool = False
    provider: str = ""
    state: dict[str, str] | None = None
    create_index: int = 0
    modify_index: int = 0


class CAConsulProviderState(Wire, frozen=True):
    """The built-in provider's keys and certificates."""

    id: str = ""
    intermediate_cert: str = ""
    private_key: str = ""
    root_cert: str = ""
    create_index: int = 0
    modify_index: int = 0


class CARequest(Wire, frozen=True):
    """Command that changes the CA's configuration, roots or provider state."""

    config: CAConfiguration | None = None
    datacenter: str = ""
    index: int = 0
    op: str = ""
    provider_state: CAConsulProviderState | None = None
    roots: list[CARoot] | None = None
    token: Annotated[str, HIDDEN] = ""


class CALeafRequest(Wire, frozen=True):
    """Command that increments the leaf serial number."""

    datacenter: str = ""
    op: str = ""
    token: Annotated[str, HIDDEN] = ""


class CASignRequest(Wire, frozen=True):
    """Arguments of `ConnectCA.Sign`, `ConnectCA.SignIntermediate`, `AutoEncrypt.Sign`."""

    csr: str = ""
    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""


class IssuedCert(Wire, frozen=True):
    """A leaf certificate that the CA signed."""

    account_uri: Annotated[str, Name("AccountURI"), OMIT, WIRE_OMIT] = ""
    agent: Annotated[str, OMIT] = ""
    agent_uri: Annotated[str, Name("AgentURI"), OMIT] = ""
    cert_pem: str = ""
    kind: Annotated[str, OMIT] = ""
    kind_uri: Annotated[str, Name("KindURI"), OMIT] = ""
    private_key_pem: Annotated[str, OMIT] = ""
    serial_number: str = ""
    server_uri: Annotated[str, Name("ServerURI"), OMIT] = ""
    service: Annotated[str, OMIT] = ""
    service_uri: Annotated[str, Name("ServiceURI"), OMIT] = ""
    valid_after: GoTime = ZERO_TIME
    valid_before: GoTime = ZERO_TIME
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class SignedResponse(Wire, frozen=True):
    """Reply of `AutoEncrypt.Sign`."""

    connect_ca_roots: IndexedCARoots = IndexedCARoots()
    gossip_key: str = ""
    issued_cert: IssuedCert = IssuedCert()
    manual_ca_roots: list[str] | None = None
    verify_server_hostname: bool = False


class LeafRequest(Query, frozen=True):
    """Request to an agent for the certificate of a service, with its key and additional DNS names."""

    dns_names: list[str] | None = None
    is_gateway: bool = False
    """Whether it is for the identity of the datacenter's mesh gateways instead, which needs `mesh:write`."""
    service: str = ""


class LeafResponse(Meta, frozen=True):
    """Reply to a `LeafRequest`; `index` changes with every certificate."""

    certificate: IssuedCert = IssuedCert()
    root_id: str = ""
    """The root that was active when the certificate was requested."""


class SpiffeBundle(Wire, frozen=True):
    """What verifies the identities of a trust domain: roots (PEM), and JSON Web Keys, each with a `kid`."""

    jwt_keys: list[dict[str, str]] | None = None
    roots: list[str] | None = None
    trust_domain: str = ""


class IndexedSpiffeBundle(Meta, frozen=True):
    """Reply of `ConnectCA.Bundle`."""

    bundle: SpiffeBundle = SpiffeBundle()
    issuer: str = ""


class IndexedSpiffeBundles(Meta, frozen=True):
    """Reply of `ConnectCA.FederatedBundles`."""

    bundles: list[SpiffeBundle] | None = None


class TrustDomainStatus(Wire, frozen=True):
    """The bundle of a federated trust domain: the numbers of its keys, and since when it cannot be fetched."""

    changed_at: GoTime | None = None
    error: str = ""
    failing_since: GoTime | None = None
    jwt_keys: int = 0
    name: str = ""
    roots: int = 0
    url: Annotated[str, Name("URL")] = ""


class IndexedTrustDomains(Meta, frozen=True):
    """Reply of `ConnectCA.TrustDomains`."""

    trust_domains: list[TrustDomainStatus] | None = None


class JWTSigningKey(Wire, frozen=True):
    """A key for JWT-SVIDs, as PEM and as a JSON Web Key, and the Unix time from which it signs."""

    private_key: str = ""
    public_key: dict[str, str] | None = None
    signs_from: int = 0

    @property
    def id(self) -> str:
        """Its `kid`."""
        return (self.public_key or {}).get("kid", "")

    def __repr__(self) -> str:
        return f"JWTSigningKey({self.id})"


class IndexedJWTKeys(Meta, frozen=True):
    """Reply of `ConnectCA.JWTKeys`."""

    keys: list[JWTSigningKey] | None = None


class JWTKeyRequest(Wire, frozen=True):
    """Arguments of `ConnectCA.CreateJWTKey` and `ConnectCA.RotateJWTKey`."""

    datacenter: Annotated[str, HIDDEN] = ""
    delay: Duration | None = None
    revoke: bool = False
    token: Annotated[str, HIDDEN] = ""


class JWTKeyStatus(Wire, frozen=True):
    """Reply of `ConnectCA.RotateJWTKey`."""

    id: str = ""
    signs_from: GoTime = ZERO_TIME


class JWTSignRequest(Wire, frozen=True):
    """Arguments of `ConnectCA.SignJWT`."""

    audiences: list[str] | None = None
    datacenter: str = ""
    service: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: OwnNamespace = ""
