"""Finds Google's application default credentials, and trades them for an access token."""

import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from http_client.clouds.api_requests import request_json, send_request
from http_client.clouds.errors import CloudError
from model.go.errors import go_text

PLATFORM_SCOPE = "https://www.googleapis.com/auth/cloud-platform"
_IAM_URL = "https://iamcredentials.googleapis.com/v1"
_FORM_HEADERS = {"Content-Type": "application/x-www-form-urlencoded"}
_METADATA_HEADERS = {"Metadata-Flavor": "Google"}


def find_project(env: Mapping[str, str]) -> str:
    """Return the project of this instance. Raises CloudError."""
    return send_request(f"{_metadata_url(env)}/project/project-id", _METADATA_HEADERS).decode().strip()


def request_instance_jwt(audience: str, env: Mapping[str, str]) -> str:
    """Return a JWT that identifies this instance. Raises CloudError."""
    query = urlencode({"audience": audience, "format": "full"})
    url = f"{_metadata_url(env)}/instance/service-accounts/default/identity?{query}"
    return send_request(url, _METADATA_HEADERS).decode().strip()


def sign_jwt(account: str, claims: Mapping[str, Any], env: Mapping[str, str]) -> str:
    """Have Google sign claims with the key of a service account, named by its e-mail address. Raises CloudError."""
    url = f"{_IAM_URL}/projects/-/serviceAccounts/{quote(account, safe='@')}:signJwt"
    headers = {"Authorization": f"Bearer {request_token(PLATFORM_SCOPE, env)}", "Content-Type": "application/json"}
    return str(request_json(url, headers, json.dumps({"payload": json.dumps(claims)}).encode()).get("signedJwt", ""))


def _metadata_url(env: Mapping[str, str]) -> str:
    return f"http://{env.get('GCE_METADATA_HOST') or 'metadata.google.internal'}/computeMetadata/v1"


def request_token(scope: str, env: Mapping[str, str], credentials_file: str = "") -> str:
    """Return an access token, from a credentials file or else from the instance. Raises CloudError."""
    given_path = credentials_file or env.get("GOOGLE_APPLICATION_CREDENTIALS")
    default_path = Path(env.get("HOME") or "/nonexistent", ".config/gcloud/application_default_credentials.json")
    try:
        if not given_path and not default_path.exists():
            url = f"{_metadata_url(env)}/instance/service-accounts/default/token"
            return str(request_json(url, _METADATA_HEADERS)["access_token"])
        account = json.loads(Path(given_path or default_path).read_text())
        url = str(account.get("token_uri") or "https://oauth2.googleapis.com/token")
        if account["type"] == "external_account":
            return _exchange_token(account, scope)
        if account["type"] == "service_account":
            grant_type = "urn:ietf:params:oauth:grant-type:jwt-bearer"
            fields = {"grant_type": grant_type, "assertion": _sign_assertion(account, url, scope)}
        elif "refresh_token" in account:
            fields = {"grant_type": "refresh_token"}
            fields |= {name: str(account[name]) for name in ("client_id", "client_secret", "refresh_token")}
        else:
            raise CloudError(
                f"Google credentials of the type {account['type']!r} without a refresh_token are not supported"
            )
        return str(request_json(url, _FORM_HEADERS, urlencode(fields).encode())["access_token"])
    except OSError as error:
        raise CloudError(f"cannot read the Google credentials: {go_text(error)}") from None
    except (KeyError, TypeError, AttributeError, ValueError):
        raise CloudError("the Google credentials are malformed") from None


def _exchange_token(account: Mapping[str, Any], scope: str) -> str:
    """Exchange a token of another system (Workload Identity Federation). Raises KeyError, TypeError, OSError."""
    source = account["credential_source"]
    if source.get("environment_id"):  # Its `url` is AWS's metadata service, which returns no token.
        raise CloudError(
            "Google credentials that are federated from AWS are not supported "
            f"(credential_source.environment_id is {source['environment_id']!r})"
        )
    if "file" in source:
        subject_token = Path(str(source["file"])).read_text()
    elif "url" in source:
        subject_token = send_request(str(source["url"]), source.get("headers") or {}).decode()
    else:
        raise CloudError("the Google credentials are of a kind that is not supported: their source must be file or url")
    token_format = source.get("format") or {}
    if token_format.get("type") == "json":
        subject_token = str(json.loads(subject_token)[token_format["subject_token_field_name"]])
    fields = {
        "grant_type": "urn:ietf:params:oauth:grant-type:token-exchange",
        "requested_token_type": "urn:ietf:params:oauth:token-type:access_token",
        "audience": str(account["audience"]),
        "scope": PLATFORM_SCOPE,
        "subject_token_type": str(account["subject_token_type"]),
        "subject_token": subject_token.strip(),
    }
    token = str(request_json(str(account["token_url"]), _FORM_HEADERS, urlencode(fields).encode())["access_token"])
    url = account.get("service_account_impersonation_url")
    if not url:
        return token
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    return str(request_json(str(url), headers, json.dumps({"scope": [scope]}).encode())["accessToken"])


def _sign_assertion(account: Mapping[str, Any], audience: str, scope: str) -> str:
    """Return the signed JWT with which a service account requests a token."""
    from base64 import urlsafe_b64encode

    from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    def encode_base64(data: bytes) -> str:
        return urlsafe_b64encode(data).decode().rstrip("=")

    now = int(time.time())
    claims = {"iss": account["client_email"], "scope": scope, "aud": audience, "iat": now, "exp": now + 3600}
    payload = ".".join(encode_base64(json.dumps(part).encode()) for part in ({"alg": "RS256", "typ": "JWT"}, claims))
    key = load_pem_private_key(str(account["private_key"]).encode(), None)
    if not isinstance(key, RSAPrivateKey):
        raise ValueError("not an RSA key")
    return f"{payload}.{encode_base64(key.sign(payload.encode(), PKCS1v15(), SHA256()))}"
