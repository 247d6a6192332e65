"""Checks the settings of auth methods and verifies credentials, with requests to the issuers.

A thin driver: it sends the requests of the pure modules (`jwt`, `kubernetes`, `aws_iam`) and passes the responses back.
It caches the keys of JWT issuers by auth method, until its settings change.
"""

import asyncio
import hmac
import logging
import secrets
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from eventloop.backoff import Backoff
from model.structs.acl import ACLAuthMethod
from server.acl.login import (
    aws_iam,
    aws_settings,
    claims,
    http_request,
    jwt,
    jwt_settings,
    kubernetes,
    oidc,
    oidc_settings,
)
from server.acl.login.aws_settings import AWS_IAM
from server.acl.login.errors import InvalidSettings, LoginRefused
from server.acl.login.http_request import HttpRequest, HttpResponse
from server.acl.login.identity import Identity, Shape
from server.acl.login.jwt_settings import JWT, JwtSettings
from server.acl.login.key_source import IssuerKeys, KeySource
from server.acl.login.kubernetes import KUBERNETES
from server.acl.login.oidc import LoginAttempt, Provider
from server.acl.login.oidc_settings import OIDC, OidcSettings

log = logging.getLogger("lictor.acl")

T = TypeVar("T")
TYPES = (AWS_IAM, JWT, KUBERNETES)
"""In Consul's order; its Enterprise edition has `oidc`, too."""
MAX_SOURCES = 128
"""Maximum auth methods whose settings and keys are cached."""
LOGIN_TIMEOUT = 30.0
"""Seconds that a login may take in total."""
MAX_REQUESTS = 32
"""Maximum concurrent requests."""
_RETRY_DELAY = 0.2
"""Seconds before the first retry of a request to AWS; doubled each time."""
_KUBERNETES_RETRIES = 10


class BrowserLogin(NamedTuple):
    """A login at an OpenID provider: the user, the client's metadata, and the URL for logging out there, or ""."""

    identity: Identity
    meta: dict[str, str] | None
    logout_url: str


def check_settings(kind: str, config: dict[str, Any] | None, has_namespaces: bool = True) -> Shape:
    """Return the shape of an auth method's identities. Raises InvalidSettings for a bad type or bad settings."""
    if kind == JWT:
        return jwt_settings.read_settings(config).shape
    if kind == KUBERNETES:
        kubernetes.read_settings(config, has_namespaces)
        return kubernetes.SHAPE
    if kind == AWS_IAM:
        return aws_settings.read_settings(config).shape
    if kind == OIDC and config:  # Without a config, reject it as free Consul does.
        return oidc_settings.read_settings(config).token.shape
    raise InvalidSettings(f"Type should be one of: [{' '.join(TYPES)}]")


