"""Executes plans over HTTP, with a token that it keeps valid. A thin driver: `login` and `lease` decide."""

import asyncio
import logging
import os
import random
import time
from typing import Any, TypeVar
from urllib.parse import urljoin, urlsplit

from http_client.request import Tls
from model.errors import RpcError
from model.go.errors import go_text
from model.go.json import JsonError, encode_json, parse_json
from model.structs.trust import NOTICE, Expiry, ExpiryKind
from rpc.contexts import AuthorityError, client_context, skip_verification, trusting_context, use_certificate
from server.acl.login import http_request
from server.acl.login.http_request import HttpRequest, RequestFailed
from server.certificate_authority.vault import lease, login
from server.certificate_authority.vault.api import RETRYABLE, Plan, VaultRequest, VaultResponse, to_error
from server.certificate_authority.vault.lease import Lease, LeaseAction
from server.certificate_authority.vault.settings import VaultSettings
from server.certificate_authority.vault.single_flight import SingleFlight

log = logging.getLogger("lictor.connect.ca")

T = TypeVar("T")
TIMEOUT = 10.0
"""Seconds to wait for a response."""
RETRY_DELAYS = (0.5, 1.0)
"""Seconds before the retries of a failed request; Vault may demand more, up to MAX_RETRY_DELAY."""
MAX_RETRY_DELAY = 3.0
MAX_CONCURRENT = 32
"""Maximum concurrent requests; others wait, and the wait counts against their timeout."""
MAX_CREDENTIAL = 64 << 10
"""Maximum size of a credential file, in bytes."""
REVOCATION_GRACE = 5.0
"""Seconds after a login before a refusal may mean that the token was revoked."""
_INVALID_TOKEN = ("invalid token", "bad token")


class VaultSession:
    """A connection to Vault with one configuration. Raises RpcError, whose text never holds a secret."""

    def __init__(self, settings: VaultSettings) -> None:
        self._settings = settings
        self._lease: Lease | None = None
        self._login_flight = SingleFlight()
        self._slots = asyncio.Semaphore(MAX_CONCURRENT)
        self._tls: Tls | None = None

    async def run(self, plan: Plan[T]) -> T:
        """Execute a plan and return its result."""
        try:
            request = next(plan)
            while True:
                request = plan.send(await self._request_with_token(request))
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            plan.close()

    async def renew_access(self) -> None:
        """Renew the token after half of its lifetime, or get another one."""
        async with self._login_flight.attempt():
            now = time.monotonic()
            if self._lease is None:
                self._lease = await self._log_in()
            elif (action := self._lease.next_action(now)) is not LeaseAction.KEEP:
                if action is LeaseAction.REPLACE and self._settings.auth_method.type:
                    self._lease = await self._log_in()
                else:
                    await self._renew(self._lease)

    def list_expiries(self) -> list[Expiry]:
        """Return the configured token if it expires. One from a login is replaced in time."""
        current = self._lease if not self._settings.auth_method.type else None
        if current is None or (remaining := current.find_remaining(time.monotonic())) is None:
            return []
        name, advice = "the CA's Vault token", "Set a periodic one, or an auth method: `lictor connect ca set-config`."
        notice = min(NOTICE, current.first_ttl / 3) or NOTICE  # It is renewed after half of its lifetime.
        return [Expiry(ExpiryKind.VAULT_TOKEN, name, time.time() + remaining, notice=notice, advice=advice)]

    async def revoke_token(self) -> None:
        """Revoke a token that a login granted, which would otherwise stay valid until it expires."""
        if self._lease is not None and self._settings.auth_method.type:
            old, self._lease = self._lease, None
            await self._revoke(old)

    async def _revoke(self, old: Lease) -> None:
        try:
            await self._request(
                VaultRequest("POST", "auth/token/revoke-self", None, self._settings.namespace), old.token
            )
        except RpcError as error:
            log.debug("cannot revoke a Vault token, it will expire: error=%s", error)

    async def _renew(self, old: Lease) -> None:
        request = VaultRequest("POST", "auth/token/renew-self", {}, self._settings.namespace)
        response = (
            await self._request(request, old.token)
            if old.renewable
            else VaultResponse(400, errors=("it is not renewable",))
        )
        if response.is_ok:
            self._lease = old.after_renewal(response.auth, time.monotonic())
        elif response.is_temporary_failure:
            raise to_error(request, response)
        elif self._settings.auth_method.type:
            self._lease = await self._log_in()
        else:
            self._lease = old.after_refusal(time.monotonic())
            log.warning(
                "the CA's Vault token expires soon and cannot be renewed: seconds=%d error=%s",
                self._lease.ttl,
                to_error(request, response),
            )

    async def _log_in(self) -> Lease:
        """Log in, or look up the lifetime of the configured token."""
        settings = self._settings
        if not settings.auth_method.type:
            lookup = VaultRequest("GET", "auth/token/lookup-self", None, settings.namespace)
            response = await self._request(lookup, settings.token)
            if response.is_temporary_failure:  # Without its lifetime, the token would never be renewed.
                raise to_error(lookup, response)
            if any(text in error for error in response.errors for text in _INVALID_TOKEN):
                return Lease(settings.token, time.monotonic(), has_ended=True)
            # The policy may forbid the lookup; an invalid token fails when it is used.
            return lease.from_lookup(settings.token, response.data if response.is_ok else {}, time.monotonic())
        contents = {
            name: await asyncio.to_thread(_read_credential, path)
            for name, path in login.credential_files(settings.auth_method).items()
        }
        request = login.login_request(settings, contents)
        if login.needs_cloud_proof(settings.auth_method):
            request = request._replace(body=await asyncio.to_thread(_fetch_cloud_proof, settings))
        response = await self._request(request, "")
        new_lease = lease.from_login(response.auth, time.monotonic()) if response.is_ok else None
        if new_lease is None:
            raise to_error(request, response)
        return new_lease

    async def _valid_lease(self) -> Lease:
        async with self._login_flight.attempt():
            if self._lease is None or (self._settings.auth_method.type and self._lease.is_expired(time.monotonic())):
                self._lease = await self._log_in()
            return self._lease

    async def _request_with_token(self, request: VaultRequest) -> VaultResponse:
        current = await self._valid_lease()
        response = await self._request(request, current.token)
        if (
            response.status != 403
            or not self._settings.auth_method.type
            or time.monotonic() < current.granted + REVOCATION_GRACE
        ):
            return response
        async with self._login_flight.attempt():  # It may have been revoked.
            if self._lease is current:
                self._lease = await self._log_in()
                await self._revoke(current)  # Otherwise a missing permission would fill Vault with tokens.
        return await self._request(request, (await self._valid_lease()).token)

    async def _request(self, request: VaultRequest, token: str) -> VaultResponse:
        headers = [("X-Vault-Request", "true"), ("Content-Type", "application/json")]
        headers += [("X-Vault-Token", token)] if token else []
        headers += [("X-Vault-Namespace", request.namespace)] if request.namespace else []
        body = b"" if request.body is None else encode_json(request.body)
        url = f"{self._settings.address}/v1/{request.path}"
        try:
            async with asyncio.timeout(TIMEOUT):
                response = await self._send_with_retries(HttpRequest(request.method, url, tuple(headers), body))
        except TimeoutError:
            raise RpcError(f"Vault is not responding: {request.method} {url}: context deadline exceeded") from None
        except RequestFailed as error:
            self._tls = None  # Its files may have changed.
            raise RpcError(f"Vault is not responding: {error}") from None
        return _parse_response(response)

    async def _send_with_retries(self, request: HttpRequest) -> http_request.HttpResponse:
        """Send a request, with retries while Vault is busy, as its own client does."""
        for delay in (*RETRY_DELAYS, 0.0):
            async with self._slots:
                response = await self._send(request)
            if response.status not in (*RETRYABLE, 500, 502, 503) or not delay:
                break
            retry_after = response.headers.get("retry-after", "")
            wait = max(delay, float(retry_after)) if retry_after.isascii() and retry_after.isdigit() else delay
            if wait > MAX_RETRY_DELAY:
                break
            await asyncio.sleep(wait * random.uniform(1.0, 1.5))
        return response

    async def _send(self, request: HttpRequest) -> http_request.HttpResponse:
        if self._tls is None and request.url.lower().startswith("https:"):
            self._tls = await asyncio.to_thread(_make_tls, self._settings)
        response = await http_request.fetch(request, TIMEOUT, self._tls)
        if response.status in (307, 308):  # A standby Vault redirects to the active one.
            target = urljoin(request.url, response.headers.get("location", ""))
            if urlsplit(target).scheme == urlsplit(request.url).scheme:
                response = await http_request.fetch(request._replace(url=target), TIMEOUT, self._tls)
        return response


