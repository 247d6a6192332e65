"""Tokens resolved remotely: by the servers for a client agent, by the primary datacenter for a secondary.

Results are cached for `token_ttl`. While no server responds, `down_policy` applies. Neither extends the life of a
token beyond its expiration time.
"""

import logging
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from model.acl.authorizer import ANONYMOUS_SECRET
from model.acl.identities import ANONYMOUS_ID
from model.acl.rules import empty_rules
from model.errors import ACLNotFound, RpcError
from model.metrics import METRICS
from model.structs.acl import ACLToken, ACLTokenGetRequest, ACLTokenResponse
from server.acl.resolver import authorizer_of
from server.acl.settings import AclSettings
from server.acl.token_authorizer import TokenAuthorizer
from server.state.acl import is_expired

log = logging.getLogger("lictor.acl")

CALL_GRACE = 15.0
"""Maximum seconds from the refresh of a token to the end of the call that needed it."""
UNKNOWN_TTL = 1.0
"""Seconds for which a token counts as unknown: it may be new, and the server that was asked a moment behind."""
_MAX_CACHED_TOKENS = 1024
"""Maximum cached tokens, for valid and for unknown ones each."""
_CACHE_HITS = METRICS.counter("acl.token.cache_hit")
_CACHE_MISSES = METRICS.counter("acl.token.cache_miss")
ReadToken = Callable[[ACLTokenGetRequest], Awaitable[ACLTokenResponse]]
"""Calls `ACL.TokenRead` on another server; raises RpcError."""


class CachedToken(NamedTuple):
    """A cached result: the authorizer (None for an unknown token), and when it was read, in monotonic seconds.

    `vouched`: a server has confirmed that the token exists. `row` is the token as a server has last returned it.
    """

    authorizer: TokenAuthorizer | None
    at: float
    vouched: bool = False
    row: ACLToken | None = None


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

    def clear(self) -> None:
        """Clear the cache."""
        self._valid_tokens.clear()
        self._unknown_tokens.clear()

    def forget_namespace(self, namespace: str) -> None:
        """Treat the cached tokens of a namespace as unknown, until a server says otherwise."""
        for secret, cached in list(self._valid_tokens.items()):
            if cached.authorizer is not None and cached.authorizer.home == namespace:
                self._store(secret, CachedToken(None, self._clock() - self._settings.token_ttl))

    async def refresh(self, secret: str) -> None:
        """Read a token's permissions, unless they were read within `token_ttl`."""
        cached = self._valid_tokens.pop(secret, None)
        if cached is not None:
            self._valid_tokens[secret] = cached
        else:
            cached = self._unknown_tokens.get(secret)
        ttl = self._settings.token_ttl
        if cached is None or self._clock() - cached.at >= (ttl if cached.authorizer else min(ttl, UNKNOWN_TTL)):
            _CACHE_MISSES.add()
            self._store(secret, await self._fetch(secret, cached))
        else:
            _CACHE_HITS.add()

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

    async def _fetch(self, secret: str, cached: CachedToken | None) -> CachedToken:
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
                return self._apply_down_policy(secret, cached, error)
            reply = ACLTokenResponse()
        allow = self._settings.default_allow
        if reply.found_token is not None:
            source = reply.source_datacenter or self._authority
            if reply.found_token.local and source.lower() != self._datacenter.lower():
                return CachedToken(None, self._clock())
            return CachedToken(authorizer_of(reply, self._datacenter, allow), self._clock(), True, reply.found_token)
        if secret in ("", ANONYMOUS_SECRET):
            return CachedToken(TokenAuthorizer(ANONYMOUS_ID, empty_rules(), allow), self._clock(), True)
        return CachedToken(None, self._clock())

    def _apply_down_policy(self, secret: str, cached: CachedToken | None, error: RpcError) -> CachedToken:
        """Return the result that `down_policy` prescribes while no server responds."""
        policy = self._settings.down_policy
        log.warning("cannot resolve a token, applying acl.down_policy: policy=%s error=%s", policy, error.text)
        # It holds for this call only: the next one tries again.
        now = self._clock() - self._settings.token_ttl
        if policy in ("extend-cache", "async-cache") and cached is not None:
            return cached._replace(at=now)
        accessor = ANONYMOUS_ID if secret in ("", ANONYMOUS_SECRET) else "unknown"
        known = cached.authorizer if cached is not None else None
        home, account = (known.home, known.account) if known is not None else ("", "")
        authorizer = TokenAuthorizer(accessor, empty_rules(), policy == "allow", home, account=account)
        return CachedToken(authorizer, now, row=cached.row if cached is not None else None)

    def _store(self, secret: str, token: CachedToken) -> None:
        """Cache a result, evicting the oldest of its kind."""
        self._valid_tokens.pop(secret, None)
        self._unknown_tokens.pop(secret, None)
        cache = self._valid_tokens if token.vouched else self._unknown_tokens
        if len(cache) >= _MAX_CACHED_TOKENS:
            del cache[next(iter(cache))]
        cache[secret] = token
