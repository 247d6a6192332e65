"""Replaces the token of a running Envoy when its agent refuses it; see `docs/decisions/token-renewal.md`.

A shell waits beside Envoy. After a refusal it repeats the command that started Envoy, with `VARIABLE` set. That command
then calls `serve_renewal` instead of starting another Envoy.
"""

import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from agent.cli.commands.connect.service_token import TokenUse
from agent.cli.errors import CommandError
from eventloop.backoff import login_backoff
from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.api.protocol import ApiError
from mesh.envoy.bootstrap.config import TEMPLATE_SETTING, Bootstrap
from mesh.envoy.bootstrap.token_filter import MAX_TOKEN_BYTES, TokenChannel
from mesh.envoy.versions import TOKEN_RENEWAL
from model.go.errors import go_text
from model.operating_system import open_anonymous_file

VARIABLE = "LICTOR_TOKEN_RENEWAL"
"""A `Renewal` as JSON. After an upgrade, it comes from an older release."""
SETTLING_TIME = 4.0
"""Seconds in which Envoy has reconnected with a new token. Refusals during this time may be about the old one."""
QUIET_TIME = 15.0
"""Seconds without a refusal after which the command exits, and leaves the waiting to the shell."""
_FLUSH_OPTION = "--file-flush-min-size-kb"
_SHELL = "/bin/sh"
_SCRIPT = 'trap "" HUP USR1; while read -r refusal; do "$@" || sleep 10; done'
"""Envoy outlives these signals, which may be sent to all processes of its group or unit."""


class Renewal(NamedTuple):
    """What the repeated command must know of the first one."""

    token_file: int
    """The descriptor from which Envoy reads its token."""
    use: TokenUse


def with_renewal(settings: Bootstrap, words: list[str], use: TokenUse = TokenUse()) -> Bootstrap:
    """Start the shell that repeats the command `words`, and return the settings for the Envoy that this process execs.

    They are unchanged if that Envoy cannot change its token. Raises CommandError.
    """
    is_supported = settings.release is not None and settings.release >= TOKEN_RENEWAL and os.access(_SHELL, os.X_OK)
    if not is_supported or not settings.token or settings.settings.get(TEMPLATE_SETTING):
        return settings
    try:
        return settings._replace(token_channel=_start_shell(settings.token, words, use))
    except OSError as error:
        raise CommandError(f"Couldn't run {_SHELL}, which renews Envoy's token: {go_text(error)}") from None


def flush_options(settings: Bootstrap, words: Sequence[str]) -> list[str]:
    """Return the options with which Envoy writes its access logs at once: the token's filter skips the last flush."""
    is_chosen = any(word.startswith(_FLUSH_OPTION) for word in words)
    return [] if settings.token_channel is None or is_chosen else [_FLUSH_OPTION, "0"]


def _start_shell(token: str, words: list[str], use: TokenUse) -> TokenChannel:
    with open_anonymous_file(f"{token}\n".encode()) as file:
        token_file = os.dup(file.fileno())
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    subprocess.Popen(
        [_SHELL, "-c", _SCRIPT, "lictor-token-renewal", *compose_command(COMMAND_LINE, *words)],
        stdin=reader,
        stdout=subprocess.DEVNULL,
        pass_fds=[token_file],
        env={**os.environ, VARIABLE: json.dumps(Renewal(token_file, use))},
    )
    os.close(reader)
    for descriptor in (token_file, writer):
        os.set_inheritable(descriptor, True)
    return TokenChannel(token_file, writer)


def find_renewal() -> Renewal | None:
    """Return the renewal that this process was started for; None in a command that a user has started."""
    if VARIABLE not in os.environ:
        return None
    token_file, use = json.loads(os.environ[VARIABLE])
    return Renewal(token_file, TokenUse(*use))


def serve_renewal(renewal: Renewal, renew: Callable[[str], str]) -> int:
    """Renew the token until the refusals on the standard input stop, or Envoy exits; returns the exit code.

    `renew` gets the refused token, and returns the one to use. It may raise ApiError and CommandError.
    """
    backoff, last_message = login_backoff(), ""
    try:
        _count_refusals(backoff.next_delay())  # After a restore, thousands of Envoys are refused at once.
        while True:
            message = _replace_token(renewal.token_file, renew)
            if message != last_message:
                last_message = message
                print(f"lictor: Envoy's token was refused: {message}", file=sys.stderr, flush=True)
            _count_refusals(max(backoff.next_delay(), SETTLING_TIME))
            if not _count_refusals(QUIET_TIME, at_most=1):
                return 0
    except EOFError:
        return 0


def _replace_token(token_file: int, renew: Callable[[str], str]) -> str:
    """Return what has happened, for the log."""
    refused = os.pread(token_file, MAX_TOKEN_BYTES, 0).decode().partition("\n")[0]
    try:
        token = renew(refused)
    except (ApiError, CommandError) as error:
        return f"cannot get another one: {error}"
    if token in ("", refused):
        return "it keeps that one, which is valid or has no replacement"
    os.pwrite(token_file, f"{token}\n".encode(), 0)
    return "it has a new one now"


def _count_refusals(seconds: float, at_most: int = sys.maxsize) -> int:
    """Read refusals for `seconds`, or until there were `at_most`. Raises EOFError when Envoy has exited."""
    count, deadline = 0, time.monotonic() + seconds
    while count < at_most and select.select([sys.stdin], [], [], max(0.0, deadline - time.monotonic()))[0]:
        if not (refusals := os.read(sys.stdin.fileno(), 4096)):
            raise EOFError
        count += len(refusals)
    return count
