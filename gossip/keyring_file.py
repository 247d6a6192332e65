"""The keyring on disk, in serf's format: a JSON list of base64 keys, the primary one first."""

import json
from pathlib import Path

from gossip.keyring import KeyringError, check_key
from gossip.serf.key_queries import decode_key, encode_key
from model.durable_files import make_directory, write_atomically
from model.go.errors import go_text

MAX_BYTES = 1 << 20


class TruncatedFile(KeyringError):
    """The file is empty, or it ends too early."""


def load(path: Path) -> list[bytes]:
    """Return the keys of a file, the primary one first. Raises KeyringError, which never contains a key."""
    try:
        with path.open("rb") as file:
            encoded_keys = json.loads(file.read(MAX_BYTES))
    except OSError as error:
        raise KeyringError(f"cannot read the keyring {path}: {go_text(error)}") from None
    except ValueError:
        raise TruncatedFile(f"cannot read the keyring {path}: it is not JSON") from None
    if not isinstance(encoded_keys, list) or not all(isinstance(encoded_key, str) for encoded_key in encoded_keys):
        raise KeyringError(f"cannot read the keyring {path}: it is not a list of strings")
    if not encoded_keys:
        raise KeyringError(f"the keyring {path} contains no keys")
    keys = []
    for number, encoded_key in enumerate(encoded_keys):
        try:
            keys.append(decode_key(encoded_key))
            check_key(keys[-1])
        except KeyringError as error:
            raise KeyringError(f"the keyring {path} is damaged: key {number}: {error}") from None
    return keys


def save(path: Path, keys: list[bytes]) -> None:
    """Write the keys atomically: after a crash the file holds the old ones or the new ones. Raises OSError."""
    make_directory(path.parent)
    write_atomically(path, json.dumps([encode_key(key) for key in keys], indent=2).encode())
