"""Logging in with a browser at an OpenID provider: the authorization code flow with PKCE, state and nonce.

1. `authorization_url` builds the provider's login URL. Everything needed when the user returns is sealed in the `state`
   parameter: nothing is stored, so a client without a token cannot fill our memory.
2. The user returns with that state and a code. `open_state` unseals the state; `token_request` builds the request that
   exchanges the code for tokens. Only we can make it, as it contains the verifier behind the challenge.
3. `parse_tokens` and `check_claims` check the response; `jwt` checks the signature and the usual claims.
4. `logout_url` builds the URL at which the user can end the session at the provider. Only the client keeps it.

The verifier and the nonce are derived from the state and a secret of this server, so no other server accepts the state,
nor does this one after a restart. The client also has its own nonce (`client_nonce`): a state that was stolen, or
planted in a browser by another site, is useless with a different nonce.
"""

import base64
import hashlib
import hmac
import json
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from model.go.json import JsonError, parse_json
from server.acl.login import client_assertion
from server.acl.login.errors import LoginRefused
from server.acl.login.http_request import HttpRequest, HttpResponse, find_url_problem
from server.acl.login.oidc_settings import OidcSettings, is_https_url

LOGIN_TIMEOUT = 600
"""Seconds that a user may take to log in at the provider."""
MAX_STATE = 4096
MAX_META = 1024
MAX_CODE = 4096
_FORM = "application/x-www-form-urlencoded"
_EXPIRED = "Expired or unknown OIDC state: log in again"


class Provider(NamedTuple):
    """A provider's endpoints, from its discovery document."""

    authorization: str
    token: str
    user_info: str
    accepts_basic: bool
    """True if the client's secret goes into the `Authorization` header rather than the form."""
    end_session: str = ""


class LoginAttempt(NamedTuple):
    """A login attempt; `meta` is the client's own data about it."""

    method: str
    redirect_uri: str
    client_nonce: str
    meta: dict[str, str] | None = None


def parse_provider(document: Mapping[str, Any]) -> Provider:
    """Return the endpoints of a discovery document. Raises LoginRefused."""
    endpoints = {name: document.get(f"{name}_endpoint") for name in ("authorization", "token", "userinfo")}
    for name in ("authorization", "token"):
        url = endpoints[name]
        if not isinstance(url, str) or find_url_problem(url):
            raise LoginRefused(f"oidc: the provider names no usable {name}_endpoint")
    auth_methods = document.get("token_endpoint_auth_methods_supported")
    user_info, end_session = endpoints["userinfo"], document.get("end_session_endpoint")
    return Provider(
        str(endpoints["authorization"]),
        str(endpoints["token"]),
        user_info if isinstance(user_info, str) and not find_url_problem(user_info) else "",
        not isinstance(auth_methods, list)
        or "client_secret_basic" in auth_methods
        or "client_secret_post" not in auth_methods,
        end_session if isinstance(end_session, str) else "",
    )


def authorization_url(
    settings: OidcSettings, provider: Provider, login: LoginAttempt, secret: bytes, random: bytes, now: float
) -> str:
    """Return the URL at which a user logs in. `random` makes this login unique. Raises LoginRefused."""
    if not settings.allows(login.redirect_uri):
        raise LoginRefused(f"unauthorized redirect_uri: {login.redirect_uri[:300]}")
    if len(json.dumps(login.meta)) > MAX_META:
        raise LoginRefused(f"Meta is longer than {MAX_META} bytes")
    content = json.dumps([int(now) + LOGIN_TIMEOUT, _base64url(random), login.redirect_uri, login.meta]).encode()
    state = f"{_base64url(content)}.{_seal(secret, 'state', content, login.method, login.client_nonce)}"
    query = {
        "response_type": "code",
        "client_id": settings.client_id,
        "redirect_uri": login.redirect_uri,
        "scope": " ".join(settings.scopes),
        "state": state,
        "nonce": _nonce(secret, state),
    }
    if settings.uses_pkce:
        challenge = hashlib.sha256(_verifier(secret, state).encode()).digest()
        query |= {"code_challenge": _base64url(challenge), "code_challenge_method": "S256"}
    if settings.acr_values:
        query["acr_values"] = " ".join(settings.acr_values)
    return _add_query(provider.authorization, query)


def logout_url(settings: OidcSettings, provider: Provider, id_token: str) -> str:
    """Return the URL at which a user logs out (RP-Initiated Logout 1.0); "" if there is no HTTPS endpoint."""
    endpoint = settings.logout_url or provider.end_session
    if not is_https_url(endpoint):  # The URL contains the ID token.
        return ""
    query = {"id_token_hint": id_token}
    if settings.post_logout_redirect_uri:
        query["post_logout_redirect_uri"] = settings.post_logout_redirect_uri
    return _add_query(endpoint, query)


def _add_query(endpoint: str, query: Mapping[str, str]) -> str:
    url = endpoint.partition("#")[0]
    return f"{url}{'&' if '?' in url else '?'}{urlencode(query, quote_via=quote)}"


