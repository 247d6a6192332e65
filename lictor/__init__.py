"""lictor for Python programs (`register` and `testing.Agent`, see docs/python.md), and its command.

In the repository the other packages are next to this one; in a wheel they are inside it. Only `main` imports them:
their names, such as `server` and `model`, may be taken in the program that imports lictor.
"""

import os
import sys

__all__ = ["Registration", "RegistrationError", "register", "testing"]

TYPE_CHECKING = False  # Every command and every run of pytest imports this module, so it avoids even `typing`.
if TYPE_CHECKING:
    from lictor import testing
    from lictor._registration import Registration, RegistrationError, register
else:

    def __getattr__(name):
        from importlib import import_module

        if name == "testing":
            return import_module("lictor.testing")
        if name in __all__:
            return getattr(import_module("lictor._registration"), name)
        raise AttributeError(f"module 'lictor' has no attribute {name!r}")


def _find_root() -> str:
    """Return the directory that contains the other packages."""
    here = os.path.dirname(os.path.abspath(__file__))
    return here if os.path.isfile(f"{here}/agent/__init__.py") else os.path.dirname(here)


def main() -> int:
    """Run the command given on the command line, and return the exit code."""
    # First on the path, so that our `server` and `model` win over any other packages with these names.
    sys.path.insert(0, _find_root())
    from agent.cli.main import main as run

    return run()
