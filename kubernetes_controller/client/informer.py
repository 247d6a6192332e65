"""Objects of one kind, kept up to date by one shared watch."""

import asyncio
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from operator import attrgetter
from typing import Generic, Protocol, TypeVar

from eventloop.fairness import checkpoint
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.objects import Metadata
from kubernetes_controller.client.signal import Signal


class KubernetesObject(Protocol):
    """A Kubernetes object."""

    @property
    def metadata(self) -> Metadata:
        """The object's metadata, including its name."""


T = TypeVar("T", bound=KubernetesObject)
K = TypeVar("K", bound=Hashable)
Key = tuple[str, str]
"""Namespace and name."""


T_co = TypeVar("T_co", covariant=True)


class Objects(Protocol[T_co]):
    """The objects of a kind."""

    def get(self, key: Key, /) -> T_co | None:
        """Return an object, None if there is none."""

    def __iter__(self) -> Iterator[T_co]: ...


class Informer(Signal[T | None, T | None]):
    """A local copy of all objects of a kind, by namespace and name.

    It emits an object before and after each change; None where it did not or does not exist.
    """

    def __init__(self, api: KubernetesApi, path: str, kind: type[T], **options: str) -> None:
        super().__init__()
        self._api = api
        self.path = path
        self._kind = kind
        self._options = options
        self._objects: dict[Key, T] = {}
        self.synced = asyncio.Event()
        """Set once the initial list is complete."""

    def get(self, key: Key) -> T | None:
        """Return an object, None if there is none."""
        return self._objects.get(key)

    def __iter__(self) -> Iterator[T]:
        return iter(list(self._objects.values()))

    async def is_gone(self, key: Key) -> bool:
        """Return whether an object does not exist, confirming that with the API server.

        For steps that cannot be undone: a watch may have been dead for minutes before that is noticed.
        """
        if key in self._objects:
            return False
        (namespace, name), (base, _, plural) = key, self.path.rpartition("/")
        parent_path = f"{base}/namespaces/{namespace}" if namespace else base
        try:
            await self._api.get(f"{parent_path}/{plural}/{name}")
        except KubernetesError as error:
            return error.status == 404
        return False

    async def wait_until_synced(self) -> None:
        await self.synced.wait()

    def list_present(self) -> Iterable[tuple[None, T]]:
        """Return all objects as additions, the oldest first."""
        return ((None, item) for item in sorted(self, key=attrgetter("metadata.creation_timestamp")))

    async def run(self) -> None:
        """Watch until cancelled."""
        listed_keys: set[Key] | None = None
        async for change in self._api.watch(self.path, self._kind, **self._options):
            await checkpoint()
            if change.kind == "LISTING":
                listed_keys = set()
            elif change.kind == "SYNCED":
                for key in self._objects.keys() - (listed_keys or set()):
                    await checkpoint()
                    self._store(key, None)
                listed_keys = None
                self.synced.set()
            elif change.value is not None:
                key = change.value.metadata.key
                if listed_keys is not None:
                    listed_keys.add(key)
                self._store(key, None if change.kind == "DELETED" else change.value)

    def _store(self, key: Key, value: T | None) -> None:
        before = self._objects.get(key)
        if (
            before is not None
            and value is not None
            and before.metadata.resource_version == value.metadata.resource_version
        ):
            return
        if value is None:
            self._objects.pop(key, None)
        else:
            self._objects[key] = value
        self.emit(before, value)


class Index(Generic[K, T]):
    """Objects in groups, by a key that `key_of` computes; it returns None for those to leave out."""

    def __init__(self, key_of: Callable[[T], K | None]) -> None:
        self._key_of = key_of
        self._groups: dict[K, dict[Key, T]] = {}

    def __iter__(self) -> Iterator[K]:
        return iter(self._groups)

    def get(self, key: K) -> Collection[T]:
        """Return a group, which may be empty."""
        return self._groups.get(key, {}).values()

    def update(self, before: T | None, after: T | None) -> bool:
        """Apply an informer's change; returns whether a group got its first object or lost its last."""
        old = None if before is None else self._key_of(before)
        new = None if after is None else self._key_of(after)
        is_new = new is not None and new not in self._groups
        if after is not None and new is not None:
            self._groups.setdefault(new, {})[after.metadata.key] = after
        if before is not None and old != new and old in self._groups:
            self._groups[old].pop(before.metadata.key, None)
            if not self._groups[old]:
                del self._groups[old]
                return True
        return is_new
