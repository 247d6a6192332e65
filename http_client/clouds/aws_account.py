"""Finds AWS credentials and the region in the same places as AWS's own tools."""

import base64
import configparser
import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from eventloop.open_files import limit_restorer
from http_client.clouds.api_requests import is_local_url, send_request, send_with_retries
from http_client.clouds.errors import CloudError
from model.aws.regions import is_region
from model.aws.signature import Credentials, CredentialScope, sign_request
from model.go.errors import go_text

FORM = "application/x-www-form-urlencoded"
CALLER_QUERY = "Action=GetCallerIdentity&Version=2011-06-15"
PRINTABLE = re.compile(r"[!-~]+")
_CONTAINER_METADATA_URL = "http://169.254.170.2"
_INSTANCE_METADATA_URL = "http://169.254.169.254"
_DEFAULT_SESSION_NAME = "lictor"
TOKEN_TIMEOUT = 2.0
"""Timeout in seconds for an instance metadata token: the service is either local or unreachable from a container."""
PROCESS_TIMEOUT = 60.0
"""Seconds for a `credential_process` to print credentials."""


def find_credentials(env: Mapping[str, str], sts: str) -> Credentials:
    """Return the first credentials found in environment, profile, container or instance. Raises CloudError.

    `sts` is the URL of AWS's token service, for web identity tokens and for roles. If it names no region, requests
    are signed for the one from `find_region`.
    """
    if from_environment := _environment_credentials(env):
        return from_environment
    if env.get("AWS_WEB_IDENTITY_TOKEN_FILE") and env.get("AWS_ROLE_ARN"):
        name = env.get("AWS_ROLE_SESSION_NAME", "")
        return _assume_role_with_web_identity(env["AWS_WEB_IDENTITY_TOKEN_FILE"], env["AWS_ROLE_ARN"], name, sts)
    name = env.get("AWS_PROFILE", "")
    if name and not load_profile(env, name):
        raise CloudError(f"AWS_PROFILE: the AWS config and credentials files have no profile {name!r}")
    return _profile_credentials(env, sts, name or "default", ()) or _metadata_credentials(env)


def _environment_credentials(env: Mapping[str, str]) -> Credentials | None:
    key, secret = env.get("AWS_ACCESS_KEY_ID", ""), env.get("AWS_SECRET_ACCESS_KEY", "")
    return validate_credentials(key, secret, env.get("AWS_SESSION_TOKEN", "")) if key and secret else None


def validate_credentials(key: Any, secret: Any, session: Any) -> Credentials:
    """Return credentials if they are valid header values. Raises CloudError."""
    for part in (key, secret, *([session] if session else [])):
        if not isinstance(part, str) or not PRINTABLE.fullmatch(part):
            raise CloudError("The AWS credentials are malformed")
    return Credentials(key, secret, session or "")


def load_profile(env: Mapping[str, str], name: str) -> dict[str, str]:
    """Return the merged settings of a profile in both of AWS's files; empty when there is none. Raises CloudError."""
    home = Path(env.get("HOME", "/nonexistent"), ".aws")
    settings: dict[str, str] = {}
    for variable, file in (("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")):
        path = Path(env.get(variable) or home / file)
        parser = configparser.RawConfigParser(strict=False)
        try:
            parser.read_string(path.read_text())
        except OSError:
            continue
        except (configparser.Error, ValueError):
            raise CloudError(f"Error reading {path}: it is not a valid AWS config or credentials file") from None
        for section in (f"profile {name}", name):
            if parser.has_section(section):
                if parser.has_option(section, "aws_access_key_id"):
                    settings.pop("aws_session_token", None)  # It belongs to the other file's key.
                settings |= {key: _unwrap(value) for key, value in parser.items(section)}
                break
    return settings


def _unwrap(value: str) -> str:
    """Return a single word without its quotes and its comment; other values, such as commands, stay as they are."""
    match = re.fullmatch(r'("?)([^\s"]+)\1(?:\s+[#;].*)?', value)
    return match[2] if match else value


def find_region(env: Mapping[str, str]) -> str:
    """Return the region from the environment or profile; "" if there is none. Raises CloudError."""
    region = env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION")
    return region or load_profile(env, env.get("AWS_PROFILE") or "default").get("region") or ""


