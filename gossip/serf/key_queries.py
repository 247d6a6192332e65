"""Serf's internal queries about keys: a member's response, and the evaluation of all responses.

An operation succeeds only if it succeeds on every member; otherwise an error is reported.
"""

import base64
import binascii
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from gossip import wire
from gossip.keyring import Keyring, KeyringError
from gossip.wire import GossipError

LIST, INSTALL, USE, REMOVE = "_serf_list-keys", "_serf_install-key", "_serf_use-key", "_serf_remove-key"
OPERATIONS = (LIST, INSTALL, USE, REMOVE)
NO_KEYS = "Keyring is empty (encryption not enabled)"
NO_KEYRING = "No keyring to modify (encryption not enabled)"
NO_RESPONSE = "no response; repeat this once it is back, or has failed and is not its datacenter's last server"
_MIN_ENCODED_KEY = 25

SaveKeys = Callable[[list[bytes]], str]


def encode_request(key: bytes) -> bytes:
    """Encode the payload of a query about a key; empty when listing keys."""
    return wire.message(wire.KEY_REQUEST, {"Key": key})


def encode_key(key: bytes) -> str:
    """Encode a key as base64."""
    return base64.b64encode(key).decode()


def decode_key(text: str) -> bytes:
    """Decode a base64 key, skipping line ends as Go does. Raises KeyringError with Go's error for the position."""
    try:
        return base64.b64decode(text.replace("\n", "").replace("\r", ""), validate=True)
    except (binascii.Error, ValueError):
        raise KeyringError(f"illegal base64 data at input byte {find_invalid_byte(text)}") from None


def find_invalid_byte(text: str) -> int:
    """Return the position at which Go's decoder rejects a string that is not base64."""
    alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
    for position, character in enumerate(text):
        if character not in alphabet and character not in "\r\n":
            return position
    return len(text) - len(text) % 4


def handle_query(name: str, payload: bytes, keyring: Keyring | None, save: SaveKeys, limit: int) -> bytes:
    """Handle a query about keys, and return a response of at most `limit` bytes. Keys change only once stored."""
    if keyring is None:
        return _encode_response(False, NO_KEYS if name == LIST else NO_KEYRING)
    if name == LIST:
        return _encode_key_list(keyring.keys, limit)
    try:
        if payload[:1] != bytes((wire.KEY_REQUEST,)):
            raise GossipError("the payload is not a key request")
        key = wire.bytes_field(wire.unpack(payload[1:]), "Key")
        operation = {INSTALL: Keyring.install, USE: Keyring.set_primary, REMOVE: Keyring.remove}[name]
        changed = Keyring(keyring.keys)
        operation(changed, key)
    except (KeyringError, GossipError) as error:
        return _encode_response(False, str(error))
    if error_text := save(changed.keys):
        return _encode_response(False, error_text)
    operation(keyring, key)
    return _encode_response(True, "")


def _encode_response(result: bool, message: str, keys: list[str] | None = None, primary: str = "") -> bytes:
    body = {"Keys": keys, "Message": message, "PrimaryKey": primary, "Result": result}
    return wire.message(wire.KEY_RESPONSE, body)


def _encode_key_list(keys: list[bytes], limit: int) -> bytes:
    encoded_keys = [encode_key(key) for key in keys]
    count = min(len(encoded_keys), limit // _MIN_ENCODED_KEY)
    while True:
        is_truncated = count < len(encoded_keys)
        message = (
            f"truncated key list response, showing first {count} of {len(encoded_keys)} keys" if is_truncated else ""
        )
        body = _encode_response(True, message, encoded_keys[:count], encoded_keys[0])
        if len(body) <= limit or not count:
            return body
        count -= 1


@dataclass
class KeyReport:
    """The responses of a pool's members to a query about keys.

    `keys` and `primary_keys` count the members with each key; `messages` are by member. `members` is the number
    of live members.
    """

    members: int
    responded: int = 0
    failed: int = 0
    messages: dict[str, str] = field(default_factory=dict)
    keys: dict[str, int] = field(default_factory=dict)
    primary_keys: dict[str, int] = field(default_factory=dict)

    @property
    def error(self) -> str:
        """The reason why the operation did not succeed everywhere; "" when it did."""
        if self.failed:
            return f"{self.failed}/{self.members} nodes reported failure"
        if self.responded != self.members:
            return f"{self.responded}/{self.members} nodes reported success"
        return ""

    def add_response(self, member: str, payload: bytes) -> None:
        """Count a member's response."""
        self.responded += 1
        try:
            if payload[:1] != bytes((wire.KEY_RESPONSE,)):
                raise GossipError("the payload is not a key response")
            fields = wire.unpack(payload[1:])
            message, primary = wire.string_field(fields, "Message"), wire.string_field(fields, "PrimaryKey")
            keys = fields.get("Keys") or []
            if not isinstance(keys, list) or not all(isinstance(key, str) for key in keys):
                raise GossipError("Keys is not a list of strings")
        except GossipError as error:
            self.failed += 1
            self.messages[member] = f"Invalid key query response: {error}"
            return
        if not fields.get("Result"):
            self.failed += 1
        if message or not fields.get("Result"):
            self.messages[member] = message
        for key in keys:
            self.keys[key] = self.keys.get(key, 0) + 1
        if primary:
            self.primary_keys[primary] = self.primary_keys.get(primary, 0) + 1


def build_report(members: int, responses: Mapping[str, bytes], awaited: Iterable[str] = ()) -> KeyReport:
    """Aggregate the responses to a key query; `members` is the number of live members.

    Those of the `awaited` ones that have not responded are named.
    """
    result = KeyReport(members)
    for member, payload in sorted(responses.items()):
        result.add_response(member, payload)
    if result.error:
        result.messages.update((member, NO_RESPONSE) for member in awaited if member not in responses)
    return result
