"""Keys and values: rows, requests and replies of the KVS service."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Duration, Name, OwnNamespace, Wire
from model.go.time import GoTime
from model.structs.base import Meta, Query


class DirEntry(Wire, frozen=True):
    """A key and its value; `flags` belong to clients, `session` is the holder of the lock."""

    flags: int = 0
    key: str = ""
    lock_index: int = 0
    session: Annotated[str, OMIT] = ""
    value: bytes | None = None
    create_index: int = 0
    modify_index: int = 0
    expiration_time: Annotated[GoTime | None, OMIT, WIRE_OMIT] = None
    namespace: OwnNamespace = ""


class Author(Wire, frozen=True):
    """Who changed keys, and when; the leader adds it to commands while the history is enabled."""

    accessor_id: Annotated[str, WIRE_OMIT] = ""
    address: Annotated[str, WIRE_OMIT] = ""
    is_expiry: Annotated[bool, WIRE_OMIT] = False
    time: GoTime | None = None


class KVSRequest(Wire, frozen=True):
    """Arguments of `KVS.Apply`, and with `ttl` of `KVS.ApplyExpiring`: earlier releases would drop the field."""

    author: Annotated[Author | None, WIRE_OMIT] = None
    datacenter: str = ""
    dir_ent: DirEntry = DirEntry()
    judged_at: Annotated[int, WIRE_OMIT] = 0
    """In the log: one more than the state's index when the leader found no lock delay on the key."""
    op: str = ""
    token: Annotated[str, HIDDEN] = ""
    ttl: Annotated[Duration, Name("TTL"), WIRE_OMIT] = 0


class KeyRequest(Query, frozen=True):
    """Arguments of `KVS.Get`, `KVS.List`."""

    datacenter: str = ""
    key: str = ""


class KeyListRequest(Query, frozen=True):
    """Arguments of `KVS.ListKeys`."""

    datacenter: str = ""
    prefix: str = ""
    seperator: str = ""


class IndexedDirEntries(Meta, frozen=True):
    """Reply of `KVS.Get`, `KVS.List`."""

    entries: list[DirEntry] | None = None


class IndexedKeyList(Meta, frozen=True):
    """Reply of `KVS.ListKeys`."""

    keys: list[str] | None = None


class TombstoneRequest(Wire, frozen=True):
    """Command that reaps tombstones up to an index."""

    datacenter: str = ""
    op: str = ""
    reap_index: int = 0
    token: Annotated[str, HIDDEN] = ""


class ExpireKeysRequest(Wire, frozen=True):
    """Command that deletes at most `limit` keys that have expired at `time`."""

    limit: int = 0
    time: GoTime = GoTime()


class HistoryRecord(Wire, frozen=True):
    """A change in the history of keys: the entries as they were before it, sorted."""

    author: Annotated[Author | None, WIRE_OMIT] = None
    before: list[DirEntry] | None = None
    index: int = 0


class KeyHistoryRequest(Query, frozen=True):
    """Arguments of `KVS.History`, which lists the changes after index `since`, and `KVS.ListAt`, which undoes them."""

    datacenter: str = ""
    key: str = ""
    limit: int = 0
    recurse: bool = False
    since: int = 0


class KeyChange(Wire, frozen=True):
    """A change of one key and its result; `operation` is "set", "delete" or "expire"."""

    index: int = 0
    key: str = ""
    operation: str = ""
    value: bytes | None = None
    flags: int = 0
    session: Annotated[str, OMIT] = ""
    time: Annotated[GoTime | None, OMIT] = None
    accessor_id: Annotated[str, OMIT] = ""
    address: Annotated[str, OMIT] = ""
    namespace: OwnNamespace = ""


class IndexedKeyChanges(Meta, frozen=True):
    """Reply of `KVS.History`; all changes after `oldest_index` are known."""

    changes: list[KeyChange] | None = None
    oldest_index: int = 0
    only_prefixes: list[str] | None = None
    """The parts of the requested prefix that are recorded, if not all of it is."""