def _profile_credentials(env: Mapping[str, str], sts: str, name: str, visited: tuple[str, ...]) -> Credentials | None:
    """Return the credentials of a profile or its source; None if it has none. Raises CloudError.

    `visited` are the profiles that have led to this one.
    """
    settings = load_profile(env, name)
    role = settings.get("role_arn")
    if role and name not in visited:
        session = settings.get("role_session_name", "")
        if settings.get("web_identity_token_file"):
            return _assume_role_with_web_identity(settings["web_identity_token_file"], role, session, sts)
        if settings.get("mfa_serial"):
            raise CloudError(f"AWS profile {name}: roles that require an MFA code are not supported")
        caller = _source_credentials(env, sts, name, settings, (*visited, name))
        return assume_role(caller, settings, sts, find_region(env))
    if settings.get("aws_access_key_id") and settings.get("aws_secret_access_key"):
        return validate_credentials(
            settings["aws_access_key_id"], settings["aws_secret_access_key"], settings.get("aws_session_token", "")
        )
    if settings.get("credential_process"):
        return _run_credential_process(settings["credential_process"])
    if settings.get("sso_session") or settings.get("sso_start_url"):
        raise CloudError(
            f"AWS profile {name}: it needs an interactive login; use `aws configure export-credentials` to get keys"
        )
    return None


def _source_credentials(
    env: Mapping[str, str], sts: str, name: str, settings: Mapping[str, str], visited: tuple[str, ...]
) -> Credentials:
    """Return the credentials with which a profile assumes its role. Raises CloudError."""
    if source := settings.get("source_profile"):
        source_credentials = _profile_credentials(env, sts, source, visited)
    elif settings.get("credential_source") == "Environment":
        source_credentials = _environment_credentials(env)
    elif settings.get("credential_source") in ("Ec2InstanceMetadata", "EcsContainer"):
        return _metadata_credentials(env)
    elif not settings.get("credential_source"):  # The profile's own keys.
        source_credentials = _profile_credentials(env, sts, name, visited)
    else:
        source_credentials = None
    if source_credentials is None:
        raise CloudError(f"AWS profile {name}: source_profile or credential_source must lead to credentials")
    return source_credentials


def assume_role(caller: Credentials, settings: Mapping[str, str], url: str, region: str) -> Credentials:
    """Return the credentials of an assumed role; `region` is used if `url` names none. Raises CloudError."""
    fields = {
        "Action": "AssumeRole",
        "RoleArn": settings["role_arn"],
        "RoleSessionName": settings.get("role_session_name") or _DEFAULT_SESSION_NAME,
        "Version": "2011-06-15",
        **({"ExternalId": settings["external_id"]} if settings.get("external_id") else {}),
    }
    body, timestamp = urlencode(fields).encode(), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = CredentialScope("sts", sts_region(url, region))
    headers = sign_request(caller, scope, "POST", url, {"Content-Type": FORM}, body, timestamp)
    return _parse_sts_response(send_with_retries(url, headers, body))


def encode_caller_request(url: str, signed_headers: Mapping[str, str]) -> dict[str, str]:
    """Return a signed `CALLER_QUERY` as the fields of a login, which lictor and Vault pass on to AWS. Pure."""
    parts = {"url": url, "body": CALLER_QUERY, "headers": encode_headers(signed_headers)}
    encoded = {f"iam_request_{name}": base64.b64encode(text.encode()).decode() for name, text in parts.items()}
    return {"iam_http_request_method": "POST", **encoded}


def encode_headers(headers: Mapping[str, str]) -> str:
    """Return headers as JSON in Go's form, without the host, which follows from the URL. Pure."""
    return json.dumps({name: [value] for name, value in headers.items() if name != "Host"}, separators=(",", ":"))


def sts_region(url: str, configured: str) -> str:
    """Return the region for which an STS endpoint accepts signatures: its own, if its host name contains one. Pure."""
    host = (urlsplit(url).hostname or "").rstrip(".")
    if host == "sts.amazonaws.com":
        return "us-east-1"
    return next(filter(is_region, host.split(".")[1:]), configured or "us-east-1")


