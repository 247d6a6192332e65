"""Leaf certificates for the services of this agent: created here, signed by the servers, renewed in time."""

import asyncio
import contextlib
import copy
import heapq
import logging
import random
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import NamedTuple

import msgspec

from agent.security.server_clock import BACKDATING, POLL_INTERVAL, ServerClock
from mesh.identity import certificates
from mesh.naming import GatewayIdentity, Identity, ServiceIdentity, token_account_uri
from model.acl.authorizer import ALLOW_ALL, Authorizer
from model.codec.wire import Wire
from model.errors import UNRESOLVED_ACCESSOR, AccessDenied, RpcError, TooManySignatures
from model.go.durations import SECOND
from model.metrics import METRICS, Metrics
from model.namespaces import Stored, qualified, spelled, stored
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CASignRequest, IndexedCARoots, IssuedCert, LeafRequest, LeafResponse
from rpc.caller import Caller
from rpc.long_poll import Done, LongPoll

log = logging.getLogger("lictor.agent.leaf")

MAX_CERTIFICATES = 4096
"""Maximum cached certificates; clients may request any name, so beyond this the oldest is evicted."""
ROOTS_IDLE_TIMEOUT = 3600.0
"""Seconds for which the roots are followed after the last request, and then while a certificate is valid."""
RETRY_INTERVAL = 5.0
"""Seconds until the next attempt while a certificate that could not be renewed is still valid."""
GATEWAY_CHECK_INTERVAL = 10.0
"""Seconds between two checks that a mesh gateway's token may still have the identity of gateways."""
MAX_STARTING, RATE_LIMIT_PAUSES = 8, (0.25, 0.25, 0.5, 1.0)
"""The proxies that ask for their first certificate at a time, and the seconds between their attempts."""

MAX_GAUGES = 1000
"""Maximum certificates whose expiry is exported as a metric; those that expire first are chosen."""
_RENEWED = METRICS.counter("leaf_certs.renewal_success")
_FAILED = METRICS.counter("leaf_certs.renewal_failed")
_RATE_LIMITED = METRICS.counter("leaf_certs.renewal_failed_rate_limited")


class _Key(NamedTuple):
    """A service, its namespace, and the DNS names and the service account in its certificate."""

    service: str
    namespace: Stored
    dns_names: tuple[str, ...] = ()
    account: str = ""
    gateway_token: str | None = None
    """For the identity of mesh gateways: the token that it was issued to, as no other may get it from the cache."""


class Signer(NamedTuple):
    """What signs certificates. In a secondary datacenter or with Vault, the key changes under the same root."""

    root_id: str = ""
    key_id: str = ""


def find_signer(roots: IndexedCARoots) -> Signer:
    """Return the CA's current signer."""
    keys = (root.signing_key_id for root in roots.roots or () if root.id == roots.active_root_id)
    return Signer(roots.active_root_id, next(keys, ""))


async def _allow_all(token: str) -> Authorizer:
    return ALLOW_ALL