def _make_tls(settings: VaultSettings) -> Tls:
    """Return the TLS settings; reads files."""
    try:
        if settings.tls_skip_verify:
            context = client_context()
            skip_verification(context)
        else:
            context = trusting_context(settings.ca_file, settings.ca_path)
        if settings.cert_file:
            use_certificate(context, settings.cert_file, settings.key_file)
    except AuthorityError as error:
        raise RpcError(f"cannot use TLS with Vault: {error}") from None
    except (OSError, ValueError) as error:
        raise RpcError(f"cannot use TLS with Vault: {settings.cert_file}: {go_text(error)}") from None
    return Tls(context, settings.tls_server_name)


def _fetch_cloud_proof(settings: VaultSettings) -> dict[str, Any]:
    from server.certificate_authority.vault.cloud_login import fetch_proof  # Few servers need it.

    return fetch_proof(settings, os.environ)


def _open_nonblocking(path: str, flags: int) -> int:
    """Open without blocking: a pipe would wait for its writer, and block the whole CA."""
    return os.open(path, flags | os.O_NONBLOCK)


def _read_credential(path: str) -> str:
    """Read a credential from a file."""
    try:
        with open(path, "rb", opener=_open_nonblocking) as file:
            return file.read(MAX_CREDENTIAL).decode("ascii", "replace")
    except (OSError, ValueError) as error:
        raise RpcError(f"cannot read the credential for Vault: {go_text(error)}") from None


def _parse_response(response: http_request.HttpResponse) -> VaultResponse:
    try:
        document = parse_json(response.body) if response.body.strip() else {}
    except JsonError:
        document = {}
    if not isinstance(document, dict):
        document = {}

    def part(name: str) -> dict[str, Any]:
        value = document.get(name)
        return value if isinstance(value, dict) else {}

    errors = document.get("errors")
    texts = tuple(str(error) for error in errors) if isinstance(errors, list) else ()
    return VaultResponse(response.status, part("data"), part("auth"), texts)
