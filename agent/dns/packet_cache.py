"""Caches whole DNS responses by query.

The key is the query packet without its ID, so everything that a response echoes (letter case, EDNS, the client's
subnet) is automatically correct. A response is served while the replies it was built from are valid (`rpc.replies`) and
the configuration is unchanged. One with an SOA record contains the time, so it expires at the end of the second.

Each response lists instances in a different order (`rotation.Rotation`). A query with several instances therefore has
one response per position in the rotation, and these are served round-robin.

Queries that differ each time, by a cookie or their letter case, are answered by `known_names`.
"""

import time
from collections.abc import Callable, Iterator

from agent.cluster.cache import Cache
from agent.config.settings import Config
from agent.dns.answer import Cacheability, Resolver
from agent.dns.known_names import KnownNames
from model.namespaces import DEFAULT_NAMESPACE
from model.store.clock_cache import ClockCache
from rpc.caller import Caller
from rpc.replies import ReplyCache

MAX_BYTES = 16 << 20
"""Maximum total size of the cached responses, in bytes."""
MAX_ENTRY_BYTES = 2 << 20
"""Maximum bytes cached for one query; responses for its remaining rotations are built each time."""
MAX_QUESTION = 512
"""Maximum size of a query that is worth caching, in bytes."""
_RESPONSE_OVERHEAD = 100


class _CachedResponses:
    """The cached responses to one query."""

    __slots__ = ("replies", "responses", "second", "size", "turn", "turns", "used")

    def __init__(self, cacheability: Cacheability) -> None:
        self.size = 0
        self.used = False
        self.replies = tuple(cacheability.replies)
        self.second = cacheability.second
        """The timestamp in the responses, in seconds; 0 if they have none."""
        self.responses: dict[int, bytes] = {}
        """Keyed by position in the rotation, and stored without their IDs."""
        self.turns = cacheability.turns
        self.turn = (cacheability.turn + 1) % self.turns
        """The position in the rotation of the next response."""

    def take_turn(self) -> int:
        """Return the current position in the rotation, and advance it."""
        turn = self.turn
        self.turn = (turn + 1) % self.turns
        return turn

    def close(self) -> None:
        """Do nothing: dropped responses hold no resources."""

    @property
    def is_valid(self) -> bool:
        """Whether the responses still match the state and the second they were built from."""
        if self.second and self.second != int(time.time()):
            return False
        for reply in self.replies:
            if not reply.is_valid:
                return False
            reply.used = True
        return True


class PacketCache:
    """Answers DNS queries, from memory where possible.

    `caller` makes the calls for which `replies`, the agent's cache, has no reply. `token` returns the DNS token;
    `reload` must be called when it changes.
    """

    def __init__(
        self,
        replies: ReplyCache,
        caller: Caller,
        token: Callable[[], str],
        config: Config,
        cache: Cache | None = None,
        has_namespaces: Callable[[], bool] = bool,
    ) -> None:
        self._has_namespaces = has_namespaces
        self._namespace = ""
        """The namespace of names without one, as the cached responses assume it."""
        self._replies = replies
        self._caller = caller
        self._get_token = token
        self._cache = cache
        self.packets: ClockCache[_CachedResponses] = ClockCache(MAX_BYTES)
        self.made = 0
        """The number of responses that were resolved rather than served from memory."""
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Clear the cache and apply these settings."""
        self._config = config
        self._token = self._get_token()
        self._max_stale = config.dns.max_stale if config.dns.allow_stale else -1.0
        self._clear()

    def _clear(self) -> None:
        self.packets.clear()
        self._known = KnownNames(self._config)

    def expire(self) -> Iterator[None]:
        """Drop the responses and names that were not used since the last call, one in each step."""
        yield from self.packets.expire()
        yield from self._known.names.expire()

    def find(self, packet: bytes) -> bytes | None:
        """Return the response to a UDP query, if it can be made from memory."""
        if not self._replies.is_current(self._max_stale):
            return None
        key = packet[2:]
        entry = self.packets.entries.get(key)
        if entry is None or not entry.is_valid:
            return self._join(packet, key, None)
        response = entry.responses.get(entry.turn)
        if response is None:
            return self._join(packet, key, entry)
        entry.turn = (entry.turn + 1) % entry.turns
        entry.used = True
        return packet[:2] + response

    def _join(self, packet: bytes, key: bytes, entry: _CachedResponses | None) -> bytes | None:
        """Return the response for a known name, at the position in the rotation of the query's entry if it has one."""
        if bool(self._namespace) != self._has_namespaces():
            return None
        answer = self._known.answer(packet, entry.turn if entry is not None else None)
        if answer is None:
            return None
        if entry is not None:
            entry.take_turn()
        response, reply, second, turn, turns = answer
        if len(packet) <= MAX_QUESTION and self.packets.should_cache(key):
            self._store_response(key, response[2:], Cacheability(frozenset((reply,)), second, turn, turns))
        return response

    async def respond(self, packet: bytes, udp: bool, client: str) -> bytes | None:
        """Return the response to a packet, and cache it if that is worthwhile; None to drop the packet."""
        namespace = DEFAULT_NAMESPACE if self._has_namespaces() else ""
        if namespace != self._namespace:
            self._namespace = namespace
            self._clear()
        config, token, key = self._config, self._token, packet[2:]
        entry = self.packets.entries.get(key) if udp else None
        replies = self._replies if self._replies.is_current(self._max_stale) else None
        turn = entry.take_turn() if entry is not None and entry.is_valid else None
        resolver = Resolver(self._caller, config, self._cache, replies, token, turn, namespace)
        resolution = await resolver.resolve(packet, udp, client)
        response, cacheability = resolution.packet, resolution.cacheability
        self.made += 1
        is_current = config is self._config and token == self._token and namespace == self._namespace
        is_wanted = udp and len(packet) <= MAX_QUESTION and is_current
        if is_wanted and response is not None and cacheability is not None:
            if cacheability.read is not None:
                self._known.learn(packet, cacheability.read)
            if self.packets.should_cache(key):
                self._store_response(key, response[2:], cacheability)
        return response

    def _store_response(self, key: bytes, response: bytes, cacheability: Cacheability) -> None:
        entry = self.packets.entries.get(key)
        if entry is None or not entry.is_valid or entry.second != cacheability.second:
            entry = _CachedResponses(cacheability)
            if not self.packets.put(key, entry, 0):
                return
        elif cacheability.turns > entry.turns or not cacheability.replies.issubset(entry.replies):
            # This rotation resolved different CNAMEs.
            entry.replies = tuple(cacheability.replies.union(entry.replies))
            entry.turns = max(entry.turns, cacheability.turns)
        turn = cacheability.turn % entry.turns
        if turn not in entry.responses and entry.size < MAX_ENTRY_BYTES:
            entry.responses[turn] = response
            self.packets.grow(entry, len(response) + _RESPONSE_OVERHEAD)
