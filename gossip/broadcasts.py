"""The broadcast queue: least-transmitted messages go first, then the longest, then the newest."""

import heapq
import math

MAX_SKIPPED = 32
"""How many oversized messages to skip before giving up on filling the rest of a packet."""

_Item = tuple[int, int, int, str, bytes]
"""Transmissions so far, negative length, negative number, name, message."""


def transmit_limit(multiplier: int, members: int) -> int:
    """Return how many times to transmit a message in a pool of size `members`."""
    return multiplier * math.ceil(math.log10(members + 1))


class Broadcasts:
    """A queue. A message about a name replaces an older one about the same name."""

    def __init__(self, multiplier: int) -> None:
        self._multiplier = multiplier
        self._heap: list[_Item] = []
        self._numbers: dict[str, int] = {}
        """Negative number of the current message for each name. Superseded messages are dropped when dequeued."""
        self._counter = 0
        self.size = 0

    def __len__(self) -> int:
        return self.size

    def add(self, data: bytes, name: str = "") -> None:
        """Queue a message, optionally associated with a name."""
        self._counter -= 1
        self.size += name not in self._numbers
        if name:
            self._numbers[name] = self._counter
        heapq.heappush(self._heap, (0, -len(data), self._counter, name, data))
        if len(self._heap) > 2 * self.size + MAX_SKIPPED:
            self._keep(self.size)

    def get_broadcasts(self, space: int, overhead: int, members: int) -> list[bytes]:
        """Return messages that fit into `space` bytes, each costing `overhead` more; they count as sent."""
        if not self.size:
            return []
        limit = transmit_limit(self._multiplier, members)
        heap, messages, remaining, skipped = self._heap, [], [], 0
        while heap and skipped < MAX_SKIPPED:
            sent, length, number, name, data = item = heapq.heappop(heap)
            if name and self._numbers.get(name) != number:
                continue
            if overhead - length > space:
                skipped += 1
                remaining.append(item)
                continue
            space -= overhead - length
            messages.append(data)
            if sent + 1 < limit:
                remaining.append((sent + 1, length, number, name, data))
            else:
                self.size -= 1
                self._numbers.pop(name, None)
        for item in remaining:
            heapq.heappush(heap, item)
        return messages

    def prune(self, max_messages: int) -> None:
        """Drop all but `max_messages` messages, the most transmitted ones first."""
        if self.size > max_messages:
            self._keep(max_messages)

    def _keep(self, count: int) -> None:
        self._heap = sorted(item for item in self._heap if not item[3] or self._numbers.get(item[3]) == item[2])[:count]
        self._numbers = {item[3]: item[2] for item in self._heap if item[3]}
        self.size = len(self._heap)