def _run_credential_process(command: str) -> Credentials:
    """Return the output of a profile's `credential_process`. Raises CloudError."""
    try:
        words = shlex.split(command)
        if len(words) == 1 and shutil.which(words[0]) is None:  # The whole command is in quotes.
            words = shlex.split(words[0]) or words
        result = subprocess.run(
            words,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=PROCESS_TIMEOUT,
            check=False,
            preexec_fn=limit_restorer(),
        )
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        reason = "timeout" if isinstance(error, subprocess.TimeoutExpired) else go_text(error, "run")
        raise CloudError(f"AWS's credential_process failed: {reason}") from None
    if result.returncode:
        raise CloudError(f"AWS's credential_process failed: exit status {result.returncode}")
    return _parse_credentials(result.stdout, "SessionToken")


def _assume_role_with_web_identity(file: str, role: str, session: str, url: str) -> Credentials:
    """Exchange a web identity token, such as that of a Kubernetes Pod, for credentials. Raises CloudError."""
    fields = {
        "Action": "AssumeRoleWithWebIdentity",
        "RoleArn": role,
        "RoleSessionName": session or _DEFAULT_SESSION_NAME,
        "Version": "2011-06-15",
        "WebIdentityToken": _read_file("AWS_WEB_IDENTITY_TOKEN_FILE", file),
    }
    return _parse_sts_response(send_with_retries(url, {"Content-Type": FORM}, urlencode(fields).encode()))


def _parse_sts_response(body: bytes) -> Credentials:
    """Return the credentials in a response of STS. Raises CloudError."""
    text = body.decode("utf-8", "replace")
    names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    matches = [re.search(f"<{name}>\\s*([!-;=-~]+)\\s*</{name}>", text) for name in names]
    return validate_credentials(*(match[1] if match else None for match in matches))


def _read_file(variable: str, file: str) -> str:
    try:
        return Path(file).read_text().strip()
    except (OSError, ValueError) as error:
        raise CloudError(f"Error reading {variable}: {go_text(error)}") from None


def _metadata_credentials(env: Mapping[str, str]) -> Credentials:
    """Return the credentials of the container's or the instance's metadata service. Raises CloudError."""
    url, headers = env.get("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""), {}
    if env.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"):
        url = f"{_CONTAINER_METADATA_URL}/{env['AWS_CONTAINER_CREDENTIALS_RELATIVE_URI'].lstrip('/')}"
    if url:
        if not url.startswith("https://") and not is_local_url(url):
            raise CloudError("Invalid AWS_CONTAINER_CREDENTIALS_FULL_URI: it must be https or point to this machine")
        token = env.get("AWS_CONTAINER_AUTHORIZATION_TOKEN", "")
        if file := env.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"):
            token = _read_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file)
        if token:
            headers["Authorization"] = token
        return _parse_credentials(send_with_retries(url, headers))
    if env.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise CloudError("No AWS credentials found")
    try:
        base_path = "iam/security-credentials/"
        role = fetch_instance_metadata(env, base_path).split("\n")[0].strip()
        return _parse_credentials(fetch_instance_metadata(env, base_path + quote(role, safe="")).encode())
    except (CloudError, ValueError) as error:
        raise CloudError(
            f"No AWS credentials found; the last attempt was the machine's metadata service: {error}"
        ) from None


def fetch_instance_metadata(env: Mapping[str, str], path: str) -> str:
    """Return an item of the instance metadata. Raises CloudError, ValueError."""
    base = (env.get("AWS_EC2_METADATA_SERVICE_ENDPOINT") or _INSTANCE_METADATA_URL).rstrip("/")
    lifetime = {"X-aws-ec2-metadata-token-ttl-seconds": "60"}
    headers = {}
    try:
        token = send_request(f"{base}/latest/api/token", lifetime, method="PUT", timeout=TOKEN_TIMEOUT)
        headers["X-aws-ec2-metadata-token"] = token.decode("ascii")
    except CloudError as error:
        # The response may not reach a container, and emulators may lack tokens. IMDSv1 works without them.
        if env.get("AWS_EC2_METADATA_V1_DISABLED", "").lower() == "true" or getattr(error, "status", 0) == 400:
            raise
    return send_with_retries(f"{base}/latest/meta-data/{path}", headers).decode()


def _parse_credentials(body: bytes, session_field: str = "Token") -> Credentials:
    """Parse the JSON of a metadata service or a credential process, which names the session token differently."""
    try:
        document = json.loads(body)
        session = document.get(session_field) or document.get("Token")
        return validate_credentials(document["AccessKeyId"], document["SecretAccessKey"], session)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise CloudError("The response with AWS credentials is malformed") from None
