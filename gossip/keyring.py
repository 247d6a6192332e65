"""The keys of a pool: AES-GCM with the primary key; all keys are tried for decryption.

The encrypted form is: version (1 byte), nonce (12), ciphertext, tag (16). Version 1 has no padding, version 0
pads to 16 bytes (PKCS#7); both are read, 1 is written.

Source: the published format of memberlist 0.5.
"""

from collections.abc import Iterable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gossip.wire import GossipError

KEY_SIZES = (16, 24, 32)
NONCE_BYTES = 12
TAG_BYTES = 16
OVERHEAD = 1 + NONCE_BYTES + TAG_BYTES
"""Bytes that encryption with version 1 adds."""
_BLOCK = 16
NO_KEY_FITS = "No installed keys could decrypt the message"


class KeyringError(ValueError):
    """A key that cannot be installed, used or removed."""


def check_key(key: bytes) -> None:
    """Raise KeyringError for a key that AES cannot use."""
    if len(key) not in KEY_SIZES:
        raise KeyringError("key size must be 16, 24 or 32 bytes")


class Keyring:
    """Keys, the primary one first. Raises KeyringError for an empty list and for keys of a wrong size."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._ciphers: dict[bytes, AESGCM] = {}
        for key in keys:
            check_key(key)
            self._ciphers.setdefault(key, AESGCM(key))
        if not self._ciphers:
            raise KeyringError("a keyring needs a key")

    def __repr__(self) -> str:
        return f"Keyring of {len(self._ciphers)} keys"  # Never include the keys: this ends up in logs.

    @property
    def keys(self) -> list[bytes]:
        """All keys, the primary one first."""
        return list(self._ciphers)

    @property
    def primary(self) -> bytes:
        """The key with which this member encrypts."""
        return next(iter(self._ciphers))

    def install(self, key: bytes) -> None:
        """Add a key; an existing one keeps its position. Raises KeyringError."""
        check_key(key)
        if key not in self._ciphers:
            self._ciphers[key] = AESGCM(key)

    def set_primary(self, key: bytes) -> None:
        """Make an installed key the primary one. Raises KeyringError."""
        cipher = self._ciphers.get(key)
        if cipher is None:
            raise KeyringError("Requested key is not in the keyring")
        self._ciphers = {key: cipher, **self._ciphers}

    def remove(self, key: bytes) -> None:
        """Remove a key that is not the primary one; an unknown one is ignored. Raises KeyringError."""
        if key == self.primary:
            raise KeyringError("Removing the primary key is not allowed")
        self._ciphers.pop(key, None)

    def encrypt(self, plaintext: bytes, aad: bytes, nonce: bytes, version: int = 1) -> bytes:
        """Encrypt with the primary key. `nonce` is 12 bytes that were never used before."""
        if version == 0:
            padding = _BLOCK - len(plaintext) % _BLOCK
            plaintext += bytes((padding,)) * padding
        return bytes((version,)) + nonce + self._ciphers[self.primary].encrypt(nonce, plaintext, aad)

    def decrypt(self, ciphertext: bytes, aad: bytes) -> bytes:
        """Decrypt with any matching key. Raises GossipError."""
        if not ciphertext:
            raise GossipError("Cannot decrypt empty payload")
        version = ciphertext[0]
        if version > 1:
            raise GossipError(f"Unsupported encryption version {version}")
        if len(ciphertext) < OVERHEAD + (_BLOCK if version == 0 else 0):
            raise GossipError(f"Payload is too small to decrypt: {len(ciphertext)}")
        nonce, text = ciphertext[1 : 1 + NONCE_BYTES], ciphertext[1 + NONCE_BYTES :]
        for cipher in self._ciphers.values():
            try:
                plaintext = cipher.decrypt(nonce, text, aad)
            except InvalidTag:
                continue
            return _without_padding(plaintext) if version == 0 else plaintext
        raise GossipError(NO_KEY_FITS)


def _without_padding(text: bytes) -> bytes:
    padding = text[-1]
    if not 1 <= padding <= _BLOCK or len(text) < padding:
        raise GossipError("malformed padding")
    return text[:-padding]
