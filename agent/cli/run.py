"""Finds the command in the arguments, parses its flags, runs it, and converts errors to texts and exit codes."""

import contextlib
import importlib
import os
import sys
from collections.abc import Callable
from itertools import dropwhile

from agent.cli import help as texts
from agent.cli.command import Command
from agent.cli.commands import COMMANDS, GROUPS, list_subcommands
from agent.cli.errors import UNKNOWN_COMMAND, CommandError
from agent.cli.flags import HELP, Flags, UsageError, check_format, parse
from agent.cli.output import fail
from agent.cli.terminal import escape_output
from model.go.errors import go_text

VERSION_FLAGS = ("-v", "-version", "--version")
HELP_FLAGS = tuple(dashes + name for name in HELP for dashes in ("-", "--"))
_UNESCAPED = ("agent", "demo")
"""The agent's log escapes its own lines, and the demo prints colours."""
_LATE_FORMAT_CHECK = ("acl policy create", "acl role create")
"""As in Consul, these create the object even if -format is invalid."""
_OWN_ACL_NOTES = ("check", "explain")
"""These commands report in their findings what ACLs hide."""
_PROXIES = ("connect envoy", "connect proxy", "connect redirect-traffic")
"""These commands look one service up in a list, so hidden rows matter only if they fail."""
_NO_NAMESPACES = "Namespaces are a Consul Enterprise feature"
"""The API keeps Consul's refusal, which clients look for."""
TRACEBACK_VARIABLE = "LICTOR_TRACEBACK"
"""The environment variable that enables tracebacks of internal errors."""


def run(words: list[str]) -> int:
    """Run a command; returns its exit code."""
    words = list(dropwhile(lambda word: not word, words))  # Such as an empty "$OPTIONS".
    if words and words[0] in VERSION_FLAGS:
        words = ["version", *words[1:]]
    if words and words[0] in (*HELP_FLAGS, "help") and find_command(words[1:])[0]:
        words = [*words[1:], "-h"]
    if not words or words[0] in (*HELP_FLAGS, "help"):
        is_requested = bool(words) and words[0] != "help"
        print(texts.format_overview(list_subcommands("")), file=sys.stdout if is_requested else sys.stderr)
        return 0 if is_requested else UNKNOWN_COMMAND
    if words[0].lstrip("-").startswith("autocomplete-"):
        from agent.cli.shell_completion import install_completion

        return install_completion(words)
    name, remaining = find_command(words)
    if name in COMMANDS:
        with contextlib.nullcontext() if name in _UNESCAPED else escape_output():
            return _run_observed(name, COMMANDS[name], remaining)
    if name in GROUPS:
        is_requested = any(word in HELP_FLAGS for word in remaining)
        if remaining and not is_requested:
            _print_unknown(name, remaining[0])
        print(
            texts.format_group_help(name, GROUPS[name][1], list_subcommands(name)),
            file=sys.stdout if is_requested else sys.stderr,
        )
        return 0 if is_requested else 1
    name, _ = find_command(list(dropwhile(lambda word: word.startswith("-"), words)))
    if name:
        return fail(f"Flags must follow the command: lictor {name} [options]")
    has_suggestion = _print_unknown("", words[0])
    overview = "`lictor -h` lists all commands." if has_suggestion else texts.format_overview(list_subcommands(""))
    print(overview, file=sys.stderr)
    return UNKNOWN_COMMAND


def _print_unknown(group: str, word: str) -> bool:
    """Report an unknown command; returns whether a similar one was suggested."""
    from model.suggestion import suggest

    suggestion = suggest(word if group else texts.OTHER_NAMES.get(word, word), list_subcommands(group))
    print(f'There is no command "{f"{group} {word}".strip()}"{suggestion}.\n', file=sys.stderr)
    return bool(suggestion)


def find_command(words: list[str]) -> tuple[str, list[str]]:
    """Return the longest name of a command or group at the start of the words ("" for none), and the other words."""
    for length in range(min(3, len(words)), 0, -1):
        name = " ".join(words[:length])
        if name in COMMANDS or name in GROUPS:
            return name, words[length:]
    return "", words


def _run_observed(name: str, command: Command, words: list[str]) -> int:
    """Run a command, and report if ACLs hid results from it. One that has made its change needs no such note."""
    if not command.http or name in _OWN_ACL_NOTES:
        return _run_command(name, command, words)
    from agent.cli.hidden_results import HiddenResults
    from http_client.api.blocking import observe_responses

    hidden = HiddenResults(is_immediate=name == "watch")
    with observe_responses(hidden.observe):
        code = _run_command(name, command, words)
    if code or not (hidden.has_written or name in _PROXIES):
        hidden.report()
    return code


def _run_command(name: str, command: Command, words: list[str]) -> int:
    if command.raw:
        parsed = Flags({}, [], words)
    else:
        try:
            parsed = parse(words, command.flags + command.shared, command.child, command.mixed, command.names)
        except UsageError as usage:
            if not str(usage):
                print(texts.format_command_help(name, command), end="")
                return 0
            print(f"{usage}\n\n{texts.format_command_help(name, command)}", file=sys.stderr, end="")
            return command.usage_exit_code
    try:
        if name not in _LATE_FORMAT_CHECK:
            check_format(parsed, command.flags)
        module = importlib.import_module(command.module)
        function: Callable[[Flags], int] = getattr(module, command.function)
        return function(parsed)
    except (BrokenPipeError, KeyboardInterrupt):
        raise
    except Exception as error:
        text = _format_error(command, error)
        if text is None:
            if os.environ.get(TRACEBACK_VARIABLE):
                raise
            cause = f"{type(error).__name__}: {error}; set {TRACEBACK_VARIABLE}=1 in the environment for a traceback"
            summary = "Internal error"
            if command.http and isinstance(error, KeyError | TypeError | AttributeError | IndexError):
                summary = f"{command.failed}: unexpected response from the agent"
            text = f"{summary} ({cause})"
        return fail(text)


def _format_error(command: Command, error: Exception) -> str | None:
    """Return the message for an expected error; None for an internal one."""
    from json import JSONDecodeError

    from http_client.api.protocol import ApiError

    if isinstance(error, CommandError):
        return str(error)
    if isinstance(error, OSError):  # Such as a full disk.
        return f"Error: {go_text(error)}"
    if command.http and isinstance(error, JSONDecodeError):  # Such as a web server's page.
        return f"{command.failed}: invalid JSON: {error}"
    if not isinstance(error, ApiError):
        return None
    hint = "\nlictor has them too: see `lictor namespace create -h`." if _NO_NAMESPACES in str(error) else ""
    if "not a recognized HTTP API endpoint" in str(error):
        hint = "\nThe agent may be older than this command, or Consul."
    return f"{command.failed}: {error}{hint}"
