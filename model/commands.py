"""Commands of the log and records of snapshots: their type numbers, and the interface of the parts of the state.

Source: the public format of Consul's Raft commands and snapshots: one type byte, then one msgpack value.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, Protocol

from model.codec.wire import Wire, from_wire, pack_builtins, to_wire

IGNORE_IF_UNKNOWN = 128
"""Set in a command's type byte: a server that does not know the type ignores the command."""
FROM_CONSUL = IGNORE_IF_UNKNOWN
"""Set in the type byte of the commands that are taken from Consul's log, for `server.state.consul_commands`.

The bit is free there: every release knows these types, and ignores it for them or reads it in this way.
"""
LED_BY_CONSUL = "LedByConsul"
"""Set in the header of a server's own snapshot if Consul wrote the last command that it stands for."""

MAX_RECORD = 512 << 20
"""Maximum size of one snapshot record, in bytes."""


class CommandType(IntEnum):
    """The type byte of a command, and of a record in a snapshot."""

    REGISTER = 0
    DEREGISTER = 1
    KVS = 2
    SESSION = 3
    LEGACY_ACL = 4
    TOMBSTONE = 5
    COORDINATES = 6
    PREPARED_QUERY = 7
    TXN = 8
    AUTOPILOT = 9
    ACL_BOOTSTRAP = 11
    INTENTION = 12
    CONNECT_CA = 13
    CA_PROVIDER_STATE = 14
    CA_CONFIG = 15
    INDEX = 16
    ACL_TOKEN = 17
    ACL_TOKEN_DELETE = 18
    ACL_POLICY = 19
    ACL_POLICY_DELETE = 20
    CA_LEAF = 21
    CONFIG_ENTRY = 22
    ACL_ROLE = 23
    ACL_ROLE_DELETE = 24
    ACL_BINDING_RULE = 25
    ACL_BINDING_RULE_DELETE = 26
    ACL_AUTH_METHOD = 27
    ACL_AUTH_METHOD_DELETE = 28
    CHUNKING = 29
    FEDERATION_STATE = 30
    SYSTEM_METADATA = 31
    SERVICE_VIRTUAL_IP = 32
    FREE_VIRTUAL_IP = 33
    PEERING = 35
    PEERING_DELETE = 36
    PEERING_TRUST_BUNDLE = 38
    PEERING_SECRET = 40
    MANUAL_VIRTUAL_IPS = 43
    RESTORE = 100
    """lictor only: the archive's index as u64 (big-endian), then the records of a snapshot that replace the state."""
    CONSUL_PEERING = 101
    """lictor only: wraps a peering command from Consul, as ours use the same types with different contents."""
    KV_EXPIRY = 102
    """lictor only: deletes keys whose TTL has expired."""
    KV_HISTORY = 103
    """lictor only: a record in the servers' own snapshots; never in archives, which Consul must be able to read."""
    NAMESPACE = 104
    """lictor only: a namespace's own row."""
    IN_NAMESPACE = 105
    """lictor only: precedes a command that names a namespace, which an earlier release would apply to `default`."""


SNAPSHOT_ORDER: tuple[int, ...] = (
    *(104, 32, 33, 0, 6, 3, 17, 19, 23, 25, 27, 2, 5, 7, 9, 12, 13, 14, 15, 22, 30, 31, 16, 35, 38, 40),
    *(103, 29),
)
"""The record types, in snapshot order."""


class Command(NamedTuple):
    """A command that a part of the state applies: `apply(index, request)` returns the result or raises RpcError.

    While `is_slow()` is true, a thread first calls `precompute(request)`, so that its results are ready when `apply`
    needs them. It changes no state, and its errors are ignored.
    """

    kind: CommandType
    request: type[Wire]
    apply: Callable[[int, Any], Any]
    precompute: Callable[[Any], None] = lambda request: None
    is_slow: Callable[[], bool] | None = None


def _to_builtins(row: Any) -> Any:
    return to_wire(row)


class Record(NamedTuple):
    """The records of one type that a part of the state has in a snapshot.

    `rows` captures them quickly (rows are immutable: `Table.snapshot` only has to copy lists); a thread iterates over
    the result, and `value` converts each row to msgpack builtins. `load` restores one struct `cls`, with the indexes
    that it carries.
    """

    kind: CommandType
    cls: type[Wire]
    rows: Callable[[], Iterable[Any]]
    load: Callable[[Any], None]
    value: Callable[[Any], Any] = _to_builtins
    parse: Callable[[Any], Any] | None = None
    """Converts msgpack builtins to a struct, where the default does not fit; raises WireError."""

    def load_value(self, value: Any) -> None:
        """Load a decoded record; raises WireError for an invalid one."""
        self.load(from_wire(self.cls, value) if self.parse is None else self.parse(value))


class StatePart(Protocol):
    """A part of the replicated state, with its commands and its records in snapshots."""

    def commands(self) -> Sequence[Command]:
        """Return the commands that it applies."""

    def records(self) -> Sequence[Record]:
        """Return its records in a snapshot."""


def encode_command(kind: CommandType, request: Wire) -> bytes:
    """Encode a command for the log."""
    return bytes((kind,)) + pack_builtins(to_wire(request))
