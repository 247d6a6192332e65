"""Auth methods of type `aws-iam`: AWS requests that a client has signed, and the responses to them.

The bearer token holds a signed `sts:GetCallerIdentity` request, and inside its headers maybe a signed `iam:GetRole` or
`iam:GetUser` request. We forward them unchanged: AWS replies only when the signature is right, so its response proves
who signed. Everything about them is checked first: they may only go to AWS, and only for these actions.
"""

import re
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit
from xml.etree import ElementTree

from model.aws.regions import DOMAINS, REGION
from model.go.json import JsonError, decode_base64, parse_json
from server.acl.login.aws_settings import WILDCARD, AwsSettings
from server.acl.login.errors import LoginRefused
from server.acl.login.http_request import HttpRequest, HttpResponse
from server.acl.login.identity import AwsFields, Identity

MAX_TOKEN = 64 << 10
"""Maximum length of a bearer token."""
MAX_HEADERS = 64
SERVER_ID_HEADER = "x-consul-iam-serverid"
_ENTITY_PREFIX = "x-consul-iam-getentity-"
# The middle part cannot be just any name: `sts.s3.amazonaws.com` would be a customer's bucket.
_AWS = "|".join(map(re.escape, DOMAINS))
_STS_HOST = re.compile(rf"sts(-fips)?(\.{REGION})?\.({_AWS})", re.ASCII)
_IAM_HOST = re.compile(rf"iam(-fips)?(\.({REGION}|us-gov))?\.({_AWS})", re.ASCII)
_THROTTLED = re.compile(rb"<Code>(Throttling|ThrottlingException|RequestLimitExceeded|TooManyRequestsException)</Code>")
_HEADER_NAME = re.compile(r"[A-Za-z0-9-]{1,100}", re.ASCII)
_HEADER_VALUE = re.compile(r"[\x20-\x7e]*")
_ALLOWED_HEADERS = frozenset(
    (
        *("authorization", "content-length", "content-type", "host", "accept-encoding", "user-agent", SERVER_ID_HEADER),
        *("x-amz-algorithm", "x-amz-content-sha256", "x-amz-credential", "x-amz-date", "x-amz-security-token"),
        *("x-amz-signature", "x-amz-signedheaders", "amz-sdk-invocation-id", "amz-sdk-request", "x-amzn-trace-id"),
    )
)
"""The headers of HTTP, of AWS's signatures, and those that AWS's SDKs add."""
_DERIVED_HEADERS = frozenset(("host", "content-length"))
"""Headers that follow from the address and the body, and so are not forwarded."""
_NAME = r"[A-Za-z0-9+=,.@_-]+"
_CALLER_ARN = re.compile(
    rf"arn:([a-z-]+):(?:iam|sts)::(\d+):(?:(user)/(?:[!-~]*/)?({_NAME})|assumed-role/({_NAME})/{_NAME})", re.ASCII
)


def is_retryable(response: HttpResponse) -> bool:
    """Return whether to retry a request; AWS usually reports throttling with 400."""
    return response.status >= 500 or response.status == 429 or _THROTTLED.search(response.body) is not None


class SignedRequests(NamedTuple):
    """The requests to AWS: for the caller's identity, and, when details are required, for its role or user."""

    caller: HttpRequest
    entity: HttpRequest | None


class Caller(NamedTuple):
    """The signer: its ARN (of a session, for a role), its account, the unique ID of the role or user, and its name."""

    arn: str
    account: str
    unique_id: str
    name: str


class Entity(NamedTuple):
    """A role or user as IAM describes it."""

    arn: str
    unique_id: str
    name: str
    path: str
    tags: dict[str, str]


def parse_bearer_token(settings: AwsSettings, bearer_token: str) -> SignedRequests:
    """Return the requests in a bearer token. Raises LoginRefused."""
    if len(bearer_token) > MAX_TOKEN:
        raise LoginRefused(f"invalid token: it is longer than {MAX_TOKEN} characters")
    outer = _parse_object(bearer_token.encode("utf-8", "replace"), "the token")
    if outer.get("iam_http_request_method") != "POST":
        raise LoginRefused("invalid token: iam_http_request_method must be POST")
    body = _decode_field(outer, "iam_request_body").decode("utf-8", "replace")
    _check_form(body, "iam_request_body", {"Action": ("GetCallerIdentity",), "Version": None})
    headers = _parse_headers(
        settings, _parse_object(_decode_field(outer, "iam_request_headers"), "iam_request_headers")
    )
    url = _decode_field(outer, "iam_request_url").decode("utf-8", "replace")
    _check_signed(settings, headers)
    caller_request = _make_request(url, headers, body, settings.sts_endpoint, _STS_HOST, "iam_request_url")
    return SignedRequests(caller_request, _entity_request(settings, headers) if settings.details else None)


