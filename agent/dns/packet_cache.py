"""Cache whole DNS responses by their questions.

The key is the question's packet without its ID, so what a response repeats (letters, EDNS, the client's subnet) is
right by itself. A response is used while the replies that it was made of are valid (`rpc.replies`) and the
configuration is the same; one with an SOA record, which tells the time, for the rest of the second.

Instances are in another order in each response (`records.Rotation`). So a question about several has a response for
each turn of their rotation, and these are given one after the other.
"""

import time
from collections.abc import Callable

from agent.cluster.cache import Cache
from agent.config.settings import Config
from agent.dns.answer import Resolver
from model.store.clock_cache import ClockCache
from rpc.caller import Caller
from rpc.replies import ReplyCache

MAX_BYTES = 16 << 20
"""Bytes of all responses that are kept."""
MAX_ENTRY_BYTES = 2 << 20
"""Bytes of the responses to one question; those of its other turns are made each time."""
MAX_QUESTION = 512
"""Bytes of a question that is worth it."""
_RESPONSE_OVERHEAD = 100


class _CachedResponses:
    """The cached responses to one question."""

    __slots__ = ("replies", "responses", "second", "size", "turn", "turns", "used")

    def __init__(self, resolver: Resolver) -> None:
        self.size = 0
        self.used = False
        self.replies = tuple(resolver.used)
        self.second = resolver.second
        """The second of which a response tells; 0 when it tells none."""
        self.responses: dict[int, bytes] = {}
        """By their turns, without their IDs."""
        self.turns = resolver.turns
        self.turn = (resolver.turn + 1) % self.turns
        """That of the next response."""

    def take_turn(self) -> int:
        """Return the turn of the next response, and go on to the one after it."""
        turn = self.turn
        self.turn = (turn + 1) % self.turns
        return turn

    def close(self) -> None:
        """Do nothing: dropped responses hold no resources."""

    @property
    def is_valid(self) -> bool:
        """Whether the responses still match the state and the second that they were made of."""
        if self.second and self.second != int(time.time()):
            return False
        for reply in self.replies:
            if not reply.is_valid:
                return False
            reply.used = True
        return True


class PacketCache:
    """Answers DNS questions, from memory where possible.

    `caller` makes the calls for which `replies`, the agent's cache, has no reply; `token` returns that of DNS, and
    `reload` must be called when it changes.
    """

    def __init__(
        self,
        replies: ReplyCache,
        caller: Caller,
        token: Callable[[], str],
        config: Config,
        cache: Cache | None = None,
    ) -> None:
        self._replies = replies
        self._caller = caller
        self._get_token = token
        self._cache = cache
        self.packets: ClockCache[_CachedResponses] = ClockCache(MAX_BYTES)
        self.made = 0
        """How many responses were made, rather than found."""
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Clear the cache and apply these settings."""
        self._config = config
        self._token = self._get_token()
        self._max_stale = config.dns.max_stale if config.dns.allow_stale else -1.0
        self.packets.clear()

    def find(self, packet: bytes) -> bytes | None:
        """Return the cached response to a question that came over UDP, if there is one."""
        entry = self.packets.entries.get(packet[2:])
        if entry is None or not entry.is_valid or not self._replies.is_current(self._max_stale):
            return None
        response = entry.responses.get(entry.turn)
        if response is None:
            return None
        entry.take_turn()
        entry.used = True
        return packet[:2] + response

    async def respond(self, packet: bytes, udp: bool, client: str) -> bytes | None:
        """Return the response to a packet, and cache it if that is worthwhile; None to drop the packet."""
        config, token, key = self._config, self._token, packet[2:]
        entry = self.packets.entries.get(key) if udp else None
        replies = self._replies if self._replies.is_current(self._max_stale) else None
        turn = entry.take_turn() if entry is not None and entry.is_valid else None
        resolver = Resolver(self._caller, config, self._cache, replies, token, turn)
        response = await resolver.respond(packet, udp, client)
        self.made += 1
        is_lasting = resolver.lasts and config is self._config and token == self._token
        if response is not None and udp and is_lasting and len(packet) <= MAX_QUESTION:
            self._store_response(key, response[2:], resolver)
        return response

    def _store_response(self, key: bytes, response: bytes, resolver: Resolver) -> None:
        used = resolver.used
        if not used or not self.packets.is_worth_it(key) or not all(reply.is_valid for reply in used):
            return
        entry = self.packets.entries.get(key)
        if entry is None or not entry.is_valid or entry.second != resolver.second:
            entry = _CachedResponses(resolver)
            if not self.packets.put(key, entry, 0):
                return
        elif resolver.turns > entry.turns or not used.keys() <= set(entry.replies):
            # In another order, other host names were followed.
            entry.replies = tuple(dict.fromkeys((*entry.replies, *used)))
            entry.turns = max(entry.turns, resolver.turns)
        turn = resolver.turn % entry.turns
        if turn not in entry.responses and entry.size < MAX_ENTRY_BYTES:
            entry.responses[turn] = response
            self.packets.grow(entry, len(response) + _RESPONSE_OVERHEAD)