class Verifier:
    """Verifies credentials. `send` and the two clocks (wall and monotonic, in seconds) are for tests."""

    def __init__(
        self,
        send: Callable[[HttpRequest], Any] = http_request.fetch,
        now: Callable[[], float] = time.time,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._send = send
        self._now = now
        self._clock = clock
        self._slots = asyncio.Semaphore(MAX_REQUESTS)
        self._sources: OrderedDict[tuple[str, str], tuple[JwtSettings, KeySource]] = OrderedDict()
        self._settings: dict[tuple[str, str], tuple[ACLAuthMethod, Any]] = {}
        self._secret = secrets.token_bytes(32)
        """Seals the state of logins at OpenID providers."""

    def _secret_for(self, method: ACLAuthMethod) -> bytes:
        """Return the secret for a method's namespace, so that a login cannot end in another one than it began in."""
        return hmac.digest(self._secret, method.namespace.encode(), "sha256")

    async def _fetch(self, request: HttpRequest) -> HttpResponse:
        async with self._slots:
            response: HttpResponse = await self._send(request)
            return response

    async def check_reachable(self, kind: str, config: dict[str, Any] | None) -> None:
        """Fetch the keys of an issuer whose URL the settings name. Raises InvalidSettings when there are none."""
        if kind not in (JWT, OIDC):
            return
        settings = jwt_settings.read_settings(config) if kind == JWT else oidc_settings.read_settings(config).token
        if settings.keys:
            return
        try:
            issuer_keys, _ = await KeySource(settings, self._fetch, self._clock).current()
            if kind == OIDC:
                oidc.parse_provider(issuer_keys.document)
        except LoginRefused as error:
            name = "JWKSURL" if settings.jwks_url else "OIDCDiscoveryURL"
            raise InvalidSettings(f"error checking {name}: {error}") from None

    async def close(self) -> None:
        """Cancel all requests in flight."""
        for _, source in self._sources.values():
            await source.close()

    async def verify(self, method: ACLAuthMethod, bearer_token: str) -> Identity:
        """Return the identity of a credential. Raises LoginRefused, or InvalidSettings for an unusable auth method."""
        try:
            async with asyncio.timeout(LOGIN_TIMEOUT):
                return await self._verify(method, bearer_token)
        except TimeoutError:
            raise LoginRefused(f"the credential could not be verified within {LOGIN_TIMEOUT:.0f} seconds") from None

    async def _verify(self, method: ACLAuthMethod, bearer_token: str) -> Identity:
        if method.type == JWT:
            settings = self._read_settings(method, jwt_settings.read_settings)
            return claims.map_claims(settings, await self._claims(method, settings, bearer_token))
        if method.type == KUBERNETES:
            return await self._verify_kubernetes(self._read_settings(method, kubernetes.read_settings), bearer_token)
        if method.type == AWS_IAM:
            return await self._verify_aws(self._read_settings(method, aws_settings.read_settings), bearer_token)
        if method.type == OIDC:
            raise LoginRefused("this auth method requires a login in a browser: use its auth URL")
        raise InvalidSettings(f'auth method type "{method.type}" is not supported')

    def _read_settings(self, method: ACLAuthMethod, read: Callable[[dict[str, Any] | None], T]) -> T:
        """Return the settings of an auth method, whose keys are slow to parse. Raises InvalidSettings."""
        key = method.namespace, method.name
        entry = self._settings.get(key)
        if entry is None or entry[0] is not method:  # Each write replaces the row.
            entry = method, read(method.config)
            if len(self._settings) >= MAX_SOURCES:
                self._settings.clear()
            self._settings[key] = entry
        settings: T = entry[1]
        return settings

    async def authorization_url(self, method: ACLAuthMethod, login: LoginAttempt) -> str:
        """Return the login URL of an auth method's OpenID provider. Raises LoginRefused, or InvalidSettings."""
        settings, provider = await self._provider(method)
        secret = self._secret_for(method)
        return oidc.authorization_url(settings, provider, login, secret, secrets.token_bytes(16), self._now())

    async def verify_code(self, method: ACLAuthMethod, state: str, code: str, client_nonce: str) -> BrowserLogin:
        """Return the login of a user who came back from an OpenID provider.

        Raises LoginRefused, or InvalidSettings when the auth method cannot be used.
        """
        secret = self._secret_for(method)
        login = oidc.open_state(method.name, state, client_nonce, secret, self._now())
        try:
            async with asyncio.timeout(LOGIN_TIMEOUT):
                settings, provider = await self._provider(method)
                request = await asyncio.to_thread(  # Signing with a large key takes a while.
                    oidc.token_request, settings, provider, login, state, code, secret, self._now()
                )
                id_token, access_token = oidc.parse_tokens(await self._fetch(request))
                token_claims = await self._claims(method, settings.token, id_token)
                oidc.check_claims(settings, token_claims, state, secret)
                if provider.user_info and access_token:
                    response = await self._fetch(oidc.user_info_request(settings, provider, access_token))
                    token_claims = oidc.merge_user_info(token_claims, response)
        except TimeoutError:
            raise LoginRefused(f"the provider did not respond within {LOGIN_TIMEOUT:.0f} seconds") from None
        logout_url = oidc.logout_url(settings, provider, id_token)
        if not logout_url and provider.end_session:
            log.warning("OIDC logout endpoint is not a valid https URL: auth_method=%s", method.name)
        elif not logout_url:
            log.info("skipping IdP logout: no OIDCLogoutURL configured: auth_method=%s", method.name)
        return BrowserLogin(claims.map_claims(settings.token, token_claims), login.meta, logout_url)

    async def _provider(self, method: ACLAuthMethod) -> tuple[OidcSettings, Provider]:
        if method.type != OIDC:
            raise LoginRefused(f'auth method "{method.name}" is of type {method.type}, not {OIDC}')
        settings = oidc_settings.read_settings(method.config)
        issuer_keys, _ = await self._key_source(method, settings.token).current()
        return settings, oidc.parse_provider(issuer_keys.document)

    async def _claims(self, method: ACLAuthMethod, settings: JwtSettings, bearer_token: str) -> dict[str, Any]:
        bearer_token = "".join(bearer_token.split())  # One from a file often ends with a newline.
        if settings.keys:
            return jwt.verify_by_keys(settings, bearer_token, self._now())
        token = jwt.parse_remote(bearer_token)
        source = self._key_source(method, settings)
        began = self._clock()
        issuer_keys, requested_at = await _wait_for_keys(settings, source.current())
        verified = self._verify_token(settings, token, issuer_keys)
        if verified is None and requested_at < began:
            verified = self._verify_token(settings, token, await _wait_for_keys(settings, source.refresh(requested_at)))
        if verified is None:
            raise LoginRefused(f"{_error_prefix(settings)}failed to verify id token signature")
        return verified

    def _verify_token(self, settings: JwtSettings, token: jwt.Token, issuer_keys: IssuerKeys) -> dict[str, Any] | None:
        if settings.jwks_url:
            return jwt.verify_by_key_set(settings, token, issuer_keys.keys, self._now())
        return jwt.verify_discovered(settings, issuer_keys.issuer, token, issuer_keys.keys, self._now())

    def _key_source(self, method: ACLAuthMethod, settings: JwtSettings) -> KeySource:
        """Return the keys of an auth method; the least recently used ones are evicted."""
        key = method.namespace, method.name
        entry = self._sources.get(key)
        if entry is None or entry[0] != settings:
            entry = self._sources[key] = settings, KeySource(settings, self._fetch, self._clock)
            while len(self._sources) > MAX_SOURCES:
                self._sources.popitem(last=False)
        self._sources.move_to_end(key)
        return entry[1]

    async def _verify_kubernetes(self, settings: kubernetes.KubernetesSettings, bearer_token: str) -> Identity:
        try:
            response = await self._fetch_from_kubernetes(kubernetes.review_request(settings, bearer_token))
        except http_request.RequestFailed as error:
            raise LoginRefused(f"lookup failed: {error}") from None
        service_account = kubernetes.parse_review(response)
        try:
            response = await self._fetch_from_kubernetes(kubernetes.account_request(settings, service_account))
        except http_request.RequestFailed as error:
            raise LoginRefused(f"annotation lookup failed: {error}") from None
        identity = kubernetes.to_identity(service_account, response)
        if not settings.records_accounts:
            return identity
        # The verified name, not that of the annotation, which anyone in the account's namespace can choose.
        return identity._replace(account=f"{service_account.namespace}/{service_account.name}")

    async def _fetch_from_kubernetes(self, request: HttpRequest) -> HttpResponse:
        """Send a request to Kubernetes' API, and again while that is busy and says when to retry."""
        response = await self._fetch(request)
        for _ in range(_KUBERNETES_RETRIES):
            delay = kubernetes.find_retry_delay(response)
            if delay is None or delay >= LOGIN_TIMEOUT:
                break
            await asyncio.sleep(delay)
            response = await self._fetch(request)
        return response

    async def _verify_aws(self, settings: aws_settings.AwsSettings, bearer_token: str) -> Identity:
        requests = aws_iam.parse_bearer_token(settings, bearer_token)
        caller = aws_iam.parse_caller(await self._fetch_from_aws(settings, requests.caller))
        entity = None
        if requests.entity is not None:
            entity = aws_iam.parse_entity(await self._fetch_from_aws(settings, requests.entity))
        return aws_iam.to_identity(settings, caller, entity)

    async def _fetch_from_aws(self, settings: aws_settings.AwsSettings, request: HttpRequest) -> HttpResponse:
        """Send a request to AWS, with as many retries as the settings allow."""
        backoff = Backoff(_RETRY_DELAY)
        while True:
            try:
                response = await self._fetch(request)
                if not aws_iam.is_retryable(response) or backoff.failures == settings.retries:
                    return response
            except http_request.RequestFailed:
                if backoff.failures == settings.retries:
                    raise
            await asyncio.sleep(backoff.next_delay())


def _error_prefix(settings: JwtSettings) -> str:
    """Return the beginning of the error for a token whose signature could not be verified."""
    if settings.discovery_url:
        return "error validating signature: failed to verify signature: "
    return "error verifying token: "


async def _wait_for_keys(settings: JwtSettings, keys: Awaitable[T]) -> T:
    """Wait for keys; raises LoginRefused with a text for the client."""
    try:
        return await keys
    except LoginRefused as error:
        raise LoginRefused(f"{_error_prefix(settings)}fetching keys {error}") from None