def _entity_request(settings: AwsSettings, headers: dict[str, str]) -> HttpRequest:
    values = {name: headers.get(_ENTITY_PREFIX + name, "") for name in ("method", "url", "headers", "body")}
    if not all(values.values()):
        raise LoginRefused(
            "invalid token: it has no signed iam:GetRole or iam:GetUser request, which the auth method requires"
        )
    if values["method"] != "POST":
        raise LoginRefused("invalid token: the method of the entity request must be POST")
    body = values["body"]
    expected: dict[str, tuple[str, ...] | None] = {"Action": ("GetRole", "GetUser"), "Version": None}
    action = dict(parse_qsl(body, keep_blank_values=True, max_num_fields=8)).get("Action")
    expected["RoleName" if action == "GetRole" else "UserName"] = None
    _check_form(body, "entity request body", expected)
    inner = _parse_headers(settings, _parse_object(values["headers"].encode(), "entity request headers"))
    _check_signed(settings, inner)
    return _make_request(values["url"], inner, body, settings.iam_endpoint, _IAM_HOST, "entity request URL")


def _parse_object(raw: bytes, description: str) -> dict[str, Any]:
    try:
        value = parse_json(raw)
    except JsonError as error:
        raise LoginRefused(f"invalid token: {description}: {error}") from None
    if not isinstance(value, dict):
        raise LoginRefused(f"invalid token: {description} is not an object")
    return value


def _decode_field(outer: dict[str, Any], name: str) -> bytes:
    value = outer.get(name)
    if not isinstance(value, str):
        raise LoginRefused(f"invalid token: {name} is missing")
    try:
        return decode_base64(value)
    except ValueError:
        raise LoginRefused(f"invalid token: {name} is not base64") from None


def _check_form(body: str, description: str, expected: dict[str, tuple[str, ...] | None]) -> None:
    """Raise LoginRefused unless a form has an action and only expected fields, each once, with an expected value."""
    try:
        fields = parse_qsl(body, keep_blank_values=True, strict_parsing=bool(body), max_num_fields=8)
    except ValueError:
        raise LoginRefused(f"invalid token: {description} error: it is not form-encoded") from None
    seen = set()
    for name, value in fields:
        if name not in expected:
            raise LoginRefused(f'invalid token: {description} error: unexpected field "{name[:50]}"')
        allowed = expected[name]
        if name in seen or (value and allowed is not None and value not in allowed):
            raise LoginRefused(f"invalid token: {description} error: unexpected value {name}=[{value[:50]}]")
        seen.add(name)
    if not dict(fields).get("Action"):
        raise LoginRefused(f'invalid token: {description} error: missing field "Action"')


def _parse_headers(settings: AwsSettings, raw_headers: dict[str, Any]) -> dict[str, str]:
    """Return headers by their names in lower case; each is allowed and has one value."""
    if len(raw_headers) > MAX_HEADERS:
        raise LoginRefused(f"invalid token: it has more than {MAX_HEADERS} headers")
    headers: dict[str, str] = {}
    for name, values in raw_headers.items():
        value = values[0] if isinstance(values, list) and len(values) == 1 else values
        key = name.lower()
        if not isinstance(value, str) or not _HEADER_VALUE.fullmatch(value) or not _HEADER_NAME.fullmatch(name):
            raise LoginRefused("invalid token: a header is malformed or does not have exactly one value")
        if not (key in _ALLOWED_HEADERS or key in settings.allowed_headers or key.startswith(_ENTITY_PREFIX)):
            raise LoginRefused(f"invalid token: header {name} is not allowed")
        if key in headers:
            raise LoginRefused(f"invalid token: header {name} appears twice")
        headers[key] = value
    return headers


def _check_signed(settings: AwsSettings, headers: dict[str, str]) -> None:
    """Raise LoginRefused unless a request has a signature, which covers the server ID if the settings have one."""
    scheme, _, parameters = headers.get("authorization", "").partition(" ")
    parts = dict(part.strip().partition("=")[::2] for part in parameters.split(","))
    if scheme != "AWS4-HMAC-SHA256" or not parts.get("Signature"):
        raise LoginRefused("invalid token: the request has no AWS signature, version 4")
    signed = parts.get("SignedHeaders", "").lower().split(";")
    if settings.server_id and (headers.get(SERVER_ID_HEADER) != settings.server_id or SERVER_ID_HEADER not in signed):
        raise LoginRefused("invalid token: header X-Consul-IAM-ServerID must be signed and have the expected value")


