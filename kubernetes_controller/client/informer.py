"""Objects of one kind, kept up to date by one shared watch."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Generic, Protocol, TypeVar

from eventloop.fairness import checkpoint
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.objects import Metadata


class KubernetesObject(Protocol):
    """A Kubernetes object."""

    @property
    def metadata(self) -> Metadata:
        """The object's metadata, including its name."""


T = TypeVar("T", bound=KubernetesObject)
Handler = Callable[[T | None, T | None], None]
"""Called with an object before and after a change; None where it did not or does not exist."""
Key = tuple[str, str]
"""Namespace and name."""


T_co = TypeVar("T_co", covariant=True)


class Objects(Protocol[T_co]):
    """The objects of a kind."""

    def get(self, key: Key, /) -> T_co | None:
        """Return an object, None if there is none."""

    def __iter__(self) -> Iterator[T_co]: ...


class Informer(Generic[T]):
    """A local copy of all objects of a kind, by namespace and name."""

    def __init__(self, api: KubernetesApi, path: str, kind: type[T], **options: str) -> None:
        self._api = api
        self.path = path
        self._kind = kind
        self._options = options
        self._objects: dict[Key, T] = {}
        self._handlers: list[Handler[T]] = []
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

    @contextlib.contextmanager
    def subscribe(self, handler: "Handler[T]", present: bool = True) -> Iterator[None]:
        """Call a handler for every change while the block lasts, and first for every `present` object."""
        self._handlers.append(handler)
        try:
            for item in self if present else ():
                handler(None, item)
            yield
        finally:
            self._handlers.remove(handler)

    async def replay(self, handler: "Handler[T]") -> None:
        """Call a handler for every existing object without blocking the event loop; changes continue meanwhile."""
        for key in list(self._objects):
            await checkpoint()
            if (item := self._objects.get(key)) is not None:
                handler(None, item)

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
        for handler in list(self._handlers):
            handler(before, value)
