"""`auto_encrypt`: client agents get their certificates from the servers, and both trust the mesh CA for them.

A client requests its certificate before it joins, over a connection that needs none, and renews it over an
authenticated one. Servers follow the CA's roots, so that certificates of a new root are trusted in time. Nothing is
stored on disk: an agent requests a new one at each start, unless it has `auto_config`.
"""

import asyncio
import contextlib
import logging
import math
import random
import ssl
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from agent.cluster.attachment.targets import to_server_address
from agent.cluster.join import discover_addresses
from agent.config.settings import Config, ConfigError
from agent.security.leaf_certificates import find_signer
from agent.security.server_clock import ServerClock
from agent.security.tls_contexts import (
    NO_CREDENTIALS,
    AutoTlsCredentials,
    auto_tls_context,
    grpc_context,
    https_context,
    rpc_rules,
)
from eventloop.backoff import HALF_EITHER_WAY, Backoff
from eventloop.resolver import resolve_host
from eventloop.tasks import Tasks
from gossip.addresses import split_target
from mesh.identity import certificates
from mesh.naming import AgentIdentity
from model.codec.wire import Wire
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.errors import format_address
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CASignRequest, IndexedCARoots, IssuedCert, SignedResponse
from rpc.caller import Caller
from rpc.dial import Dialer
from rpc.insecure import call_insecure
from rpc.long_poll import LongPoll
from rpc.security import Security

log = logging.getLogger("lictor.agent.auto_encrypt")

CALL_TIMEOUT = 10.0
HEDGE_DELAY = 2.0
"""Seconds to wait for a certificate before also asking the next server."""
MAX_RETRY_INTERVAL = 30.0
ROOTS_QUERY_TIME = 60.0
PROBE_INTERVAL = 5.0
"""Seconds between two checks whether calls fail because the certificate's root is gone."""
INITIAL_TRUST_DOMAIN = "auto-encrypt.consul"
"""The trust domain in the first request, as the real one is still unknown."""

OnCredentials = Callable[[AutoTlsCredentials], None]
KnownServers = Callable[[], list[str]]
"""Returns the RPC addresses of the servers that a running agent knows; the configured ones may be long gone."""


class InitialCertificate(NamedTuple):
    """The first certificate of an agent and its key (PEM), the mesh's roots, and the CAs of servers.

    `server_roots` are PEM; `verify_server_hostname`: whether servers' names are to be verified.
    """

    key: str
    issued: IssuedCert
    roots: IndexedCARoots
    server_roots: list[str]
    verify_server_hostname: bool


def find_rpc_address(config: Config, join_address: str) -> str:
    """Return the RPC address for an entry of `retry_join`."""
    if config.gossip.is_enabled:
        return server_address(join_address, config.ports.server)
    return to_server_address(join_address, config.ports.server, config.ports.serf_lan)


def server_address(join_address: str, port: int, keep_port: bool = False) -> str:
    """Derive a server's RPC address from a join address, using `port` or, with `keep_port`, the address's own port."""
    host, explicit_port = join_address, ""
    if join_address.startswith("["):
        host, _, explicit_port = join_address[1:].partition("]")
    elif join_address.count(":") == 1:
        host, _, explicit_port = join_address.partition(":")
    port = int(explicit_port.removeprefix(":") or port) if keep_port else port
    return format_address(host, port)


def certificate_request(config: Config, domain: str) -> tuple[str, str]:
    """Create a key and a certificate request for the agent (PEM); `domain` is the mesh's trust domain."""
    key = certificates.generate_key()
    identity = AgentIdentity(domain, config.datacenter, config.node_name)
    hosts = (name.partition(":")[0] for name in config.auto_encrypt.dns_san)  # A certificate names no ports.
    dns = ("localhost", *filter(None, hosts))
    addresses = ("127.0.0.1", "::1", *config.auto_encrypt.ip_san)
    request = certificates.create_request(key, identity, tuple(dict.fromkeys(dns)), tuple(dict.fromkeys(addresses)))
    return certificates.key_pem(key), request


async def _list_alternatives(address: str) -> list[str]:
    """Return the addresses of a name that has several: the first one that accepts connections may refuse the call."""
    try:
        results = await resolve_host(*split_target(address, 0))
    except (OSError, ValueError):
        return []
    return [format_address(*target[:2]) for *_, target in results] if len(results) > 1 else []


