"""The callees that one Envoy has dialed, and the order in which it gets them; see `mesh.envoy.first_calls`.

Nothing is stored for a reconnect: Envoy then repeats its requests, and names the listeners and clusters that it has.
"""

from collections.abc import Collection, Iterable
from itertools import islice

from msgspec import Struct

from mesh.envoy.delta.messages import Request
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.naming import find_callee_key

ROUND = 8
"""The number of callees that are loaded together. Envoy gets no listener while it waits for any cluster, so in a
burst of first calls each would otherwise wait for all."""
MAX_KEYS = 20_000
"""Maximum number of callees of one stream; requests for further ones are ignored."""


class Dialed(Struct, frozen=True, gc=False):
    """The keys of the callees that an Envoy is to have, and of those of which it gets only the gate yet."""

    loaded: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()


class Callees:
    """Those of one stream. None is ever unloaded, as its next call would need the agent again."""

    __slots__ = ("_loaded", "_waiting", "dialed")

    def __init__(self) -> None:
        self._loaded: dict[str, None] = {}
        self._waiting: dict[str, None] = {}
        self.dialed = Dialed()
        """Stays the same object until a round begins."""

    @property
    def is_waiting(self) -> bool:
        """Whether some callee awaits `begin_round`."""
        return bool(self._waiting)

    def receive(self, request: Request) -> bool:
        """Note the callees in a request; returns whether `dialed` has changed, as Envoy has them already."""
        if request.kind not in (CLUSTER, LISTENER):
            return False
        held = self._list_new(request.known) if request.known else ()
        self.keep(held)
        if request.subscribe:
            self._waiting.update(dict.fromkeys(self._list_new(request.subscribe)))
        return bool(held)

    def _list_new(self, names: Iterable[str]) -> list[str]:
        keys = (key for key in map(find_callee_key, names) if key is not None and key not in self._loaded)
        return list(islice(keys, max(0, MAX_KEYS - len(self._loaded) - len(self._waiting))))

    def begin_round(self) -> None:
        """Load the next of the waiting callees."""
        self.keep(list(islice(self._waiting, ROUND)))

    def keep(self, keys: Collection[str]) -> None:
        """Load some callees at once."""
        if all(key in self._loaded for key in keys):
            return
        for key in keys:
            self._loaded[key] = None
            self._waiting.pop(key, None)
        self.dialed = Dialed(tuple(self._loaded), tuple(self._waiting))
