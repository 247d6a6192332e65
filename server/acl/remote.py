"""Tokens resolved remotely: by the servers for a client agent, by the primary datacenter for a secondary.

Results are cached for `token_ttl`. While no server responds, `down_policy` applies. Neither extends the life of a
token beyond its expiration time. With `async-cache`, and during an outage with `extend-cache`, a call uses the
outdated result while the token is read in the background.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from eventloop.tasks import Tasks
from model.acl.authorizer import ANONYMOUS_SECRET
from model.acl.identities import ANONYMOUS_ID
from model.acl.rules import empty_rules
from model.errors import UNRESOLVED_ACCESSOR, ACLNotFound, RpcError
from model.metrics import METRICS
from model.structs.acl import ACLToken, ACLTokenGetRequest, ACLTokenResponse
from server.acl.resolver import Resolver, authorizer_of
from server.acl.settings import AclSettings
from server.acl.token_authorizer import TokenAuthorizer
from server.state.acl import is_expired

log = logging.getLogger("lictor.acl")

CALL_GRACE = 15.0
"""Maximum seconds from the refresh of a token to the end of the call that needed it."""
UNKNOWN_TTL = 1.0
"""Seconds for which a token counts as unknown: it may be new, and the server that was asked a moment behind."""
SHORT_WAIT = 1.0
LONG_WAIT = 5.0
"""Seconds that a call waits for a token that can also be resolved without a reply."""
_CACHING_POLICIES = ("extend-cache", "async-cache")
_MAX_VALID_TOKENS = 10240
_MAX_UNKNOWN_TOKENS = 1024
_CACHE_HITS = METRICS.counter("acl.token.cache_hit")
_CACHE_MISSES = METRICS.counter("acl.token.cache_miss")
ReadToken = Callable[[ACLTokenGetRequest], Awaitable[ACLTokenResponse]]
"""Calls `ACL.TokenRead` on another server; raises RpcError."""


class CachedToken(NamedTuple):
    """A cached result: the authorizer (None for an unknown token), and when it was read, in monotonic seconds.

    `vouched`: a server has confirmed that the token exists. `row` is the token as a server has last returned it.
    `is_extended`: no server has replied since it became outdated. In a secondary datacenter, `replicated` has the
    token's policies and roles as they were replicated here at the tables' `version`.
    """

    authorizer: TokenAuthorizer | None
    at: float
    vouched: bool = False
    row: ACLToken | None = None
    is_extended: bool = False
    replicated: ACLTokenResponse | None = None
    version: int = 0


class RemoteTokens:
    """The permissions of tokens, as read with `read_token`."""

    def __init__(
        self,
        settings: AclSettings,
        datacenter: str,
        authority: str,
        read_token: ReadToken,
        clock: Callable[[], float] = time.monotonic,
        now: Callable[[], int] = time.time_ns,
    ) -> None:
        """`clock` returns monotonic seconds, `now` nanoseconds since the epoch."""
        self._settings = settings
        self._datacenter = datacenter
        self._authority = authority
        """The datacenter whose servers resolve the tokens."""
        self._read_token = read_token
        self._clock = clock
        self._now = now
        self._valid_tokens: dict[str, CachedToken] = {}
        """Confirmed tokens; the most recently used one is the last."""
        self._unknown_tokens: dict[str, CachedToken] = {}
        """All others. Any client can make up secrets, so these must not evict confirmed ones."""
        self._tasks = Tasks(log)
        self._reads: dict[str, asyncio.Task[None]] = {}
        """The reads in flight, by secret."""

    async def close(self) -> None:
        """Cancel the reads in flight."""
        await self._tasks.close()

    def clear(self) -> None:
        """Clear the cache."""
        self._valid_tokens.clear()
        self._unknown_tokens.clear()

    def forget_namespace(self, namespace: str) -> None:
        """Treat the cached tokens of a namespace as unknown, until a server says otherwise."""
        for secret, cached in list(self._valid_tokens.items()):
            if cached.authorizer is not None and cached.authorizer.home == namespace:
                self._store(secret, CachedToken(None, self._clock() - self._settings.token_ttl))

    async def refresh(self, secret: str, replica: Resolver | None = None) -> None:
        """Read a token's permissions, unless they were read within `token_ttl`. Raises RpcError for invalid rules.

        `replica` resolves the state that a secondary datacenter has replicated.
        """
        cached = self._valid_tokens.pop(secret, None)
        if cached is not None:
            self._valid_tokens[secret] = cached
            if replica is not None and cached.version != replica.version:
                cached = self._valid_tokens[secret] = self._follow_replica(cached, replica)
        else:
            cached = self._unknown_tokens.get(secret)
        # A token that is missing among the replicated ones is either a moment old, or deleted.
        is_missing = replica is not None and replica.has_global_tokens
        ttl = self._settings.token_ttl
        if is_missing or cached is None or cached.authorizer is None:
            ttl = min(ttl, UNKNOWN_TTL)
        if cached is not None and self._clock() - cached.at < ttl:
            _CACHE_HITS.add()
            return
        _CACHE_MISSES.add()
        read = self._reads.get(secret)
        if read is None:
            read = self._reads[secret] = self._tasks.run("resolving a token", self._read(secret, replica))
        timeout = SHORT_WAIT if is_missing else self._timeout_for(cached)
        if timeout != 0:
            await asyncio.wait((read,), timeout=timeout)
        if read.done():
            read.result()
        else:
            self._store(secret, self._resolve_without_reply(secret, replica))

    def _follow_replica(self, cached: CachedToken, replica: Resolver) -> CachedToken:
        """Return a token with the changes of its policies and roles that have been replicated since it was read.

        The replica may be incomplete, so such a token counts as outdated.
        """
        replicated = replica.expand(cached.row) if cached.row is not None else None
        if replicated is not None and replicated != cached.replicated:
            authorizer = authorizer_of(replicated, self._datacenter, self._settings.default_allow)
            at = min(cached.at, self._clock() - self._settings.token_ttl)
            cached = cached._replace(authorizer=authorizer, at=at, replicated=replicated)
        return cached._replace(version=replica.version)

    def _timeout_for(self, cached: CachedToken | None) -> float | None:
        """Return the seconds that a call waits for the read of an outdated token; None for no limit."""
        policy = self._settings.down_policy
        if cached is None or not cached.vouched or policy not in _CACHING_POLICIES:
            return None
        if policy == "extend-cache" and not cached.is_extended:
            return LONG_WAIT
        # A token that has not been used for a while may have been deleted long ago.
        return 0 if self._clock() - cached.at <= self._settings.token_ttl + CALL_GRACE else SHORT_WAIT

    def token(self, secret: str) -> ACLToken:
        """Return a token that `refresh` has read. Raises RpcError."""
        self.authorizer(secret)
        cached = self._valid_tokens.get(secret)
        if cached is None or cached.row is None:
            raise ACLNotFound()
        return cached.row

    def authorizer(self, secret: str) -> TokenAuthorizer:
        """Return the authorizer of a token that `refresh` has read. Raises RpcError.

        Expired results are not used: a caller that does not refresh the token is refused.
        """
        cached = self._valid_tokens.get(secret) or self._unknown_tokens.get(secret)
        if (
            cached is None
            or cached.authorizer is None
            or self._clock() - cached.at > self._settings.token_ttl + CALL_GRACE
            or (cached.row is not None and is_expired(cached.row, self._now()))
        ):
            raise ACLNotFound()
        return cached.authorizer

    async def _read(self, secret: str, replica: Resolver | None) -> None:
        try:
            token = await self._fetch(secret, replica)
        finally:
            del self._reads[secret]
        self._store(secret, token)

    async def _fetch(self, secret: str, replica: Resolver | None) -> CachedToken:
        request = ACLTokenGetRequest(
            token_id=secret or ANONYMOUS_SECRET,
            token_id_type="secret",
            datacenter=self._authority,
            expanded=True,
            token=secret,
            allow_stale=True,
        )
        try:
            reply = await self._read_token(request)
        except RpcError as error:
            if not isinstance(error, ACLNotFound):
                policy = self._settings.down_policy
                log.warning("cannot resolve a token, applying acl.down_policy: policy=%s error=%s", policy, error.text)
                return self._resolve_without_reply(secret, replica)
            reply = ACLTokenResponse()
        allow = self._settings.default_allow
        if reply.found_token is not None:
            source = reply.source_datacenter or self._authority
            if reply.found_token.local and source.lower() != self._datacenter.lower():
                return CachedToken(None, self._clock())
            token = CachedToken(authorizer_of(reply, self._datacenter, allow), self._clock(), True, reply.found_token)
            if replica is None:
                return token
            return token._replace(replicated=replica.expand(reply.found_token), version=replica.version)
        if secret in ("", ANONYMOUS_SECRET):
            return CachedToken(TokenAuthorizer(ANONYMOUS_ID, empty_rules(), allow), self._clock(), True)
        return CachedToken(None, self._clock())

    def _resolve_without_reply(self, secret: str, replica: Resolver | None) -> CachedToken:
        """Return the result that `down_policy` prescribes, unless the replicated tokens decide."""
        if replica is not None and replica.has_global_tokens:
            return CachedToken(None, self._clock())
        policy = self._settings.down_policy
        cached = self._valid_tokens.get(secret) or self._unknown_tokens.get(secret)
        # It holds for this call only: the next one tries again.
        now = self._clock() - self._settings.token_ttl
        if policy in _CACHING_POLICIES and cached is not None:
            return cached._replace(at=now, is_extended=True)
        accessor = ANONYMOUS_ID if secret in ("", ANONYMOUS_SECRET) else UNRESOLVED_ACCESSOR
        known = cached.authorizer if cached is not None else None
        home, account = (known.home, known.account) if known is not None else ("", "")
        authorizer = TokenAuthorizer(accessor, empty_rules(), policy == "allow", home, account=account)
        return CachedToken(authorizer, now, row=cached.row if cached is not None else None)

    def _store(self, secret: str, token: CachedToken) -> None:
        """Cache a result, evicting the oldest of its kind."""
        self._valid_tokens.pop(secret, None)
        self._unknown_tokens.pop(secret, None)
        cache = self._valid_tokens if token.vouched else self._unknown_tokens
        if len(cache) >= (_MAX_VALID_TOKENS if token.vouched else _MAX_UNKNOWN_TOKENS):
            del cache[next(iter(cache))]
        cache[secret] = token
