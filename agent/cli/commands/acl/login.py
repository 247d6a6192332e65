"""`login` and `logout`: exchange credentials of other systems for tokens."""

import contextlib
import os
import sys
from pathlib import Path
from typing import Any

from agent.cli.client import create_anonymous_client, create_client, find_token_file, read_bearer_token
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from agent.cli.output_files import write_files
from http_client.api.protocol import ApiError
from model.go.booleans import BOOLEANS, TRUE
from model.go.errors import go_text

LOGOUT_SUFFIX = ".oidc-logout"
"""Appended to the token file's name to name the file with the OpenID provider's logout URL."""


def login(flags: Flags) -> int:
    """Exchange a credential for a token, which is written to a file."""
    limit_arguments(flags)
    for name in ("method", "token-sink-file"):
        if not flags[name]:
            return fail(f"Missing required '-{name}' flag")
    token = _log_in_by_browser(flags) if flags["type"] == "oidc" else _log_in_by_credential(flags)
    sink = flags["token-sink-file"]
    files: dict[Path, bytes | None] = {Path(sink): token["SecretID"].encode()}
    if (url := token.get("IDPLogoutURL")) or os.path.exists(sink + LOGOUT_SUFFIX):  # Removes an earlier login's URL.
        files[Path(sink + LOGOUT_SUFFIX)] = url.encode() if url else None
    try:
        write_files(files, 0o600, make_directories=True)
    except OSError as error:
        return fail(f"Error writing token to file sink: {go_text(error)}")
    return 0


def _log_in_by_browser(flags: Flags) -> Any:
    from agent.cli.commands.acl.oidc import log_in

    if flags["bearer-token-file"] or flags["aws-auto-bearer-token"]:
        raise CommandError("Cannot use a bearer token with -type=oidc, which uses a browser to log in")
    return log_in(flags)


def _log_in_by_credential(flags: Flags) -> Any:
    body = {"AuthMethod": flags["method"], "BearerToken": _read_credential(flags), "Meta": flags["meta"]}
    return create_anonymous_client(flags).call("POST", "/v1/acl/login", body=body)


def _read_credential(flags: Flags) -> str:
    """Return the bearer token for the auth method. Raises CommandError."""
    from agent.cli.commands.acl.aws_login import FLAGS, create_bearer_token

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


def logout(flags: Flags) -> int:
    """Destroy the current token, and show where to log out at its OpenID provider."""
    limit_arguments(flags)
    api, opens_browser = create_client(flags), _opens_browser(flags)
    try:
        api.call("POST", "/v1/acl/logout")
    except ApiError as error:
        if error.status in (401, 403):  # The session at the provider outlives a token that has expired.
            _log_out_at_provider(find_token_file(flags.values), opens_browser)
        raise
    _log_out_at_provider(find_token_file(flags.values), opens_browser)
    return 0


def _opens_browser(flags: Flags) -> bool:
    if flags["open-browser"] is not None:
        return bool(flags["open-browser"])
    value = os.environ.get("CONSUL_LOGOUT_OPEN_BROWSER", "")
    if value and value not in BOOLEANS:
        raise CommandError(f"Invalid CONSUL_LOGOUT_OPEN_BROWSER {value!r}: it must be true or false")
    return value in TRUE


def _log_out_at_provider(token_file: str, opens_browser: bool) -> None:
    """Print and delete the logout URL that a login saved next to the token file, if any. Raises CommandError."""
    if not token_file:
        return
    file = Path(token_file + LOGOUT_SUFFIX)
    try:
        url = file.read_text(errors="replace").strip()
    except FileNotFoundError:
        return
    except OSError as error:
        raise CommandError(f"Error reading the identity provider logout URL: {go_text(error)}") from None
    if not url.startswith("https://") or not url.isprintable():
        raise CommandError(f"Error reading the identity provider logout URL: {file} contains no https URL")
    print(f"To also end your identity provider session, open the following URL in a browser:\n    {url}", flush=True)
    with contextlib.suppress(OSError):  # The directory may be read-only.
        file.unlink()
    if opens_browser:
        from agent.cli.commands.acl.oidc import open_browser

        if open_browser(url):
            print("Opened the identity provider logout URL in your default browser.")
        else:
            print("Could not open a browser.", file=sys.stderr)
