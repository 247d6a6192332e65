"""The keys that sign JWT-SVIDs, and when they change. Times are Unix seconds; lists are in the order of use."""

import hashlib
from collections.abc import Sequence

import msgspec
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from jwt.utils import base64url_encode

from mesh.spiffe.bundles import encode_jwk
from model.structs.connect import JWTSigningKey

DAY = 86400
LIFETIME, NOTICE, RETENTION = 30 * DAY, DAY, 3600
"""How long a key signs, and how long it is published before and after that."""
MAX_KEYS = 10


def generate_signing_key(signs_from: int) -> JWTSigningKey:
    """Return a new key, with its thumbprint (RFC 7638) as its ID. This takes about a tenth of a second."""
    key = rsa.generate_private_key(65537, 2048)
    public = encode_jwk(key.public_key())
    key_id = base64url_encode(hashlib.sha256(msgspec.json.encode(public, order="sorted")).digest()).decode()
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    return JWTSigningKey(private_key=pem, public_key={**public, "kid": key_id}, signs_from=signs_from)


def without_future(keys: Sequence[JWTSigningKey], now: float) -> list[JWTSigningKey]:
    """Return the keys up to the one that signs now. The first counts even if this clock is behind."""
    return [*keys[:1], *(key for key in keys[1:] if key.signs_from <= now)]


def without_retired(keys: Sequence[JWTSigningKey], now: float) -> list[JWTSigningKey]:
    """Return the keys whose tokens may be valid, now or later."""
    return list(keys[len(without_future(keys, now - RETENTION)) - 1 :])


def needs_successor(keys: Sequence[JWTSigningKey], now: float) -> bool:
    """Return whether it is time to publish the next key."""
    return bool(keys) and now >= keys[-1].signs_from + LIFETIME - NOTICE