def _make_request(
    url: str, headers: dict[str, str], body: str, endpoint: str, hosts: re.Pattern[str], description: str
) -> HttpRequest:
    """Return a signed request to AWS, or to the endpoint in the settings."""
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise LoginRefused(f"invalid token: {description} is invalid") from None
    if not parts.hostname or parts.query or parts.fragment or "@" in parts.netloc:
        raise LoginRefused(f"invalid token: {description} is invalid")
    if not endpoint:
        if parts.scheme != "https" or port not in (None, 443) or not hosts.fullmatch(parts.hostname):
            raise LoginRefused(f"invalid token: {description} is not an AWS address")
        if parts.path not in ("", "/"):
            raise LoginRefused(f"invalid token: {description} has a path")
    passed_headers = tuple((name, value) for name, value in headers.items() if name not in _DERIVED_HEADERS)
    return HttpRequest("POST", endpoint or url, (("Host", parts.netloc), *passed_headers), body.encode())


def parse_caller(response: HttpResponse) -> Caller:
    """Return the signer from a response of STS. Raises LoginRefused."""
    root = _parse_xml(response, "STS")
    arn, user, account = (_text(root, f"GetCallerIdentityResult/{name}") for name in ("Arn", "UserId", "Account"))
    match = _CALLER_ARN.fullmatch(arn)
    # A role session's ID is the role's ID, a colon, and the session name.
    unique_id = user.partition(":")[0]
    if match is None or match[2] != account or not unique_id:
        raise LoginRefused("STS returned no IAM role or user")
    name = match[4] or match[5]
    kind = "user" if match[3] else "role"
    return Caller(f"arn:{match[1]}:iam::{account}:{kind}/{name}", account, unique_id, name)


def parse_entity(response: HttpResponse) -> Entity:
    """Return a role or user from a response of IAM. Raises LoginRefused."""
    root = _parse_xml(response, "IAM")
    kind = "Role" if root.find("GetRoleResult/Role") is not None else "User"
    element = root.find(f"Get{kind}Result/{kind}")
    if element is None:
        raise LoginRefused("IAM returned no role or user")
    # AWS allows spaces around the key and the value of a tag, and they make it another tag.
    tags = {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in element.findall("Tags/member")}
    return Entity(
        _text(element, "Arn"), _text(element, f"{kind}Id"), _text(element, f"{kind}Name"), _text(element, "Path"), tags
    )


def _parse_xml(response: HttpResponse, service: str) -> ElementTree.Element:
    if response.status != 200:
        raise LoginRefused(f"received error code {response.status} from {service}")
    try:
        text = response.body.decode()
        if "<!DOCTYPE" in text:  # It could define entities that expand without limit.
            raise ValueError
        root = ElementTree.fromstring(text)
    except (ValueError, ElementTree.ParseError):
        raise LoginRefused(f"the response of {service} cannot be read") from None
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root


def _text(element: ElementTree.Element, path: str) -> str:
    return (element.findtext(path) or "").strip()


def to_identity(settings: AwsSettings, caller: Caller, entity: Entity | None) -> Identity:
    """Return the identity of the signer, if it may log in. Raises LoginRefused."""
    arn = caller.arn
    if entity is not None:
        # That request may name any role or user; only the ID ties it to the signer.
        if entity.unique_id != caller.unique_id:
            raise LoginRefused("unique id mismatch in login: the entity request is about another role or user")
        arn = entity.arn
    if not any(_matches_arn(bound, arn) for bound in settings.arns):
        raise LoginRefused(f"IAM principal {arn} is not trusted")
    tags = {tag: entity.tags.get(tag, "") for tag in settings.tags} if entity is not None else {}
    fields = AwsFields(
        entity_name=caller.name,
        entity_id=caller.unique_id,
        account_id=caller.account,
        entity_path=entity.path if entity is not None else "",
        entity_tags=tags,
    )
    variables = {
        "entity_name": fields.entity_name,
        "entity_id": fields.entity_id,
        "account_id": fields.account_id,
    }
    if entity is not None:
        variables["entity_path"] = fields.entity_path
        variables |= {f"entity_tags.{tag}": value for tag, value in tags.items()}
    return Identity(fields, variables)


def _matches_arn(pattern: str, arn: str) -> bool:
    return arn.startswith(pattern.removesuffix(WILDCARD)) if pattern.endswith(WILDCARD) else arn == pattern
