"""Auth methods of type `kubernetes`: requests to Kubernetes' API about a service account's token, and its responses.

Source: the public documentation of Consul's Kubernetes auth method and of Kubernetes' TokenReview and ServiceAccount;
error texts as recorded from Consul 1.16 where there are any.
"""

import re
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from model.codec.wire import Wire
from model.go.json import JsonError, encode_json, parse_json
from model.go.weak_decode import WeakError, decode_settings
from server.acl.login.authorities import check_authorities
from server.acl.login.errors import InvalidSettings, LoginRefused
from server.acl.login.http_request import HttpRequest, HttpResponse, find_url_problem
from server.acl.login.identity import Identity, KubernetesFields, ServiceAccount, Shape
from server.acl.login.jwt import parse_token

KUBERNETES = "kubernetes"
NAME_ANNOTATION = "consul.hashicorp.com/service-name"
"""Annotation of a service account that replaces its name in binding rules."""
_VARIABLES = frozenset(("serviceaccount.namespace", "serviceaccount.name", "serviceaccount.uid"))
SHAPE = Shape(KubernetesFields, _VARIABLES)
_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?", re.ASCII)


class KubernetesConfig(Wire, frozen=True):
    """The settings as they are written."""

    host: str = ""
    ca_cert: str = ""
    service_account_jwt: str = ""
    account_identities: bool = False


class _ConfigWithNamespaces(KubernetesConfig, frozen=True):
    """The settings as they can be written once there are namespaces."""

    map_namespaces: bool = False
    consul_namespace_prefix: str = ""
    consul_namespace_overrides: dict[str, str] | None = None


class NamespaceMapping(NamedTuple):
    """The namespace for a token, by that of its service account: from `overrides`, or else with a `prefix`."""

    prefix: str
    overrides: dict[str, str]


class KubernetesSettings(NamedTuple):
    """The validated settings: the API's URL, the CAs that verify it, and the token for requests."""

    url: str
    authorities: str
    token: str
    mapping: NamespaceMapping | None = None
    records_accounts: bool = False

    def __repr__(self) -> str:
        return f"KubernetesSettings({self.url!r})"  # The token is a secret.


def read_settings(config: dict[str, Any] | None, has_namespaces: bool = True) -> KubernetesSettings:
    """Read and check the settings of an auth method. Raises InvalidSettings."""
    try:
        config_fields = decode_settings(_ConfigWithNamespaces if has_namespaces else KubernetesConfig, config)
    except WeakError as error:
        raise InvalidSettings(f"error decoding config: {error}") from None
    if not config_fields.host:
        raise InvalidSettings("Config.Host is required")
    if not config_fields.ca_cert:
        raise InvalidSettings("Config.CACert is required")
    try:
        check_authorities("Config.CACert", config_fields.ca_cert)
    except InvalidSettings:
        raise InvalidSettings(
            "error parsing kubernetes ca cert: data does not contain any valid certificates"
        ) from None
    token = config_fields.service_account_jwt.strip()
    if not token:
        raise InvalidSettings("Config.ServiceAccountJWT is required")
    try:
        parse_token(token)
    except LoginRefused as error:
        raise InvalidSettings(f"Config.ServiceAccountJWT is not a valid JWT: {error}") from None
    url = config_fields.host if "://" in config_fields.host else f"https://{config_fields.host}"
    problem = find_url_problem(url) or ("it has a user" if "@" in urlsplit(url).netloc else "")
    if problem:
        raise InvalidSettings(f"Config.Host is invalid: {problem}")
    mapping = None
    if isinstance(config_fields, _ConfigWithNamespaces) and config_fields.map_namespaces:
        mapping = NamespaceMapping(
            config_fields.consul_namespace_prefix, config_fields.consul_namespace_overrides or {}
        )
    return KubernetesSettings(
        url.partition("#")[0].partition("?")[0].rstrip("/"),
        config_fields.ca_cert,
        token,
        mapping,
        config_fields.account_identities,
    )


