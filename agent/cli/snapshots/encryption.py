"""Encrypts and decrypts snapshot files in the format of age (age-encryption.org/v1)."""

import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import pyrage

from agent.cli.errors import CommandError
from model.go.errors import go_text
from model.parsers.config_json import decode_text

MAX_IDENTITY_FILE = 1 << 20
_KEY_START = re.compile(r"(?:^|\s)(?:age1[0-9a-z]{50}|(?:ssh|ecdsa|sk)-\S+ +AAAA)")
_RECIPIENT_LINES = (b"-> X25519 ", b"-> ssh-ed25519 ", b"-> ssh-rsa ")
_NONCE_BYTES, _CHUNK_BYTES, _TAG_BYTES = 16, 64 << 10, 16
"""The payload is a nonce, and then chunks that each have a tag."""


def create_identity() -> tuple[str, str]:
    """Return a new private key and its public key."""
    identity = pyrage.x25519.Identity.generate()
    return str(identity), str(identity.to_public())


def list_public_keys(values: Sequence[str]) -> list[str]:
    """Return the keys in values that have one on each line, as a file of recipients does. Raises CommandError."""
    keys = []
    for value in values:
        lines = _list_lines(value)
        if not lines:
            raise CommandError("-encrypt-to: has no key, so nothing would be encrypted")
        if any(len(_KEY_START.findall(line)) > 1 for line in lines):  # The second one would count as a comment.
            raise CommandError(
                "-encrypt-to: has several keys on one line. Repeat the flag, or put each on its own line"
            )
        keys += lines
    return list(dict.fromkeys(keys))


def _list_lines(text: str) -> list[str]:
    return [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]


def parse_recipients(values: Sequence[str]) -> list[Any]:
    """Parse public keys of age or SSH. Raises CommandError, which does not repeat them: one may be a private key."""
    keys, recipients = list_public_keys(values), []
    for number, key in enumerate(keys, 1):
        try:
            recipients.append((pyrage.ssh if key.startswith("ssh-") else pyrage.x25519).Recipient.from_str(key))
        except pyrage.RecipientError:
            which = f" key {number} of {len(keys)}" if len(keys) > 1 else ""
            raise CommandError(
                f"-encrypt-to:{which} must be a public key that begins with age1, ssh-ed25519 or ssh-rsa. "
                "`lictor keygen -age` creates a pair of keys"
            ) from None
    return recipients


def describe_recipients(count: int) -> str:
    """Return for how many keys a snapshot is encrypted."""
    return f"encrypted for {count} key{'s' * (count != 1)}"


class _CheckedWriter:
    """Remembers the first error of a write: pyrage drops that of its last one."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self.error: OSError | None = None

    def write(self, data: bytes) -> int:
        if self.error is None:
            try:
                self._write(data)
            except OSError as error:
                self.error = error
        return len(data)


def encrypt(
    source: BinaryIO, target: BinaryIO, recipients: list[Any], write: Callable[[bytes], object] | None = None
) -> None:
    """Copy a file to an empty one, encrypted for each of `recipients`, and verify the result. Raises OSError.

    `write` replaces that of `target`, which must also be readable.
    """
    size, writer = source.seek(0, os.SEEK_END), _CheckedWriter(write or target.write)
    source.seek(0)
    try:
        pyrage.encrypt_io(source, writer, recipients)
    except pyrage.EncryptError as error:
        raise OSError(f"cannot encrypt the snapshot: {error}") from None
    if writer.error is not None:
        raise writer.error
    target.flush()
    _verify(target, size, len(recipients))


def _verify(file: BinaryIO, plain_size: int, recipients: int) -> None:
    """Check what can be checked without a private key: that no recipient and no byte is missing. Raises OSError."""
    file.seek(0)
    found = 0
    while (line := file.readline()) and not line.startswith(b"--- "):
        found += line.startswith(_RECIPIENT_LINES)
    if found != recipients:
        raise OSError(f"the snapshot is {describe_recipients(found)}, and not for {recipients}")
    chunks = max(1, -(-plain_size // _CHUNK_BYTES))
    expected = file.tell() + _NONCE_BYTES + plain_size + chunks * _TAG_BYTES
    if (size := file.seek(0, os.SEEK_END)) != expected:
        raise OSError(f"the encrypted snapshot has {size} bytes, and not {expected}")


def decrypt(source: BinaryIO, target: BinaryIO, identity_file: str) -> None:
    """Decrypt a file with the private keys in another. Raises CommandError."""
    identities, writer = _read_identities(identity_file), _CheckedWriter(target.write)
    try:
        pyrage.decrypt_io(source, writer, identities)
    except (pyrage.DecryptError, OSError) as error:
        cause = "It is for another key" if "matching" in str(error) else "It is damaged or incomplete"
        raise CommandError(f"Cannot decrypt the snapshot with {identity_file}: {error}. {cause}") from None
    try:
        if writer.error is not None:
            raise writer.error
        target.flush()
    except OSError as error:
        raise CommandError(f"Cannot store the decrypted snapshot: {go_text(error)}. TMPDIR names the place") from None


def _read_identities(identity_file: str) -> list[Any]:
    try:
        with Path(identity_file).open("rb") as file:
            content = file.read(MAX_IDENTITY_FILE + 1)
        if len(content) > MAX_IDENTITY_FILE:
            raise CommandError(f"-identity-file: {identity_file} is too large for a private key. Is it the snapshot?")
        text = decode_text(content)
        if "PRIVATE KEY-----" in text:
            return [pyrage.ssh.Identity.from_buffer(text.encode())]
        return [pyrage.x25519.Identity.from_str(line) for line in _list_lines(text) or [""]]
    except OSError as error:
        raise CommandError(f"-identity-file: {go_text(error)}") from None
    except (pyrage.IdentityError, ValueError):
        raise CommandError("-identity-file: must contain a private key of age or SSH, without a passphrase") from None