def open_state(method: str, state: str, client_nonce: str, secret: bytes, now: float) -> LoginAttempt:
    """Return the login of a state. Raises LoginRefused for a state that is forged, too old, or another login's."""
    content, _, seal = state.partition(".")
    try:
        raw = base64.urlsafe_b64decode(content + "=" * (-len(content) % 4)) if len(state) <= MAX_STATE else b""
    except ValueError:
        raw = b""
    if not raw or not hmac.compare_digest(
        seal.encode("utf-8", "replace"), _seal(secret, "state", raw, method, client_nonce).encode()
    ):
        raise LoginRefused(_EXPIRED)
    until, _, redirect_uri, meta = json.loads(raw)
    if now > until:
        raise LoginRefused(_EXPIRED)
    return LoginAttempt(method, redirect_uri, client_nonce, meta)


def token_request(
    settings: OidcSettings, provider: Provider, login: LoginAttempt, state: str, code: str, secret: bytes, now: float
) -> HttpRequest:
    """Return the request that trades a code for tokens. Raises LoginRefused for a bad code."""
    if not code or len(code) > MAX_CODE:
        raise LoginRefused("the provider sent no usable code")
    form = {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": login.redirect_uri,
    }
    if settings.uses_pkce:
        form["code_verifier"] = _verifier(secret, state)
    if settings.assertion is not None:
        identifier = _seal(secret, "assertion", state.encode(), repr(now))
        form["client_assertion_type"] = client_assertion.TYPE
        form["client_assertion"] = settings.assertion.sign(settings.client_id, identifier, now)
    headers = [("Accept", "application/json"), ("Content-Type", _FORM)]
    if settings.client_secret and provider.accepts_basic:
        credentials = f"{quote(settings.client_id, safe='')}:{quote(settings.client_secret, safe='')}"
        headers.append(("Authorization", f"Basic {base64.b64encode(credentials.encode()).decode()}"))
    else:  # One method of client authentication per request (RFC 6749, 2.3): Okta refuses two.
        form["client_id"] = settings.client_id
        if settings.client_secret:
            form["client_secret"] = settings.client_secret
    return HttpRequest(
        "POST", provider.token, tuple(headers), urlencode(form).encode(), authorities=settings.token.authorities
    )


def parse_tokens(response: HttpResponse) -> tuple[str, str]:
    """Return the ID token and the access token of a provider's response. Raises LoginRefused with the reason."""
    try:
        document = parse_json(response.body)
    except JsonError:
        document = None
    document = document if isinstance(document, dict) else {}
    if response.status != 200:
        reason = str(document.get("error_description") or document.get("error") or f"status {response.status}")[:300]
        raise LoginRefused(f"the provider rejected the code: {reason}")
    id_token, access = document.get("id_token"), document.get("access_token")
    if not isinstance(id_token, str) or not id_token:
        raise LoginRefused("the provider sent no id_token")
    return id_token, access if isinstance(access, str) else ""


def check_claims(settings: OidcSettings, claims: Mapping[str, Any], state: str, secret: bytes) -> None:
    """Raise LoginRefused unless an ID token was issued for this login and for us."""
    nonce = claims.get("nonce")
    if not isinstance(nonce, str) or not hmac.compare_digest(nonce.encode(), _nonce(secret, state).encode()):
        raise LoginRefused("the id_token belongs to another login: its nonce differs")
    audiences = claims.get("aud")
    audiences = audiences if isinstance(audiences, list) else [audiences]
    party = claims.get("azp")
    if settings.client_id not in audiences or (party is not None and party != settings.client_id):
        raise LoginRefused("the id_token is for another client")


def user_info_request(settings: OidcSettings, provider: Provider, access_token: str) -> HttpRequest:
    """Return the request for claims that the ID token does not have."""
    headers = (("Accept", "application/json"), ("Authorization", f"Bearer {access_token}"))
    return HttpRequest("GET", provider.user_info, headers, authorities=settings.token.authorities)


def merge_user_info(claims: dict[str, Any], response: HttpResponse) -> dict[str, Any]:
    """Return claims with those of the user info, which must have the same subject; signed claims take precedence."""
    try:
        user_claims = parse_json(response.body) if response.status == 200 else None
    except JsonError:
        user_claims = None
    if not isinstance(user_claims, dict) or user_claims.get("sub") != claims.get("sub"):
        return claims
    return {**user_claims, **claims}


def _base64url(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _seal(secret: bytes, purpose: str, content: bytes, *context: str) -> str:
    message = json.dumps([purpose, _base64url(content), *context]).encode()
    return _base64url(hmac.digest(secret, message, "sha256"))


def _verifier(secret: bytes, state: str) -> str:
    return _seal(secret, "verifier", state.encode())


def _nonce(secret: bytes, state: str) -> str:
    return _seal(secret, "nonce", state.encode())
