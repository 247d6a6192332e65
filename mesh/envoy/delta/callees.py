"""The callees that one Envoy has dialed, and the order in which it gets them; see `mesh.envoy.first_calls`.

They are loaded in rounds. Envoy gets no listener while it waits for any cluster, so in a burst of first calls each
would otherwise wait for all. The gates of a round follow its listeners, and so release the connections at the right
moment. Callees that have to wait for a later round get their gates at once, since Envoy waits only 15 seconds for one.

Nothing is stored for a reconnect: Envoy then repeats its requests, and names the listeners and clusters that it has.
"""

from collections.abc import Collection, Iterable
from itertools import islice

from msgspec import Struct

from mesh.envoy.delta.messages import Request
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.naming import find_callee_key

ROUND = 8
"""The number of callees that are loaded together."""
MAX_KEYS = 20_000
"""Maximum number of callees of one stream; requests for further ones are ignored."""


class Dialed(Struct, frozen=True, gc=False):
    """The keys of the callees whose resources an Envoy is to have, and of those whose gates."""

    loaded: tuple[str, ...] = ()
    gates: tuple[str, ...] = ()


class Callees:
    """Those of one stream. None is ever unloaded, as its next call would need the agent again."""

    __slots__ = ("_gates", "_loaded", "_waiting", "dialed")

    def __init__(self) -> None:
        self._loaded: dict[str, None] = {}
        self._waiting: dict[str, None] = {}
        self._gates: dict[str, None] = {}
        self.dialed = Dialed()
        """Stays the same object until something changes."""

    @property
    def needs_round(self) -> bool:
        """Whether some callee lacks its resources or its gate."""
        return bool(self._waiting) or len(self._gates) < len(self._loaded)

    def receive(self, request: Request) -> bool:
        """Note the callees in a request; returns whether `dialed` has changed, as Envoy has them already."""
        if request.kind not in (CLUSTER, LISTENER) or not (request.known or request.subscribe):
            return False
        held = self._list_new(request.known)
        self.keep(held)
        self._waiting.update(dict.fromkeys(self._list_new(request.subscribe)))
        return bool(held)

    def _list_new(self, names: Iterable[str]) -> list[str]:
        keys = (key for key in map(find_callee_key, names) if key is not None and key not in self._loaded)
        return list(islice(keys, max(0, MAX_KEYS - len(self._loaded) - len(self._waiting))))

    def begin_round(self) -> None:
        """Load the next of the waiting callees, now that Envoy has the listeners of the earlier ones."""
        self._gates.update(self._loaded)
        self._load(list(islice(self._waiting, ROUND)))
        self._gates.update(self._waiting)
        self.dialed = Dialed(tuple(self._loaded), tuple(self._gates))

    def keep(self, keys: Collection[str]) -> None:
        """Let Envoy keep some callees that it has not requested on this stream."""
        if any(key not in self._loaded for key in keys):
            self._load(keys)
            self._gates.update(dict.fromkeys(keys))
            self.dialed = Dialed(tuple(self._loaded), tuple(self._gates))

    def _load(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._loaded[key] = None
            self._waiting.pop(key, None)