async def call_until_reply(
    dialer: Dialer,
    config: Config,
    find_addresses: Callable[[], Awaitable[list[str]]],
    method: str,
    make_args: Callable[[], Wire],
    hedge_delay: float | None = None,
) -> Any:
    """Call a method that needs no client certificate; retries until one of the servers replies.

    `find_addresses` returns the addresses, and is called in each round; `make_args` creates the arguments of one call.
    With `hedge_delay`, the next server is called after that many seconds, even if an earlier one may still reply.
    """
    backoff = Backoff(1.0, MAX_RETRY_INTERVAL, HALF_EITHER_WAY)
    context = auto_tls_context(config)
    addresses: list[str] = []

    async def try_server(address: str) -> Any:
        try:
            reply = await call_insecure(dialer, address, context, method, make_args(), CALL_TIMEOUT)
        except (RpcError, OSError, ConfigError) as error:
            log.warning("%s failed: server=%s error=%s", method, address, error)
            addresses.extend(await _list_alternatives(address))
            return None
        log.info("received a certificate through auto_encrypt: server=%s", address)
        return reply

    while True:
        addresses = list(dict.fromkeys(await find_addresses()))
        if not addresses:
            log.warning("%s failed: the address of no server is known", method)
        pending: set[asyncio.Task[Any]] = set()
        async with Tasks() as attempts:
            while addresses or pending:
                if addresses:
                    pending.add(attempts.start(try_server(addresses.pop(0))))
                done, pending = await asyncio.wait(pending, timeout=hedge_delay, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    if attempt.result() is not None:
                        return attempt.result()
        await asyncio.sleep(backoff.next_delay())


async def request_first_certificate(
    config: Config, dialer: Dialer, token: Callable[[], str], known_servers: KnownServers
) -> InitialCertificate:
    """Request a certificate from the servers that the agent joins; `token` returns the agent's token."""
    key, request = certificate_request(config, INITIAL_TRUST_DOMAIN)

    async def find_addresses() -> list[str]:
        join_addresses = await discover_addresses("LAN", config.retry_join)
        return [*known_servers(), *(find_rpc_address(config, address) for address in join_addresses)]

    def make_args() -> CASignRequest:
        return CASignRequest(csr=request, datacenter=config.datacenter, token=token())

    reply = await call_until_reply(dialer, config, find_addresses, "AutoEncrypt.Sign", make_args, HEDGE_DELAY)
    assert isinstance(reply, SignedResponse)
    return InitialCertificate(
        key, reply.issued_cert, reply.connect_ca_roots, reply.manual_ca_roots or [], reply.verify_server_hostname
    )


async def read_roots_anonymously(config: Config, dialer: Dialer, known_servers: KnownServers) -> IndexedCARoots:
    """Return the mesh's roots, without presenting a certificate; none if the server that is asked cannot tell."""
    addresses = known_servers() or [
        find_rpc_address(config, address) for address in await discover_addresses("LAN", config.retry_join)
    ]
    if addresses:
        with contextlib.suppress(RpcError, OSError, ConfigError):
            address, args = random.choice(addresses), DCSpecificRequest(datacenter=config.datacenter)
            roots: IndexedCARoots = await call_insecure(
                dialer, address, auto_tls_context(config), "ConnectCA.Roots", args, HEDGE_DELAY
            )
            return roots
    return IndexedCARoots()


async def _read_no_roots() -> IndexedCARoots:
    return IndexedCARoots()


async def _ignore_renewal(renewed: InitialCertificate) -> None:
    """Do nothing: certificates of `auto_encrypt` are not stored on disk."""


class AgentCertificate:
    """The certificate of a client agent.

    `first` obtains the initial certificate. `take` is called with it and with every change of it or of the roots,
    `renewed` only with the changes. `read_roots` works without a certificate.
    """

    def __init__(
        self,
        config: Config,
        first: Callable[[], Awaitable[InitialCertificate]],
        take: OnCredentials,
        renewed: Callable[[InitialCertificate], Awaitable[None]] = _ignore_renewal,
        clock: Callable[[], float] = time.time,
        read_roots: Callable[[], Awaitable[IndexedCARoots]] = _read_no_roots,
    ) -> None:
        self._config = config
        self._read_roots = read_roots
        self._probed_at = -math.inf
        self._request_first = first
        self._on_credentials = take
        self._on_renewal = renewed
        self._clock = ServerClock(clock)
        self._manual_roots: list[str] = []
        self._verify_server_hostname = False
        self._issued = IssuedCert()
        self._key = ""
        self._roots = IndexedCARoots()

    async def obtain(self) -> None:
        """Get the first certificate."""
        first = await self._request_first()
        self._manual_roots = first.server_roots
        self._verify_server_hostname = first.verify_server_hostname
        self._install(first.issued, first.key, first.roots)

    def _install(self, issued: IssuedCert, key: str, roots: IndexedCARoots) -> None:
        self._issued, self._key, self._roots = issued, key, roots
        self._publish(roots)

    def _publish(self, roots: IndexedCARoots) -> None:
        mesh_roots = "".join(root.root_cert for root in roots.roots or ())
        self._on_credentials(
            AutoTlsCredentials(
                self._issued.cert_pem, self._key, mesh_roots, "".join(self._manual_roots), self._verify_server_hostname
            )
        )

    async def _replace(self, issued: IssuedCert, key: str, roots: IndexedCARoots) -> None:
        self._install(issued, key, roots)
        await self._on_renewal(InitialCertificate(key, issued, roots, self._manual_roots, self._verify_server_hostname))

    async def renew_forever(self, caller: Caller) -> None:
        """Renew the certificate in time, and when the CA has a new signer. Stop trusting removed roots."""

        def request() -> DCSpecificRequest:
            wait = max(1.0, min(ROOTS_QUERY_TIME, self._clock.seconds_until_renewal(self._issued)))
            return DCSpecificRequest(
                datacenter=self._config.datacenter, allow_stale=True, max_query_time=round(wait * SECOND)
            )

        async def renew_if_due(roots: IndexedCARoots) -> None:
            if not roots.known_leader and roots.last_contact > PROBE_INTERVAL * SECOND:
                # While all servers refuse the certificate, the query does not fail: it gets their last reply.
                if await self._has_lost_root():
                    await self.obtain()
                roots = self._roots
            if self._clock.seconds_until_renewal(self._issued) > 0 and find_signer(roots) == find_signer(self._roots):
                if roots.roots != self._roots.roots:
                    await self._replace(self._issued, self._key, roots)
                return
            if roots.roots and roots.roots != self._roots.roots:
                self._publish(roots)  # They apply even if the servers refuse to sign.
            key, csr = certificate_request(self._config, roots.trust_domain)
            issued = await caller.call("ConnectCA.Sign", CASignRequest(csr=csr, datacenter=self._config.datacenter))
            assert isinstance(issued, IssuedCert)
            self._clock.compare(issued)
            await self._replace(issued, key, roots)
            log.info("renewed the agent's certificate")

        async def on_error(error: Exception) -> None:
            if not self._clock.is_valid(self._issued) or await self._has_lost_root():
                await self.obtain()  # Servers reject calls with such a certificate.

        description = "the roots for the agent's certificate"
        long_poll: LongPoll[None] = LongPoll(caller, "ConnectCA.Roots", request, renew_if_due, description, on_error)
        await long_poll.run()

    async def _has_lost_root(self) -> bool:
        """Return whether the certificate's root was revoked, or lost by a restore, while this agent was cut off."""
        if time.monotonic() < self._probed_at + PROBE_INTERVAL:
            return False
        self._probed_at = time.monotonic()
        root_ids = [root.id for root in (await self._read_roots()).roots or ()]
        return bool(root_ids) and self._roots.active_root_id not in root_ids


class TlsManager:
    """The TLS certificates and CAs of an agent: those of its files, and those from `auto_encrypt`.

    `security` holds the rules for RPC; `use_https` is called with the HTTPS context.
    """

    def __init__(
        self,
        config: Callable[[], Config],
        security: Security,
        use_https: Callable[[ssl.SSLContext | None], None],
        tasks: Tasks,
    ) -> None:
        self._config = config
        self._security = security
        self._use_https = use_https
        self._tasks = tasks
        self._retry: asyncio.Task[None] | None = None
        self._latest = NO_CREDENTIALS
        self.credentials = NO_CREDENTIALS
        """Those in use: the latest ones, unless the agent's own files are unusable."""

    def update(self, given: AutoTlsCredentials) -> None:
        """Replace the certificate or the CAs from the servers."""
        self._latest = given
        self.reload()

    def reload(self) -> None:
        """Use the current files and the latest credentials; while the files are unusable, keep trying."""
        if self._retry is not None:
            self._retry.cancel()
        self._retry = None if self._apply() else self._tasks.run("applying certificates", self._apply_later())

    async def _apply_later(self) -> None:
        backoff = Backoff(1.0, MAX_RETRY_INTERVAL, HALF_EITHER_WAY)
        while True:
            await asyncio.sleep(backoff.next_delay())
            if self._apply():
                return

    def _apply(self) -> bool:
        config, given = self._config(), self._latest
        try:
            rules, https = rpc_rules(config, given), https_context(config, given)
            grpc_context(config, given)  # `use_https` needs its files too.
        except (ConfigError, ssl.SSLError, OSError) as error:
            log.error("cannot use the new certificates, and will try again: error=%s", error)
            return False
        self.credentials = given
        self._security.rules = rules
        self._use_https(https)
        return True


async def follow_roots(caller: Caller, datacenter: str, take: OnCredentials) -> None:
    """Pass the CA's roots to `take` on a server, now and after every change."""
    known = ""

    def on_roots(reply: IndexedCARoots) -> None:
        nonlocal known
        roots = "".join(root.root_cert for root in reply.roots or ())
        if roots and roots != known:
            known = roots
            take(AutoTlsCredentials(roots=roots))

    request = DCSpecificRequest(datacenter=datacenter, allow_stale=True)
    await LongPoll(caller, "ConnectCA.Roots", lambda: request, on_roots, "the roots for client agents").run()
