"""Limits the work that unknown senders can cause: packets are cheap to send, but expensive to decompress."""


class PacketRateLimiter:
    """Limits the bytes per second from each sender, and from all together. Pure: times are the caller's seconds.

    Rejected packets are dropped, as on any network; members retransmit important messages.
    """

    def __init__(self, max_per_sender: int, max_total: int) -> None:
        self._max_per_sender = max_per_sender
        self._max_total = max_total
        self._second = 0
        self._total = 0
        self._used_by_sender: dict[str, int] = {}

    def allow(self, sender: str, count: int, now: float) -> bool:
        """Return whether another `count` bytes from a sender may be read in this second."""
        if int(now) != self._second:
            self._second, self._total = int(now), 0
            self._used_by_sender.clear()
        used = self._used_by_sender.get(sender, 0) + count
        if used > self._max_per_sender or self._total + count > self._max_total:
            return False
        self._used_by_sender[sender] = used
        self._total += count
        return True
