"""The certificate and the tokens of one registration, obtained with its ACL token."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from agent.workload_api.messages import X509Svid
from mesh.identity.certificates import load_key
from mesh.spiffe.bundles import join_der
from mesh.spiffe.jwt_svids import TTL
from model.acl.authorizer import Authorizer
from model.codec.wire import Wire
from model.errors import AccessDenied, PermissionDenied, RpcError, TooManySignatures
from model.namespaces import stored
from model.operating_system import boot_clock
from model.scoped_ids import ScopedID
from model.structs.connect import JWTSignRequest, LeafRequest, LeafResponse
from model.token_bucket import TokenBucket
from rpc.caller import Caller
from rpc.long_poll import LongPoll, PollSettings

POLL_SETTINGS = PollSettings(wait=5.0, longest_pause=2.0)
"""The ACL token is checked again after each wait."""
MAX_JWTS, JWT_RATE, JWT_BURST = 256, 20.0, 100
"""For each registration: the cached tokens, and the new ones per second and at once."""
MIN_LIFE, RENEWAL_TIMEOUT, RETRY_INTERVAL = 30.0, 1.0, 5.0
"""While renewals fail or take too long, a token is handed out until it has only `MIN_LIFE` seconds left."""


class CredentialSources(NamedTuple):
    """What the agent offers: calls to the servers, its cache of certificates, and the permissions of tokens."""

    cluster: Caller
    leafs: Caller
    resolve: Callable[[str], Awaitable[Authorizer]]
    datacenter: str


@dataclass(repr=False)
class _CachedJwt:
    text: str = ""
    renew_at: float = -math.inf
    usable_until: float = -math.inf
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class ServiceCredentials:
    """Keeps a certificate fresh from its creation until `close`."""

    def __init__(
        self, sources: CredentialSources, key: ScopedID, service: str, token: str, on_change: Callable[[], None]
    ) -> None:
        self.service, self.token = service, token
        self.svid: X509Svid | None = None
        self.problem, self.is_denied = "", False
        """Why there is no certificate; "" while the first is requested."""
        self._sources, self._key, self._on_change = sources, key, on_change
        self._pem = ""
        self._jwts: dict[tuple[str, ...], _CachedJwt] = {}
        self._limit = TokenBucket(JWT_RATE, JWT_BURST, boot_clock())
        request = LeafRequest(service=service, namespace=key.namespace, token=token)
        self._poll: LongPoll[None] = LongPoll(
            _CheckedLeafs(sources),
            "",
            lambda: request,
            self._accept,
            f"the identity of {key}",
            self._fail,
            POLL_SETTINGS,
        )
        self._poll.start()

    def close(self) -> None:
        """Stop renewing."""
        self._poll.close()

    def _accept(self, reply: LeafResponse) -> None:
        issued = reply.certificate
        if self.svid is None or issued.cert_pem != self._pem:
            key = load_key(issued.private_key_pem).private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
            self.svid = X509Svid(issued.service_uri, join_der([issued.cert_pem]), key, str(self._key))
            self._pem, self.problem, self.is_denied = issued.cert_pem, "", False
            self._on_change()

    def _fail(self, error: Exception) -> None:
        """The agent's cache hides the failures of renewals for as long as a certificate is valid."""
        self.svid, self.is_denied = None, isinstance(error, AccessDenied)
        reason = "the token of its registration is refused: " if self.is_denied else ""
        if (problem := f"{self._key} has no identity: {reason}{error}") != self.problem:
            self.problem = problem
            self._on_change()

    def forget_jwts(self) -> None:
        """Drop the cached tokens, as their key or their issuer may be gone."""
        self._jwts.clear()

    async def fetch_jwt(self, audiences: tuple[str, ...]) -> str:
        """Return a token, which is cached for half its life. Raises RpcError."""
        cached = self._jwts[audiences] = self._jwts.pop(audiences, _CachedJwt())
        if len(self._jwts) > MAX_JWTS:
            del self._jwts[next(iter(self._jwts))]
        async with cached.lock:
            if (now := boot_clock()) < cached.renew_at:
                return cached.text
            try:
                async with asyncio.timeout(RENEWAL_TIMEOUT if now < cached.usable_until else None):
                    cached.text = await self._sign(audiences)
                cached.renew_at, cached.usable_until = now + TTL / 2, now + TTL - MIN_LIFE
            except (RpcError, TimeoutError) as error:
                if isinstance(error, AccessDenied) or now >= cached.usable_until:
                    raise
                cached.renew_at = min(now + RETRY_INTERVAL, cached.usable_until)
            return cached.text

    async def _sign(self, audiences: tuple[str, ...]) -> str:
        if not self._limit.try_acquire(boot_clock()):
            raise TooManySignatures(f"a service gets tokens for {JWT_RATE:g} new audiences per second")
        args = JWTSignRequest(
            audiences=list(audiences),
            datacenter=self._sources.datacenter,
            service=self.service,
            token=self.token,
            namespace=self._key.namespace,
        )
        return str(await self._sources.cluster.call("ConnectCA.SignJWT", args))


class _CheckedLeafs(NamedTuple):
    """The agent's certificates, which it has cached for all tokens, only for those that may have them."""

    sources: CredentialSources

    async def call(self, method: str, args: Wire) -> LeafResponse:
        assert isinstance(args, LeafRequest)
        reply: LeafResponse = await self.sources.leafs.call(method, args)
        authorizer = await self.sources.resolve(args.token)
        authorizer.within(stored(args.namespace)).require("service", "write", args.service)
        if reply.certificate.account_uri:  # Without that name, it would escape the policies that deny the account.
            raise PermissionDenied("it is a Kubernetes account's, whose certificates have two names; SPIFFE allows one")
        return reply