class LeafCertificates:
    """Certificates of services. Keys are stored in memory only."""

    def __init__(
        self,
        caller: Caller,
        datacenter: str,
        clock: Callable[[], float] = time.time,
        resolve_token: Callable[[str], Awaitable[Authorizer]] = _allow_all,
    ) -> None:
        """`resolve_token` returns the permissions and the service account of a token, or raises RpcError."""
        self._resolve_token = resolve_token
        self._caller = caller
        self._datacenter = datacenter
        self._clock = ServerClock(clock)
        self._certificates: dict[_Key, tuple[IssuedCert, Signer]] = {}
        self._locks: dict[_Key, asyncio.Lock] = {}
        self._turns = asyncio.Semaphore(MAX_STARTING)
        self._retry_times: dict[_Key, float] = {}
        """When to retry the renewal of a certificate that is still valid, by the event loop's clock."""
        self._failures: dict[_Key, str] = {}
        """Why the last renewal of a certificate failed: "rate_limited" or "error"."""
        self._last_request = 0.0
        """The time of the last request for a certificate."""
        self._roots = LongPoll(caller, "ConnectCA.Roots", self._request, self._accept_roots, "the roots of the mesh")

    def _request(self) -> DCSpecificRequest:
        return DCSpecificRequest(datacenter=self._datacenter, allow_stale=True)

    def _accept_roots(self, reply: IndexedCARoots) -> IndexedCARoots:
        is_idle = self._clock() - self._last_request > ROOTS_IDLE_TIMEOUT
        if is_idle and not any(self._find_valid(key, reply) for key in self._certificates):
            raise Done
        return msgspec.structs.replace(reply, last_contact=0)  # Otherwise every reply would count as a change.

    async def roots(self) -> IndexedCARoots:
        """Return the CA's roots, which are followed while certificates are requested. Raises RpcError."""
        self._last_request = self._clock()
        if not self._roots.running:
            self._roots.close()
            self._roots = LongPoll(
                self._caller, "ConnectCA.Roots", self._request, self._accept_roots, "the roots of the mesh"
            )
            self._roots.start()
        if self._roots.answer is None and not await self._roots.wait(0):
            error = self._roots.error
            raise copy.copy(error) if isinstance(error, RpcError) else RpcError(str(error))
        assert self._roots.answer is not None
        return self._roots.answer

    def _find_current(self, key: _Key, active: Signer) -> IssuedCert | None:
        certificate, signer = self._certificates.get(key, (None, Signer()))
        if certificate is None or signer != active or self._clock.seconds_until_renewal(certificate) <= 0:
            return None
        return certificate

    async def get(
        self, service: str, token: str = "", dns_names: Iterable[str] = (), namespace: Stored = "", account: str = ""
    ) -> IssuedCert:
        """Return a certificate with its key, renewing it if it is due or the signer has changed.

        Raises RpcError if there is no valid one. The servers check the permissions of `token` only when a new
        certificate is issued. `account` is the token's: only tokens of the same account share a certificate.
        """
        return await self._get(_Key(service, namespace, tuple(dns_names), account), token)

    async def _get(self, key: _Key, token: str) -> IssuedCert:
        roots = await self.roots()
        lock = self._locks.setdefault(key, asyncio.Lock())
        if key in self._retry_times and lock.locked() and (current := self._find_valid(key, roots)) is not None:
            return current  # Another task is retrying, which may take long if Vault does not respond.
        try:
            async with lock:
                return self._find_current(key, find_signer(roots)) or await self._renew(key, roots, token)
        finally:
            if key not in self._certificates and not lock.locked():
                self._locks.pop(key, None)

    def _find_valid(self, key: _Key, roots: IndexedCARoots) -> IssuedCert | None:
        certificate, signer = self._certificates.get(key, (None, Signer()))
        trusted = any(item.id == signer.root_id for item in roots.roots or ())
        return certificate if certificate is not None and trusted and self._clock.is_valid(certificate) else None

    async def _renew(self, key: _Key, roots: IndexedCARoots, token: str) -> IssuedCert:
        """Return a new certificate, or the old one while it is valid and signing fails."""
        current, loop = self._find_valid(key, roots), asyncio.get_running_loop()
        if current is not None and loop.time() < self._retry_times.get(key, 0.0):
            return current  # Tasks that waited for the last attempt do not each repeat it.
        try:
            renewed = await self._issue(key, roots, token)
            if current is not None:
                _RENEWED.add()
            return renewed
        except RpcError as error:
            if current is None or isinstance(error, AccessDenied):
                raise
            is_limited = isinstance(error, TooManySignatures)
            (_RATE_LIMITED if is_limited else _FAILED).add()
            self._failures[key] = "rate_limited" if is_limited else "error"
            if key not in self._retry_times:
                log.warning(
                    "cannot renew a certificate, the current one is still valid: service=%s error=%s",
                    qualified(key.service, key.namespace),
                    error,
                )
            self._retry_times[key] = loop.time() + RETRY_INTERVAL
            return current

    async def wait_for_change(
        self,
        service: str,
        index: int,
        seconds: float,
        token: str = "",
        dns_names: Iterable[str] = (),
        namespace: Stored = "",
        account: str = "",
    ) -> IssuedCert:
        """Return a certificate with a new `modify_index`, or the current one after the timeout. Raises RpcError."""
        return await self._wait_for_change(_Key(service, namespace, tuple(dns_names), account), token, index, seconds)

    async def _wait_for_change(self, key: _Key, token: str, index: int, seconds: float) -> IssuedCert:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while True:
            certificate = await self._get(key, token)
            remaining = deadline - loop.time()
            if certificate.modify_index != index or remaining <= 0:
                return certificate
            is_retrying = key in self._retry_times
            pause = RETRY_INTERVAL if is_retrying else self._clock.seconds_until_renewal(certificate) + 0.05
            await self._roots.wait(self._roots.version, min(remaining, pause, POLL_INTERVAL))

    async def call(self, method: str, args: Wire) -> LeafResponse:
        """Handle a `LeafRequest` as a server would, so that a `LongPoll` can keep a certificate fresh.

        A request without a namespace is for `default`, whatever its token.
        """
        assert isinstance(args, LeafRequest)
        wait = args.max_query_time / SECOND if args.min_query_index else 0.0
        authorizer = await self._resolve_token(args.token)
        key = _Key(args.service, stored(args.namespace), tuple(args.dns_names or ()), authorizer.account)
        if args.is_gateway:
            key, wait = key._replace(gateway_token=args.token), min(wait, GATEWAY_CHECK_INTERVAL)
            if authorizer.accessor != UNRESOLVED_ACCESSOR:  # An outage takes nothing away.
                authorizer.require("mesh", "write")
        if key not in self._certificates:
            await self._get_in_turn(partial(self._get, key, args.token))
        certificate = await self._wait_for_change(key, args.token, args.min_query_index, wait)
        signer = self._certificates[key][1] if key in self._certificates else Signer()
        return LeafResponse(index=certificate.modify_index, certificate=certificate, root_id=signer.root_id)

    def confirm_roots(self) -> None:
        """Ask the leader for the roots."""
        self._roots.confirm()

    def is_active_root(self, root_id: str) -> bool:
        """Return whether a root is the active one, as far as the last `confirm_roots` has shown."""
        roots = self._roots.answer
        return self._roots.is_confirmed and roots is not None and roots.active_root_id == root_id

    async def _get_in_turn(self, get: Callable[[], Awaitable[IssuedCert]]) -> None:
        """Get a first certificate. Of many proxies that start at once, only a few try the servers' rate limit."""
        async with self._turns:
            for pause in RATE_LIMIT_PAUSES:
                with contextlib.suppress(TooManySignatures):
                    await get()
                    return
                await asyncio.sleep(pause * random.uniform(0.5, 1.5))

    async def _issue(self, key: _Key, roots: IndexedCARoots, token: str) -> IssuedCert:
        if not roots.trust_domain:
            raise RpcError("cluster has no CA bootstrapped yet")
        identity: Identity = ServiceIdentity(roots.trust_domain, spelled(key.namespace), self._datacenter, key.service)
        if key.gateway_token is not None:
            identity = GatewayIdentity(roots.trust_domain, self._datacenter)
        # When the root changes, all proxies request a new one.
        private, request = await asyncio.to_thread(_make_request, identity, key.dns_names)
        args = CASignRequest(csr=request, datacenter=self._datacenter, token=token)
        issued = await self._caller.call("ConnectCA.Sign", args)
        assert isinstance(issued, IssuedCert)
        if issued.account_uri != token_account_uri(key.account):  # Other tokens would get it from the cache.
            raise RpcError("the servers and this agent disagree about the token's service account")
        self._clock.compare(issued)
        complete = msgspec.structs.replace(issued, private_key_pem=certificates.key_pem(private))
        while len(self._certificates) >= MAX_CERTIFICATES and key not in self._certificates:
            self._forget(next(iter(self._certificates)))
        self._certificates[key] = complete, find_signer(roots)
        self._retry_times.pop(key, None)
        self._failures.pop(key, None)
        return complete

    def forget_namespace(self, namespace: Stored) -> None:
        """Drop the certificates of a deleted namespace: the servers decide who gets those of its successor."""
        for key in [key for key in self._certificates if key.namespace == namespace]:
            self._forget(key)

    def _forget(self, key: _Key) -> None:
        for mapping in (self._certificates, self._retry_times, self._failures, self._locks):
            mapping.pop(key, None)

    def update_gauges(self, metrics: Metrics) -> None:
        """Set the gauges about the certificates: the seconds until they expire, and which cannot be renewed."""
        expiry = {key: issued.valid_before.unix for key, (issued, _) in self._certificates.items()}
        # Of several certificates of one service, the one that expires first is set last.
        for key in reversed(heapq.nsmallest(MAX_GAUGES, expiry, key=expiry.__getitem__)):
            labels = {"datacenter": self._datacenter, "service": key.service, "kind": ""}
            if key.namespace:
                labels["namespace"] = key.namespace
            metrics.set_gauge("leaf_certs.cert_expiry", float(round(expiry[key] - self._clock())), **labels)
            if key in self._failures:
                metrics.set_gauge("leaf_certs.cert_renewal_failure", 1.0, reason=self._failures[key], **labels)

    def age_of(self, certificate: IssuedCert) -> float:
        """Return the approximate seconds since a certificate was issued."""
        return max(0.0, self._clock() - certificate.valid_after.unix - BACKDATING)

    def find_cached(self, service: str, namespace: Stored = "", account: str = "") -> IssuedCert | None:
        """Return the cached certificate, whether or not it is still valid."""
        return self._certificates.get(_Key(service, namespace, (), account), (None, ""))[0]


def _make_request(identity: Identity, dns_names: tuple[str, ...]) -> tuple[certificates.PrivateKey, str]:
    """Return a new key and the request for its certificate, which together take a third of a millisecond."""
    private = certificates.generate_key()
    return private, certificates.create_request(private, identity, dns_names)
