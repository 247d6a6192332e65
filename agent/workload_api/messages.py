"""The messages of the standard's `workloadapi.proto`. Tests compare them with a client generated from that."""

from typing import Any, NamedTuple

from model.codec.protobuf import Message


class X509Svid(NamedTuple):
    """A certificate chain, its key as PKCS#8, and the roots of its trust domain; all are DER."""

    spiffe_id: str
    x509_svid: bytes
    x509_svid_key: bytes
    hint: str
    bundle: bytes = b""

    def __repr__(self) -> str:
        return f"X509Svid({self.spiffe_id})"


class X509SvidResponse(NamedTuple):
    """All certificates of a caller; the first is its default."""

    svids: list[X509Svid]
    federated_bundles: dict[str, bytes]


class BundlesResponse(NamedTuple):
    """Roots or key sets, by the SPIFFE IDs of their trust domains."""

    bundles: dict[str, bytes]


class JwtSvidRequest(NamedTuple):
    """Without an ID, it is for all identities of the caller."""

    audience: list[str] | None = None
    spiffe_id: str = ""


class JwtSvid(NamedTuple):
    """A token."""

    spiffe_id: str
    svid: str
    hint: str


class JwtSvidResponse(NamedTuple):
    """The tokens of a caller; the first is its default."""

    svids: list[JwtSvid]


class ValidationRequest(NamedTuple):
    """A token, and the audience that it must have."""

    audience: str = ""
    svid: str = ""


class ValidationResponse(NamedTuple):
    """The subject and the claims of a valid token."""

    spiffe_id: str
    claims: dict[str, Any]


_X509_SVID = Message(X509Svid, spiffe_id=1, x509_svid=2, x509_svid_key=3, bundle=4, hint=5)
X509_SVID_RESPONSE = Message(X509SvidResponse, svids=(1, _X509_SVID), federated_bundles=3)
X509_BUNDLES_RESPONSE = Message(BundlesResponse, bundles=2)
JWT_BUNDLES_RESPONSE = Message(BundlesResponse, bundles=1)
JWT_SVID_REQUEST = Message(JwtSvidRequest, audience=1, spiffe_id=2)
JWT_SVID_RESPONSE = Message(JwtSvidResponse, svids=(1, Message(JwtSvid, spiffe_id=1, svid=2, hint=3)))
VALIDATION_REQUEST = Message(ValidationRequest, audience=1, svid=2)
VALIDATION_RESPONSE = Message(ValidationResponse, spiffe_id=1, claims=2)
