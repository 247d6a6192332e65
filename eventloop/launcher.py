"""Runs one of lictor's modules in a new Python process: `python launcher.py MODULE [ARGUMENT ...]`.

`python -m MODULE` cannot do that: a wheel keeps the packages inside `lictor/`, where Python does not look for them, and
other projects may own their names. `PYTHONPATH` would reach the user's programs that such a process starts.
This file imports only the standard library, because it also runs before the packages can be found.
"""

import os
import sys

COMMAND_LINE = "agent.cli.main"
"""The module of the command `lictor`."""

_FILE = os.path.abspath(__file__)
ROOT = os.path.dirname(os.path.dirname(_FILE))
"""The directory with lictor's packages and its manual: a checkout, or `lictor/` in site-packages."""


def compose_command(module: str, *arguments: object) -> list[str]:
    """Return the command that runs a module as `__main__`, from the same installation as the calling code.

    The new interpreter finds the same libraries as this one, and decodes file names alike.
    """
    options = ["-P"]  # Neither this file's directory nor the working directory may shadow modules.
    if sys.flags.ignore_environment:
        options.append("-E")
    if sys.flags.no_user_site:
        options.append("-s")
    if "utf8" in sys._xoptions:
        options += ["-X", f"utf8={sys.flags.utf8_mode}"]
    return [sys.executable, *options, _FILE, module, *map(str, arguments)]


def restore_locale_variable() -> None:
    """Undo Python's change of `LC_CTYPE` in the C locale (PEP 538), which child processes would inherit."""
    if not sys.flags.utf8_mode or os.environ.get("LC_CTYPE") not in ("C.UTF-8", "C.utf8", "UTF-8"):
        return
    try:
        with open("/proc/self/environ", "rb") as file:
            initial = dict(variable.partition(b"=")[::2] for variable in file.read().split(b"\0"))
    except OSError:
        return
    if b"LC_CTYPE" in initial:
        os.environb[b"LC_CTYPE"] = initial[b"LC_CTYPE"]
    else:
        del os.environ["LC_CTYPE"]


if __name__ == "__main__":
    import runpy

    restore_locale_variable()
    sys.path.insert(0, ROOT)
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
