"""Signature Version 4 for requests to AWS, which authenticates the sender without revealing the secret.

Source: https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html; its example
signature is used as a test.
"""

import hashlib
import hmac
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, urlsplit

_ALGORITHM = "AWS4-HMAC-SHA256"


class Credentials(NamedTuple):
    """An access key, its secret, and the session that they belong to ("" for none)."""

    key: str
    secret: str
    session: str = ""


class CredentialScope(NamedTuple):
    """The scope of a signature: the service's short name, and a region."""

    service: str
    region: str


def sign_request(
    credentials: Credentials,
    scope: CredentialScope,
    method: str,
    url: str,
    headers: Mapping[str, str],
    body: bytes,
    when: str,
    body_hash: str = "",
) -> dict[str, str]:
    """Return the headers of a request, including its signature.

    `when` is a UTC timestamp such as 20150830T123600Z; AWS accepts it for a few minutes. `body_hash` is the hexadecimal
    hash of a body that is not in memory. Raises ValueError for an invalid URL.
    """
    parts = urlsplit(url)
    signed_headers = {**headers, "Host": parts.netloc, "X-Amz-Date": when}
    if credentials.session:
        signed_headers["X-Amz-Security-Token"] = credentials.session
    lines = {name.lower(): " ".join(value.split()) for name, value in signed_headers.items()}
    signed_names = ";".join(sorted(lines))
    query = "&".join(
        f"{quote(name, safe='-_.~')}={quote(value, safe='-_.~')}"
        for name, value in sorted(parse_qsl(parts.query, keep_blank_values=True))
    )
    canonical = "\n".join(
        (
            method,
            quote(parts.path or "/", safe="/-_.~%"),
            query,
            *(f"{name}:{lines[name]}" for name in sorted(lines)),
            "",
            signed_names,
            body_hash or hashlib.sha256(body).hexdigest(),
        )
    )
    day = when[:8]
    credential_scope = f"{day}/{scope.region}/{scope.service}/aws4_request"
    string_to_sign = "\n".join((_ALGORITHM, when, credential_scope, hashlib.sha256(canonical.encode()).hexdigest()))
    key = f"AWS4{credentials.secret}".encode()
    for part in (day, scope.region, scope.service, "aws4_request"):
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()
    signature = hmac.new(key, string_to_sign.encode(), hashlib.sha256).hexdigest()
    signed_headers["Authorization"] = (
        f"{_ALGORITHM} Credential={credentials.key}/{credential_scope}, SignedHeaders={signed_names}, "
        f"Signature={signature}"
    )
    return signed_headers
