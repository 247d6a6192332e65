"""Carries the records of an agent's own proxies over its restart.

A proxy that cannot reconnect afterwards, or whose token is refused by then, would otherwise be unknown.
"""

import asyncio
import logging
import secrets
from collections.abc import Iterable
from pathlib import Path

import msgspec

from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.monitoring.subjects import DataPlane, Subject
from eventloop.fairness import Slices
from mesh.envoy.retention.admissions import ListenerLayout
from model.codec.wire import WireError, pack, unpack
from model.durable_files import write_atomically

log = logging.getLogger("lictor.agent.proxy")

FILE = "proxy-rules.msgpack"


class _Proxy(msgspec.Struct):
    client: str
    label: str
    subject: bytes
    plane: DataPlane
    held: dict[str, ListenerLayout]
    closed: dict[str, int]


class _Content(msgspec.Struct):
    key: bytes
    proxies: list[msgspec.Raw] = []


class RecordFile:
    """The file in a data directory, if the agent has one. It also has a client agent's `key` for signatures."""

    def __init__(self, directory: Path | None) -> None:
        self._file = directory / FILE if directory is not None else None
        content = _read(self._file)
        self.key, self._saved = content.key, content.proxies
        self._has_failed = False

    def load(self, now: float) -> list[ProxyRecord]:
        """Return the records that were saved."""
        records = []
        for encoded in self._saved:
            try:
                proxy = msgspec.msgpack.decode(encoded, type=_Proxy)
                record = ProxyRecord(proxy.client, proxy.label, unpack(Subject, proxy.subject), proxy.plane, now)
            except (msgspec.DecodeError, WireError) as error:
                log.warning("ignoring the saved rules of a proxy: %s: %s", self._file, error)
                continue
            record.held, record.closed = proxy.held, proxy.closed
            records.append(record)
        return records

    async def save(self, records: Iterable[ProxyRecord]) -> None:
        """Write the file, unless it has these records already."""
        if self._file is None:
            return
        proxies, slices = [], Slices()
        for record in records:
            held = {name: _without_delegated(layout) for name, layout in record.read_rules().items()}
            proxy = _Proxy(record.client, record.label, pack(record.subject), record.plane, held, dict(record.closed))
            proxies.append(msgspec.Raw(msgspec.msgpack.encode(proxy)))
            if slices.is_over:
                await slices.pause()
        if proxies == self._saved:
            return
        try:
            await asyncio.to_thread(write_atomically, self._file, msgspec.msgpack.encode(_Content(self.key, proxies)))
        except OSError as error:
            if not self._has_failed:
                log.warning("cannot save the rules of proxies: %s", error)
            self._has_failed = True
        else:
            self._saved, self._has_failed = proxies, False


def _without_delegated(layout: ListenerLayout) -> ListenerLayout:
    """A transparent proxy has thousands of chains that leave the decision to other proxies."""
    return msgspec.structs.replace(layout, chains=tuple(item for item in layout.chains if not item[1].is_delegated))


def _read(file: Path | None) -> _Content:
    try:
        if file is not None:
            return msgspec.msgpack.decode(file.read_bytes(), type=_Content)
    except FileNotFoundError:
        pass
    except (OSError, msgspec.DecodeError) as error:
        log.warning("ignoring the saved rules of proxies: %s: %s", file, error)
    return _Content(secrets.token_bytes(32))
