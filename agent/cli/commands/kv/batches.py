"""Writes the keys of an import in their order, in as few requests as possible."""

import base64
import json
import math
import sys
import time
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from agent.cli.child_process import StopRequested, handle_stop_signals
from agent.cli.commands.kv.keys import count_keys, fits_path, retry_while_limited, transact
from agent.cli.progress import erase_progress, show_progress
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.namespaces import DEFAULT_NAMESPACE

MAX_OPERATIONS = 128
"""The limit of a transaction, in lictor and in Consul 1.16."""
MAX_BYTES = 256 << 10
"""Approximate size of a transaction: half the default of `limits.txn_max_req_len`."""


class Entry(NamedTuple):
    """A key to import; `expiration` is a Unix time, and `namespace` is empty if the document names none."""

    key: str
    flags: int
    value: bytes
    expiration: float | None
    namespace: str

    def __str__(self) -> str:
        is_plain = self.namespace in ("", DEFAULT_NAMESPACE)
        return printable(self.key if is_plain else f"{self.key} (namespace {self.namespace})")

    def operation(self) -> dict[str, Any]:
        """Return the operation of a transaction that writes it."""
        value = base64.b64encode(self.value).decode() or None
        return {"Verb": "set", "Key": self.key, "Flags": self.flags, "Value": value}


class Import:
    """Writes entries with the client of each one's namespace."""

    def __init__(self, entries: list[Entry], clients: Mapping[str, ApiClient]) -> None:
        self._entries, self._clients = entries, clients
        self._done = self._skipped = self._unconfirmed = 0
        self._lists_keys = not sys.stdout.isatty()

    def run(self) -> None:
        """Write all entries, or report how many were written. Raises ApiError."""
        total = len(self._entries)
        try:
            with handle_stop_signals(), show_progress(lambda: f"Importing: {self._done:,} of {count_keys(total)}"):
                for batch in _split(self._entries):
                    self._write(batch)
        except BaseException as error:
            if self._done < total:
                print(self._describe_stop(), file=sys.stderr, flush=True)
            if isinstance(error, StopRequested):
                error.end_process()
            raise
        if not self._lists_keys:
            print(f"Imported {count_keys(total - self._skipped)}")

    def _describe_stop(self) -> str:
        doubt = f"; the next {count_keys(self._unconfirmed)} may have been written, too" if self._unconfirmed else ""
        place = f"at {self._entries[self._done]}, after {self._done} of {len(self._entries)} keys"
        return f"The import stopped {place}{doubt}. It is safe to repeat it."

    def _write(self, batch: list[Entry]) -> None:
        """Write a batch. A rejected one is halved, until it fits the agent's limits or the key at fault is alone."""
        self._unconfirmed = len(batch)
        try:
            is_written = retry_while_limited(partial(_send, self._clients[batch[0].namespace], batch))
        except ApiError as error:
            if not 400 <= error.status < 500:
                raise
            self._unconfirmed = 0
            if len(batch) == 1 or error.status == 429:
                raise
        else:
            self._done, self._unconfirmed = self._done + len(batch), 0
            self._report(batch, is_written)
            return
        self._write(batch[: len(batch) // 2])
        self._write(batch[len(batch) // 2 :])

    def _report(self, batch: list[Entry], is_written: bool) -> None:
        if not is_written:
            self._skipped += 1
            erase_progress()
            print(f"Skipped, because it has expired: {batch[0]}", file=sys.stderr)
        elif self._lists_keys:
            print("\n".join(f"Imported: {entry}" for entry in batch), flush=True)


def _split(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Iterate over batches of consecutive entries of one namespace.

    Transactions have no TTL, and JSON cannot carry every key, so such keys are alone. So is the first key of each
    namespace: an agent without namespaces rejects it, but may write a transaction to `default`.
    """
    batch: list[Entry] = []
    size = 0
    confirmed_namespaces: set[str] = set()
    for entry in entries:
        is_plain = entry.expiration is None and entry.key.isprintable()
        is_alone = not is_plain or entry.namespace not in confirmed_namespaces
        if is_plain and fits_path(entry.key):
            confirmed_namespaces.add(entry.namespace)
        length = len(entry.value) * 4 // 3 + len(json.dumps(entry.key)) + 100
        is_full = len(batch) == MAX_OPERATIONS or size + length > MAX_BYTES
        if batch and (is_alone or is_full or entry.namespace != batch[0].namespace):
            yield batch
            batch, size = [], 0
        if is_alone:
            yield [entry]
        else:
            batch.append(entry)
            size += length
    if batch:
        yield batch


def _send(api: ApiClient, batch: list[Entry]) -> bool:
    """Write a batch in one request; returns False for a key that has expired. Raises ApiError."""
    if len(batch) > 1:
        namespace = {"Namespace": api.namespace} if api.namespace else {}
        api.call("PUT", "/v1/txn", {}, [{"KV": entry.operation() | namespace} for entry in batch])
        return True
    (entry,) = batch
    ttl = None if entry.expiration is None else math.floor(entry.expiration - time.time())
    if ttl is not None and ttl < 1:
        return False
    if fits_path(entry.key):
        api.call("PUT", f"/v1/kv/{entry.key}", {"flags": entry.flags or None, "ttl": ttl and f"{ttl}s"}, entry.value)
    else:
        transact(api, **entry.operation())
    return True
