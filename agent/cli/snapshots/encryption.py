"""Encrypts and decrypts snapshot files in the format of age (age-encryption.org/v1)."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO

import pyrage

from agent.cli.errors import CommandError
from model.go.errors import go_text
from model.parsers.config_json import decode_text


def create_identity() -> tuple[str, str]:
    """Return a new private key and its public key."""
    identity = pyrage.x25519.Identity.generate()
    return str(identity), str(identity.to_public())


def parse_recipients(keys: Sequence[str]) -> list[Any]:
    """Parse public keys of age or SSH. Raises CommandError, which does not repeat them: one may be a private key."""
    try:
        return [
            (pyrage.ssh if key.startswith("ssh-") else pyrage.x25519).Recipient.from_str(key)
            for key in map(str.strip, keys)
        ]
    except pyrage.RecipientError:
        raise CommandError(
            "-encrypt-to: must be a public key that begins with age1, ssh-ed25519 or ssh-rsa. "
            "`lictor keygen -age` creates a pair of keys"
        ) from None


def encrypt(source: BinaryIO, target: BinaryIO, recipients: list[Any]) -> None:
    """Copy a file, encrypted for each of `recipients`. Raises OSError."""
    source.seek(0)
    try:
        pyrage.encrypt_io(source, target, recipients)
    except pyrage.EncryptError as error:
        raise OSError(f"cannot encrypt the snapshot: {error}") from None


def decrypt(source: BinaryIO, target: BinaryIO, identity_file: str) -> None:
    """Decrypt a file with the private keys in another. Raises CommandError."""
    try:
        text = decode_text(Path(identity_file).read_bytes())
        if "PRIVATE KEY-----" in text:
            identities = [pyrage.ssh.Identity.from_buffer(text.encode())]
        else:
            lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
            identities = [pyrage.x25519.Identity.from_str(line) for line in lines or [""]]
    except OSError as error:
        raise CommandError(f"-identity-file: {go_text(error)}") from None
    except (pyrage.IdentityError, ValueError):
        raise CommandError("-identity-file: must contain a private key of age or SSH, without a passphrase") from None
    try:
        pyrage.decrypt_io(source, target, identities)
    except (pyrage.DecryptError, OSError) as error:
        cause = (
            "It is for another key" if "matching" in str(error) else "It is damaged or incomplete, or a disk is full"
        )
        raise CommandError(f"Cannot decrypt the snapshot with {identity_file}: {error}. {cause}") from None
