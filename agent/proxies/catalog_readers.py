"""The tokens that read the whole catalog get the same replies about it, so one of them asks for all.

The servers say which those are, in the reply that each transparent proxy follows with its own token. A token may lose
its rights a moment before that is known. Its replies then must not reach the others, who would lose services. Nor
may theirs reach its proxies, once it is in doubt.
"""

from collections import Counter
from collections.abc import Callable

from model.errors import PermissionDenied
from model.structs.base import Meta


class CatalogReaders:
    """The tokens of the proxies that share replies. The callbacks get one when doubt about it begins and ends."""

    def __init__(self, on_doubt: Callable[[str], None], on_confirm: Callable[[str], None]) -> None:
        self._on_doubt, self._on_confirm = on_doubt, on_confirm
        self._users = Counter[str]()
        self.doubted: set[str] = set()
        """Those that may have lost their rights."""
        self._current = ""

    def add(self, token: str) -> None:
        """Count a proxy with a token."""
        self._users[token] += 1

    def remove(self, token: str) -> None:
        """Undo `add`."""
        self._users[token] -= 1
        if not self._users[token]:
            del self._users[token]
            self.doubted.discard(token)

    def choose(self) -> str:
        """Return the token for a query: the same as before, or else the newest, which is likely to last longest."""
        if not self._is_usable(self._current):
            self._current = next(filter(self._is_usable, reversed(self._users)), self._current)
        return self._current

    def _is_usable(self, token: str) -> bool:
        return token in self._users and token not in self.doubted

    def doubt(self, token: str) -> bool:
        """Stop using a token that was refused, until it is confirmed; returns whether there is another."""
        if self._is_usable(token):
            self.doubted.add(token)
            self._on_doubt(token)
        return self.choose() != token

    def confirm(self, token: str) -> None:
        """Use a token again: the servers say that it reads the whole catalog."""
        if token in self.doubted:
            self.doubted.remove(token)
            self._on_confirm(token)


def require_whole(reply: Meta) -> None:
    """Raise PermissionDenied if the servers have left something out of a reply, or refused it by an index of 0."""
    if reply.results_filtered_by_acls or not reply.index:
        raise PermissionDenied("the token no longer reads all services and nodes")
