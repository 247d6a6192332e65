"""The entry point of `lictor`. Imports are minimal until signals are handled."""

import os
import signal
import sys

from eventloop import early_signals
from eventloop.launcher import restore_locale_variable
from model.go.errors import go_text


def main() -> int:
    """Run the command in the process's arguments; returns the exit code."""
    _restart_in_utf8_mode()
    early_signals.hold(signal.SIGUSR1, signal.SIGUSR2)  # They do not end a Go program.
    if sys.argv[1:2] == ["agent"]:  # Configuration management reloads right after a restart.
        early_signals.hold(signal.SIGHUP)
    restore_locale_variable()
    # Python would turn an interrupt during its imports into a traceback.
    interrupt = signal.signal(signal.SIGINT, signal.SIG_DFL)
    from agent.cli.run import run

    signal.signal(signal.SIGINT, interrupt)
    _prepare_streams()
    try:
        if os.environ.get("COMP_LINE"):
            from agent.cli.completion import print_suggestions

            code = print_suggestions(sys.argv[1:])
        else:
            code = run(sys.argv[1:])
        sys.stdout.flush()
        return code
    except BrokenPipeError:
        # The reader of the output has closed it.
        _drop_output()
        return 1
    except OSError as error:
        # Writing the output failed; commands handle all other errors.
        _drop_output()
        print(f"Error writing to standard output: {go_text(error)}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        # Exit by the signal's default action, so that a calling script notices it and stops, too.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        _flush_logs()
        os.kill(os.getpid(), signal.SIGINT)
        return 130
    finally:
        _flush_logs()  # Before the traceback of a crash.


def _flush_logs() -> None:
    if (logs := sys.modules.get("agent.telemetry.logs")) is not None:  # Most commands never load it.
        logs.flush_logs()


def _restart_in_utf8_mode() -> None:
    """Under a locale that is not UTF-8, replace this process with one that ignores the locale's encoding.

    Arguments, the environment and file names then pass through as bytes, and files are UTF-8, as in a Go program.
    This mode can only be set when Python starts. Child processes keep the user's locale.
    """
    arguments = sys.argv[1:]
    if sys.getfilesystemencoding() == "utf-8" or "utf8" in sys._xoptions:
        return
    if not arguments or sys.orig_argv[-len(arguments) :] != arguments:  # Another program has called `main`.
        return
    try:
        with open("/proc/self/cmdline", "rb") as file:  # Some multi-byte encodings do not survive a round trip.
            words = file.read().split(b"\0")[1:-1]
    except OSError:
        words = [os.fsencode(word) for word in sys.orig_argv[1:]]
    os.execv(sys.executable, [os.fsencode(sys.executable), b"-X", b"utf8", *words])


def _prepare_streams() -> None:
    """Replace closed streams, and make output accept any name and value whatever the locale."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # Closed by the caller.
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(encoding="utf-8", errors="surrogateescape")  # type: ignore[union-attr]


def _drop_output() -> None:
    """Discard buffered output; otherwise the interpreter reports an error at its exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


if __name__ == "__main__":
    sys.exit(main())
