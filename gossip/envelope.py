"""The outermost layers of packets and streams: a label that keeps pools apart, and encryption.

Messages go in and bytes come out, and vice versa. Nonces come from `nonce`, which tests may replace.

Source: the published format of memberlist 0.5.
"""

import os
import struct
from collections.abc import Callable

from gossip import wire
from gossip.keyring import NONCE_BYTES, OVERHEAD, Keyring
from gossip.wire import GossipError

LABEL = 0xF4
MAX_ENCRYPTED_STREAM = 20 << 20
STREAM_HEADER = 5
"""Bytes before the encrypted part of a stream: its type and its length."""
NOT_ENCRYPTED = "Encryption is configured but remote state is not encrypted"
NOT_CONFIGURED = "Remote state is encrypted and encryption is not configured"


class UndecipherableError(GossipError):
    """Unexpected encryption, missing encryption, or no matching key."""


class Envelope:
    """Wraps what this member sends and unwraps what it receives.

    Args:
    keyring: the keys; None for no encryption.
    label: up to 255 bytes that all members of the pool share; empty for none.
    verify_incoming: reject unencrypted messages when there are keys.
    verify_outgoing: encrypt outgoing messages when there are keys.
    nonce: returns a unique nonce of the given length.
    """

    def __init__(
        self,
        keyring: Keyring | None = None,
        label: bytes = b"",
        verify_incoming: bool = True,
        verify_outgoing: bool = True,
        nonce: Callable[[int], bytes] = os.urandom,
    ) -> None:
        if len(label) > 255:
            raise GossipError(f"a label may have at most 255 bytes, not {len(label)}")
        self.keyring = keyring
        self.label = label
        self._verify_incoming = verify_incoming
        self._verify_outgoing = verify_outgoing
        self._nonce = nonce

    @property
    def overhead(self) -> int:
        """Bytes that a packet needs besides its messages."""
        return (2 + len(self.label) if self.label else 0) + (OVERHEAD if self._encrypts else 0)

    @property
    def _encrypts(self) -> bool:
        return self.keyring is not None and self._verify_outgoing

    def _header(self) -> bytes:
        return bytes((LABEL, len(self.label))) + self.label if self.label else b""

    # Packets

    def wrap_packet(self, packet: bytes) -> bytes:
        """Return a packet with its label and encryption."""
        if self.keyring is not None and self._verify_outgoing:
            packet = self.keyring.encrypt(packet, self.label, self._nonce(NONCE_BYTES))
        return self._header() + packet

    def unwrap_packet(self, data: bytes) -> bytes:
        """Return a packet without its label and encryption.

        Raises:
            UndecipherableError: no key matches. GossipError: it is malformed or from another pool.
        """
        label, packet = split_label(data)
        if label is None:
            raise GossipError("a label is truncated")
        if label != self.label:
            raise GossipError("a packet has the label of another pool")
        if self.keyring is None:
            return packet
        try:
            return self.keyring.decrypt(packet, self.label)
        except GossipError as error:
            if self._verify_incoming:
                raise UndecipherableError(str(error)) from None
            return packet

    # Streams

    def wrap_stream(self, message: bytes, dialled: bool) -> bytes:
        """Encrypt a stream's message; only the dialling side's first message carries the label."""
        header = self._header() if dialled else b""
        if self.keyring is None or not self._verify_outgoing:
            return header + message
        head = struct.pack(">BI", wire.ENCRYPTED, len(message) + OVERHEAD)
        return header + head + self.keyring.encrypt(message, head + self.label, self._nonce(NONCE_BYTES))

    def require_plain_allowed(self) -> None:
        """Raise UndecipherableError unless an unencrypted stream is acceptable."""
        if self.keyring is not None and self._verify_incoming:
            raise UndecipherableError(NOT_ENCRYPTED)

    def encrypted_length(self, head: bytes) -> int:
        """Return how many bytes follow the head of an encrypted stream. Raises GossipError."""
        if self.keyring is None:
            raise UndecipherableError(NOT_CONFIGURED)
        (length,) = struct.unpack_from(">I", head, 1)
        if length > MAX_ENCRYPTED_STREAM:
            raise GossipError(f"Remote node state is larger than limit ({length})")
        return int(length)

    def unwrap_stream(self, head: bytes, ciphertext: bytes) -> bytes:
        """Decrypt a stream's message. Raises UndecipherableError."""
        if self.keyring is None:
            raise UndecipherableError(NOT_CONFIGURED)
        try:
            return self.keyring.decrypt(ciphertext, head + self.label)
        except GossipError as error:
            raise UndecipherableError(str(error)) from None


def split_label(data: bytes) -> tuple[bytes | None, bytes]:
    """Return the label of a packet or stream (empty: none; None: it is incomplete) and the rest.

    Raises GossipError for a zero-length label.
    """
    if not data or data[0] != LABEL:
        return b"", data
    if len(data) < 2:
        return None, data
    size = data[1]
    if size == 0:
        raise GossipError("label header cannot be empty when present")
    if len(data) < 2 + size:
        return None, data
    return data[2 : 2 + size], data[2 + size :]
