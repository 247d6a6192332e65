"""Peerings, trust bundles and secrets in the format of Consul's snapshots and log: Protocol Buffers messages."""

from collections.abc import Callable
from typing import Any

from model.codec.protobuf import (
    MessageSchema,
    ProtobufError,
    bytes_field,
    decode_fields,
    int_field,
    repeated_string_field,
    string_field,
    string_map,
)
from model.codec.wire import WireError, raw_bytes
from model.structs.peering import DELETING, TERMINATED, Peering, PeeringSecrets, PeeringTrustBundle, RemoteInfo

_STATES = ("", "PENDING", "ESTABLISHING", "ACTIVE", "FAILING", DELETING, TERMINATED)
"""Indexed by their numbers in that format."""


def _optional_message(shape: MessageSchema) -> Callable[[int, Any], bytes]:
    """Encode a message within another, omitted when it is empty."""
    return lambda number, value: bytes_field(number, encoded) if (encoded := shape.encode(value)) else b""


_REMOTE = MessageSchema((1, "partition", string_field), (2, "datacenter", string_field))
PEERING = MessageSchema(
    *(
        (1, "id", string_field),
        (2, "name", string_field),
        (3, "partition", string_field),
        (5, "meta", string_map(string_field)),
    ),
    (6, "state", lambda number, state: int_field(number, _STATES.index(state))),
    *((7, "peer_id", string_field), (8, "peer_ca_pems", repeated_string_field), (9, "peer_server_name", string_field)),
    *(
        (10, "peer_server_addresses", repeated_string_field),
        (11, "create_index", int_field),
        (12, "modify_index", int_field),
    ),
    (17, "remote", _optional_message(_REMOTE)),
)
BUNDLE = MessageSchema(
    *(
        (1, "trust_domain", string_field),
        (2, "peer_name", string_field),
        (3, "partition", string_field),
        (4, "root_pems", repeated_string_field),
    ),
    *((5, "exported_partition", string_field), (6, "create_index", int_field), (7, "modify_index", int_field)),
)
_ESTABLISHMENT = MessageSchema((1, "establishment", string_field))
_STREAM = MessageSchema((1, "active", string_field), (2, "pending", string_field))
SECRETS = MessageSchema(
    (1, "peering_id", string_field), (2, "", _optional_message(_ESTABLISHMENT)), (3, "", _optional_message(_STREAM))
)


class Message:
    """A decoded message; a missing field is empty. Raises WireError for invalid data."""

    def __init__(self, data: Any) -> None:
        self._values: dict[int, list[int | bytes]] = {}
        try:
            for number, value in decode_fields(raw_bytes(data, "protobuf")):
                self._values.setdefault(number, []).append(value)
        except ProtobufError as error:
            raise WireError(f"protobuf: {error}") from None

    def number(self, field: int) -> int:
        return next((value for value in self._values.get(field, ()) if isinstance(value, int)), 0)

    def parts(self, field: int) -> list[bytes]:
        return [value for value in self._values.get(field, ()) if isinstance(value, bytes)]

    def texts(self, field: int) -> list[str]:
        return [value.decode("utf-8", "replace") for value in self.parts(field)]

    def text(self, field: int) -> str:
        return "".join(self.texts(field)[-1:])

    def message(self, field: int) -> "Message":
        return Message(b"".join(self.parts(field)[-1:]))


def decode_peering(data: Any) -> Peering:
    message = Message(data)
    pairs = [Message(pair) for pair in message.parts(5)]
    state, remote = message.number(6), message.message(17)
    return Peering(
        id=message.text(1),
        name=message.text(2),
        partition=message.text(3),
        meta={pair.text(1): pair.text(2) for pair in pairs} or None,
        state=_STATES[state] if state < len(_STATES) else "",
        peer_id=message.text(7),
        peer_ca_pems=message.texts(8) or None,
        peer_server_name=message.text(9),
        peer_server_addresses=message.texts(10) or None,
        create_index=message.number(11),
        modify_index=message.number(12),
        remote=RemoteInfo(partition=remote.text(1), datacenter=remote.text(2)),
    )


def decode_bundle(data: Any) -> PeeringTrustBundle:
    message = Message(data)
    return PeeringTrustBundle(
        trust_domain=message.text(1),
        peer_name=message.text(2),
        partition=message.text(3),
        root_pems=message.texts(4) or None,
        exported_partition=message.text(5),
        create_index=message.number(6),
        modify_index=message.number(7),
    )


def decode_secrets(data: Any) -> PeeringSecrets:
    message = Message(data)
    stream = message.message(3)
    return PeeringSecrets(
        peering_id=message.text(1),
        establishment=message.message(2).text(1),
        active=stream.text(1),
        pending=stream.text(2),
    )
