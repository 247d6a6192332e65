"""Changes of the agent's services and checks: each is stored on disk first, and takes effect atomically."""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from agent.services.file_updates import FileUpdate, apply_updates, is_applied
from agent.services.registration_store import RegistrationStore
from eventloop.tasks import Tasks
from eventloop.threads import run_detached
from model.durable_files import StorageError
from model.go.errors import system_text
from model.scoped_ids import ScopedID, owner_key
from model.structs.catalog import CheckType, HealthCheck, IdentitySelector, NodeService

log = logging.getLogger("lictor.agent")

MAX_BATCH = 64
"""Maximum changes per flush. They are planned, and later applied, within one iteration of the event loop."""


@dataclass
class Change:
    """Services and checks to add or replace, each with its token, and those to remove; all by ID and namespace."""

    services: dict[ScopedID, tuple[NodeService, str]] = field(default_factory=dict)
    checks: dict[ScopedID, tuple[HealthCheck, CheckType | None, str]] = field(default_factory=dict)
    """Maintenance checks have no definition."""
    removed_services: list[ScopedID] = field(default_factory=list)
    removed_checks: list[ScopedID] = field(default_factory=list)
    from_files: bool = False
    """Whether the added entries are the complete set from the configuration files. They replace stored ones."""
    identities: dict[ScopedID, IdentitySelector | None] = field(default_factory=dict)
    """Those of the `services`."""
    restored_services: set[ScopedID] = field(default_factory=set)
    restored_checks: set[ScopedID] = field(default_factory=set)
    """The added entries that return to their definitions in files, because a registration is taken back."""

    def to_files(self, store: RegistrationStore) -> FileUpdate:
        """Return the update of the stored files.

        Checks without a service are dropped at startup. So checks are written first and removed last: a crash in
        between does not leave a service without its checks.
        """
        update: FileUpdate = {}
        removed_services, removed_checks = self.removed_services, self.removed_checks
        if self.from_files:
            removed_services, removed_checks = [*self.services, *removed_services], [*self.checks, *removed_checks]
        else:
            for check, definition, token in self.checks.values():
                update |= store.encode_check(check, definition, token)
            for key, (service, token) in self.services.items():
                update |= store.encode_service(service, token, self.identities.get(key))
            removed_services = [*self.restored_services, *removed_services]
            removed_checks = [*self.restored_checks, *removed_checks]
        return update | store.removal("services", removed_services) | store.removal("checks", removed_checks)


class Claims:
    """What the changes of one batch depend on."""

    def __init__(self) -> None:
        self._is_empty = True
        self._is_exclusive = False
        self._services: set[ScopedID] = set()
        self._checks: set[ScopedID] = set()
        self._owners: set[ScopedID] = set()

    def try_add(self, change: Change) -> bool:
        """Add a complete change, unless it or an earlier one might have been planned differently after the other."""
        services, checks = {*change.services, *change.removed_services}, {*change.checks, *change.removed_checks}
        owners = {owner_key(check) for check, _, _ in change.checks.values()}
        if not self._is_empty and (
            self._is_exclusive
            or change.from_files
            or not self._services.isdisjoint(services)
            or not self._checks.isdisjoint(checks)
            or not self._services.isdisjoint(owners)
            or not self._owners.isdisjoint(services)
        ):
            return False
        self._is_empty, self._is_exclusive = False, change.from_files
        self._services |= services
        self._checks |= checks
        self._owners |= owners
        return True


Plan = Callable[[], Change]
"""Validates a request against the current services and checks, and returns its change. It may be called again."""


class ChangeQueue:
    """Plans, stores and applies changes in order of arrival. Independent ones share a flush."""

    def __init__(self, store: RegistrationStore, apply: Callable[[Change], None]) -> None:
        self._store = store
        self._apply = apply
        self._waiting: deque[tuple[Plan, asyncio.Future[None]]] = deque()
        self._batch: list[tuple[Change, asyncio.Future[None]]] = []
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None

    def pending_services(self) -> Iterator[NodeService]:
        """Return the services that are being stored, and are not registered yet."""
        return (service for change, _ in self._batch for service, _ in change.services.values())

    async def commit(self, plan: Plan) -> None:
        """Make a change. Raises StorageError, or whatever `plan` raises, leaving everything unchanged.

        A change is completed even if the caller is cancelled.
        """
        if not self._store.is_enabled:
            self._apply(plan())
            return
        loop = asyncio.get_running_loop()
        done = loop.create_future()
        self._waiting.append((plan, done))
        if self._task is None:
            self._task = self._tasks.run("storing registrations", self._run())
        await done

    async def drain(self) -> None:
        """Wait until all changes are made."""
        await self._tasks.wait()

    async def _run(self) -> None:
        try:
            while self._waiting:
                errors = await _store_updates(self._plan_batch())
                batch, self._batch = self._batch, []
                for (change, done), error in zip(batch, errors, strict=True):
                    with _forward_errors(done):
                        if error is not None:
                            log.error("Cannot store a change of services or checks: error=%s", error)
                            raise StorageError(f"failed to persist the change: {system_text(error)}")
                        self._apply(change)
                        if not done.done():
                            done.set_result(None)
        finally:
            self._task = None

    def _plan_batch(self) -> list[FileUpdate]:
        """Move waiting changes to the batch, up to the first one that depends on another in it."""
        updates, claims = [], Claims()
        for _ in range(min(MAX_BATCH, len(self._waiting))):
            plan, done = self._waiting.popleft()
            with _forward_errors(done):
                change = plan()
                if not claims.try_add(change):
                    self._waiting.appendleft((plan, done))
                    break
                updates.append(change.to_files(self._store))
                self._batch.append((change, done))
        return updates


async def _store_updates(updates: list[FileUpdate]) -> list[OSError | None]:
    if all(map(is_applied, updates)):  # Many clients register periodically; that needs no thread.
        await asyncio.sleep(0)
        return [None] * len(updates)
    try:
        return await run_detached(partial(apply_updates, updates))
    except OSError:  # No thread can be started.
        return apply_updates(updates)


@contextlib.contextmanager
def _forward_errors(done: asyncio.Future[None]) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if not done.done():
            done.set_exception(error)
