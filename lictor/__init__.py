"""The command: `lictor`, or `python -m lictor`.

In the repository the other packages are next to this one; in a wheel they are inside it. Importing it has no side
effects, as other programs may import it.
"""

import os
import sys


def main() -> int:
    """Run the command given on the command line, and return the exit code."""
    here = os.path.dirname(os.path.abspath(__file__))
    # First on the path, so that our `server` and `model` win over any other packages with these names.
    sys.path.insert(0, here if os.path.isfile(f"{here}/agent/__init__.py") else os.path.dirname(here))
    from agent.cli.main import main as run

    return run()