def _headers(settings: KubernetesSettings) -> tuple[tuple[str, str], ...]:
    return (
        ("Authorization", f"Bearer {settings.token}"),
        ("Accept", "application/json"),
        ("Content-Type", "application/json"),
    )


def review_request(settings: KubernetesSettings, token: str) -> HttpRequest:
    """Return the request that verifies a token. Raises LoginRefused if the token is malformed."""
    token = token.strip()  # As read from a file.
    try:
        parse_token(token)
    except LoginRefused as error:
        raise LoginRefused(f"failed to parse and validate JWT: {error}") from None
    body = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    url = f"{settings.url}/apis/authentication.k8s.io/v1/tokenreviews"
    return HttpRequest("POST", url, _headers(settings), encode_json(body), settings.authorities, follow_in_origin=True)


def find_retry_delay(response: HttpResponse) -> int | None:
    """Return the seconds after which a busy API wants a request again; None if it does not."""
    seconds = response.headers.get("retry-after", "")
    is_busy = response.status == 429 or response.status >= 500
    return int(seconds) if is_busy and re.fullmatch(r"\d{1,4}", seconds, re.ASCII) else None


def parse_review(response: HttpResponse) -> ServiceAccount:
    """Return the token's service account from the API's response. Raises LoginRefused."""
    document = _parse_document(response, "lookup failed")
    status = document.get("status")
    status = status if isinstance(status, dict) else {}
    if status.get("error"):
        raise LoginRefused(f"lookup failed: {str(status['error'])[:300]}")
    if status.get("authenticated") is not True:
        raise LoginRefused("lookup failed: service account jwt not valid")
    user = status.get("user")
    user = user if isinstance(user, dict) else {}
    name, uid = user.get("username"), user.get("uid")
    parts = name.split(":") if isinstance(name, str) else []
    # A name that is not valid in Kubernetes could change the path of the next request.
    if len(parts) != 4 or parts[:2] != ["system", "serviceaccount"] or not all(map(_NAME.fullmatch, parts[2:])):
        raise LoginRefused("lookup failed: unexpected username format")
    if not isinstance(uid, str) or not uid:
        raise LoginRefused("lookup failed: the user has no uid")
    return ServiceAccount(parts[2], parts[3], uid)


def account_request(settings: KubernetesSettings, service_account: ServiceAccount) -> HttpRequest:
    """Return the request for a service account."""
    url = f"{settings.url}/api/v1/namespaces/{service_account.namespace}/serviceaccounts/{service_account.name}"
    return HttpRequest("GET", url, _headers(settings), authorities=settings.authorities, follow_in_origin=True)


def to_identity(service_account: ServiceAccount, response: HttpResponse) -> Identity:
    """Return the identity of a service account; its annotation, if any, replaces its name. Raises LoginRefused."""
    metadata = _parse_document(response, "annotation lookup failed").get("metadata")
    annotations = metadata.get("annotations") if isinstance(metadata, dict) else None
    name = annotations.get(NAME_ANNOTATION) if isinstance(annotations, dict) else None
    if isinstance(name, str):
        service_account = ServiceAccount(service_account.namespace, name, service_account.uid)
    values = (service_account.namespace, service_account.name, service_account.uid)
    names = ("namespace", "name", "uid")
    variables = {f"serviceaccount.{key}": value for key, value in zip(names, values, strict=True)}
    return Identity(KubernetesFields(service_account=service_account), variables)


def _parse_document(response: HttpResponse, context: str) -> dict[str, Any]:
    """Return the object in the API's response. Raises LoginRefused, with `context` at the beginning of the text."""
    try:
        document = parse_json(response.body)
    except JsonError:
        document = None
    if not isinstance(document, dict):
        document = {}
    if response.status not in (200, 201):
        message = document.get("message")
        reason = message[:300] if isinstance(message, str) and message else f"the API responded with {response.status}"
        raise LoginRefused(f"{context}: {reason}")
    if not document:
        raise LoginRefused(f"{context}: the API's response is not an object")
    return document
