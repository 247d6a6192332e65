"""The Pods that the node's Envoy serves, and their logins to the mesh.

Their records are in a directory of the node, in memory: the next process, or one that runs at the same time during an
update, continues with all of them. They hold each Pod's token, and the credential with which it logs in again when that
is refused.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Annotated, NamedTuple, Protocol

import msgspec

from eventloop.backoff import Backoff, exponential, login_backoff
from eventloop.tasks import Tasks
from eventloop.threads import run_detached
from mesh import naming
from mesh.pod_proxies import Network, PodProxy
from model.durable_files import write_atomically
from model.namespaces import Stored

log = logging.getLogger("lictor.kubernetes")

MIN_PAUSE, MAX_PAUSE = 0.3, 5.0
"""Seconds between two attempts to log in."""


_Name = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9.-]{1,253}\Z")]
"""A name in Kubernetes. It is written to logs and into a filter expression."""


class PodJoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The request that a Pod sends to join."""

    namespace: _Name
    name: _Name
    uid: _Name
    auth_method: Annotated[str, msgspec.Meta(max_length=256)] = ""
    """The auth method with which its service account logs in; "" if ACLs are disabled."""
    credential: str = ""
    """The token of its service account."""


class ProxyIdentity(NamedTuple):
    """The ID of a Pod's proxy in the catalog, and its token; the other fields are as in `PodProxy`."""

    proxy_id: str
    token: str
    namespace: Stored = ""
    pod: str = ""


class PodRecord(msgspec.Struct, frozen=True):
    """A Pod, and its proxy once that is known."""

    visitor: PodJoinRequest
    proxy_id: str = ""
    token: str = ""
    namespace: Stored = ""
    pod: str = ""

    @property
    def label(self) -> str:
        """The `PodProxy.label` of its proxy; "" until that is known."""
        return naming.service_label(self.proxy_id, self.namespace) if self.proxy_id else ""


class LoginFunction(Protocol):
    """The login of one Pod to the mesh. Called in a thread."""

    def __call__(self) -> ProxyIdentity | str:
        """Try to log in; return the reason to wait if that is not possible yet."""


class PodRegistry:
    """The Pods of a node, by their network namespaces."""

    def __init__(
        self,
        directory: Path,
        netns_directory: Path,
        node: str,
        ipv6: bool,
        login: Callable[[PodRecord], LoginFunction],
    ) -> None:
        """`directory` keeps the records; `node` is the node's name in the catalog.

        `login` logs a Pod in. If its record has a proxy already, only the token is to be renewed.
        """
        self._directory = directory
        self._netns_directory = netns_directory
        self._node = node
        self._ipv6 = ipv6
        self._login = login
        self._records: dict[str, tuple[tuple[int, int], PodRecord]] = {}
        """Each record with the inode and modification time of its file."""
        self._tasks = Tasks(log)
        self._join_tasks: dict[str, asyncio.Task[None]] = {}
        self._refused: set[str] = set()
        """The labels that the servers have refused since the last refresh."""

    def register(self, network: str, request: PodJoinRequest) -> None:
        """Register the Pod of a network namespace. Raises OSError when its record cannot be written."""
        record = self.get(network)
        if record is None or record.visitor.uid != request.uid or not record.proxy_id:
            self._write(network, PodRecord(request))
            self._cancel_join(network)  # The new credential may be valid for longer.

    def note_refusals(self, labels: Collection[str]) -> None:
        """Have the next refresh log in the Pods of these proxies again."""
        self._refused.update(labels)

    def get(self, network: str) -> PodRecord | None:
        """Return the Pod of a network namespace; None if it has not joined."""
        entry = self._records.get(network)
        return entry[1] if entry is not None else None

    def refresh(self, networks: Collection[str], is_ours: Callable[[str], bool]) -> list[PodProxy]:
        """Read changed records, drop Pods that are gone, and log in those whose listener this process has
        (`is_ours`); returns all proxies.
        """
        files = {path.stem: path for path in self._directory.glob("*.json")}
        for name, path in files.items():
            if name not in networks:
                path.unlink(missing_ok=True)
                continue
            try:
                stat = path.stat()
                version = stat.st_ino, stat.st_mtime_ns  # Two may be written in one tick of the kernel's clock.
                if name not in self._records or self._records[name][0] != version:
                    self._records[name] = version, msgspec.json.decode(path.read_bytes(), type=PodRecord)
            except (OSError, ValueError, msgspec.DecodeError) as error:
                log.warning("cannot read a file: file=%s error=%s", path, error)
        for name in self._records.keys() - (files.keys() & set(networks)):
            del self._records[name]
        for name in self._join_tasks.keys() - self._records.keys():
            self._cancel_join(name)
        refused, self._refused = self._refused, set()
        for name, (_, member) in self._records.items():
            if (not member.proxy_id or member.label in refused) and is_ours(name) and name not in self._join_tasks:
                self._join_tasks[name] = self._tasks.run("adding a Pod", self._join(name, member))
        return [
            PodProxy(
                entry.proxy_id,
                self._node,
                entry.token,
                Network(str(self._netns_directory / name), self._ipv6),
                entry.namespace,
                entry.pod,
            )
            for name, (_, entry) in sorted(self._records.items())
            if entry.proxy_id
        ]

    async def _join(self, network: str, record: PodRecord) -> None:
        request = record.visitor
        try:
            self._write(network, PodRecord(request, *await self._wait_for_login(record)))
        except Exception:
            log.exception("cannot add a Pod: pod=%s/%s", request.namespace, request.name)
            await asyncio.sleep(MAX_PAUSE)
        finally:
            if self._join_tasks.get(network) is asyncio.current_task():
                del self._join_tasks[network]

    async def _wait_for_login(self, record: PodRecord) -> ProxyIdentity:
        request, login, last_reason = record.visitor, self._login(record), ""
        backoff = Backoff(MIN_PAUSE, MAX_PAUSE, growth=exponential(1.5))
        if record.proxy_id:
            log.info("Pod %s/%s: its token is refused, logging in again", request.namespace, request.name)
            backoff = login_backoff()
            await asyncio.sleep(backoff.next_delay())
        while isinstance(result := await run_detached(login), str):
            if result != last_reason:
                last_reason = result
                log.info("Pod %s/%s: waiting until %s", request.namespace, request.name, last_reason)
            await asyncio.sleep(backoff.next_delay())
        return result

    def _cancel_join(self, network: str) -> None:
        if network in self._join_tasks:
            self._join_tasks.pop(network).cancel()

    def _write(self, network: str, member: PodRecord) -> None:
        write_atomically(self._directory / f"{network}.json", msgspec.json.encode(member))

    async def close(self) -> None:
        """Cancel all logins; the next process continues them."""
        await self._tasks.close()
