"""`login` and `logout`: exchange credentials of other systems for tokens."""

from pathlib import Path
from typing import Any

from agent.cli.client import ApiClient, CommandError
from agent.cli.flags import Flags, check_argument_count, fail
from model.durable import write_atomically
from model.goerrors import go_text

MAX_CREDENTIAL = 1 << 20
TYPES = ("", "jwt", "kubernetes", "aws-iam", "aws", "oidc")
"""The valid values of -type."""


def login(flags: Flags) -> int:
    """Exchange a credential for a token, which is written to a file."""
    problem = check_argument_count(flags)
    if problem:
        return fail(problem)
    if flags["type"] not in TYPES:
        return fail(f"Invalid -type {flags['type']!r}: known are {', '.join(TYPES[1:])}")
    for name in ("method", "token-sink-file"):
        if not flags[name]:
            return fail(f"Missing required '-{name}' flag")
    token = _log_in_by_browser(flags) if flags["type"] == "oidc" else _log_in_by_credential(flags)
    sink = Path(flags["token-sink-file"])
    try:
        _write_secret(sink, token["SecretID"])
    except OSError as error:
        return fail(f"Error writing token to file sink: {go_text(error)}")
    return 0


def _log_in_by_browser(flags: Flags) -> Any:
    from agent.cli.oidc import log_in

    if flags["bearer-token-file"] or flags["aws-auto-bearer-token"]:
        raise CommandError("Cannot use a bearer token with -type=oidc, which logs in in a browser")
    return log_in(flags)


def _log_in_by_credential(flags: Flags) -> Any:
    body = {"AuthMethod": flags["method"], "BearerToken": _read_credential(flags), "Meta": flags["meta"]}
    return ApiClient(flags).call("POST", "/v1/acl/login", body=body)


def _read_credential(flags: Flags) -> str:
    """Return the bearer token for the auth method. Raises Problem."""
    from agent.cli.aws_login import FLAGS, create_bearer_token

    file = flags["bearer-token-file"]
    if flags["aws-auto-bearer-token"]:
        if file:
            raise CommandError("Cannot use '-bearer-token-file' flag with '-aws-auto-bearer-token'")
        return create_bearer_token(flags)
    if any(flags[name] for name in FLAGS):
        raise CommandError("Missing '-aws-auto-bearer-token' flag")
    if not file:
        raise CommandError("Missing required '-bearer-token-file' flag")
    return read_bearer_token(file)


def read_bearer_token(file: str) -> str:
    """Return the credential in a file. Raises CommandError."""
    try:
        token = Path(file).read_bytes()[:MAX_CREDENTIAL].decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        raise CommandError(f"Error reading bearer token file: {go_text(error)}") from None
    if not token:
        raise CommandError(f"No bearer token found in {file}")
    return token


def _write_secret(path: Path, text: str) -> None:
    """Write a secret atomically to a file that only its owner can read. Raises OSError."""
    write_atomically(path, text.encode())


def logout(flags: Flags) -> int:
    """Destroy the current token."""
    problem = check_argument_count(flags)
    if problem:
        return fail(problem)
    ApiClient(flags).call("POST", "/v1/acl/logout")
    return 0
