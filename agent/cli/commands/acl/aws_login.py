"""`login -aws-auto-bearer-token`: creates a bearer token from signed AWS requests."""

import json
import os
import re
import time
from collections.abc import Mapping
from urllib.parse import urlencode

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.clouds import aws_account
from http_client.clouds.api_requests import send_with_retries
from http_client.clouds.aws_account import FORM, encode_headers
from http_client.clouds.errors import CloudError
from model.aws.regions import is_region, region_domain
from model.aws.signature import Credentials, CredentialScope, sign_request

FLAGS = (
    "aws-access-key-id",
    "aws-include-entity",
    "aws-region",
    "aws-secret-access-key",
    "aws-server-id-header-value",
    "aws-session-token",
    "aws-sts-endpoint",
)
"""The flags that require -aws-auto-bearer-token."""
_BODY = aws_account.CALLER_QUERY.encode()
_SERVER_ID = "X-Consul-Iam-Serverid"  # In Go's canonical form, for servers that compare exactly.
_ARN = re.compile(
    r"<Arn>\s*arn:[a-z-]+:(?:iam|sts)::\d+:(?:(user)/(?:[!-~]*/)?|assumed-role/)([A-Za-z0-9+=,.@_-]+)(?:/[^<]*)?\s*</Arn>",
    re.ASCII,
)


def create_bearer_token(flags: Flags, environment: Mapping[str, str] | None = None) -> str:
    """Create the bearer token for an auth method of type aws-iam. Raises CommandError."""
    env = os.environ if environment is None else environment
    aws_credentials = select_credentials(flags, env)
    region, url = _select_endpoint(flags, env)
    timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"Content-Type": FORM}
    server_id = flags["aws-server-id-header-value"]
    if server_id:
        if not (server_id.isascii() and server_id.isprintable()):
            raise CommandError("Invalid -aws-server-id-header-value: it must contain only printable ASCII")
        headers[_SERVER_ID] = server_id
    scope = CredentialScope("sts", region)
    if flags["aws-include-entity"]:
        signed_headers = sign_request(aws_credentials, scope, "POST", url, headers, _BODY, timestamp)
        headers |= _entity_headers(aws_credentials, region, server_id, _fetch_identity(url, signed_headers), timestamp)
    signed_headers = sign_request(aws_credentials, scope, "POST", url, headers, _BODY, timestamp)
    return json.dumps(aws_account.encode_caller_request(url, signed_headers))


def _select_endpoint(flags: Flags, env: Mapping[str, str]) -> tuple[str, str]:
    """Return the region for signatures, and the URL of STS. Raises CommandError."""
    region, url = flags["aws-region"] or aws_account.find_region(env) or "us-east-1", flags["aws-sts-endpoint"]
    if region == "aws-global":
        region, url = "us-east-1", url or "https://sts.amazonaws.com/"
    if not url and not is_region(region):
        raise CommandError(f"Invalid AWS region {region!r}")
    url = url or f"https://sts.{region}.{region_domain(region)}/"
    if "://" not in url:
        url = f"https://{url}"
    if not url.lower().startswith(("https://", "http://")):
        raise CommandError("Invalid -aws-sts-endpoint: it must be an http or https URL")
    return region, url


def _entity_headers(
    aws_credentials: Credentials, region: str, server_id: str, caller: tuple[str, str], timestamp: str
) -> dict[str, str]:
    """Return a signed request for the role or user itself, as headers of the main request."""
    kind, name = caller
    action, field = ("GetUser", "UserName") if kind == "user" else ("GetRole", "RoleName")
    body = urlencode({"Action": action, field: name, "Version": "2010-05-08"})
    # IAM is global in each partition, with a fixed region for signatures.
    url, signing_region = "https://iam.amazonaws.com/", "us-east-1"
    if region.startswith("cn-"):
        url, signing_region = "https://iam.cn-north-1.amazonaws.com.cn/", "cn-north-1"
    elif region.startswith("us-gov-"):
        url, signing_region = "https://iam.us-gov.amazonaws.com/", "us-gov-west-1"
    headers = {"Content-Type": FORM, **({_SERVER_ID: server_id} if server_id else {})}
    signed_headers = sign_request(
        aws_credentials, CredentialScope("iam", signing_region), "POST", url, headers, body.encode(), timestamp
    )
    values = {"Method": "POST", "Url": url, "Headers": encode_headers(signed_headers), "Body": body}
    return {f"X-Consul-Iam-Getentity-{name}": value for name, value in values.items()}


def _fetch_identity(url: str, headers: dict[str, str]) -> tuple[str, str]:
    """Query AWS for the owner of the credentials: "user" or "role", and its name. Raises CommandError."""
    try:
        response = send_with_retries(url, headers, _BODY)
    except CloudError as error:
        raise CommandError(str(error)) from None
    match = _ARN.search(response.decode("utf-8", "replace"))
    if match is None:
        raise CommandError(f"Error querying {url}: the response contains no IAM role or user")
    return "user" if match[1] else "role", match[2]


# Credentials


def select_credentials(flags: Flags, env: Mapping[str, str]) -> Credentials:
    """Return the credentials in the flags, or those that AWS's own tools would use. Raises CommandError."""
    key, secret, session = flags["aws-access-key-id"], flags["aws-secret-access-key"], flags["aws-session-token"]
    try:
        if key or secret or session:
            if not (key and secret):
                raise CommandError("Flags -aws-access-key-id and -aws-secret-access-key must be set together")
            return aws_account.validate_credentials(key, secret, session)
        region, url = _select_endpoint(flags, env)
        return aws_account.find_credentials({**env, "AWS_REGION": region}, url)
    except CloudError as error:
        raise CommandError(str(error)) from None
