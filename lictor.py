"""The command: `lictor`, or `python -m lictor`.

In the repository the packages are next to this file. In a wheel they are in the folder `lictor/`, and this file is that
folder's `__init__.py` and `__main__.py`. Importing it has no side effects, as other programs may import it.
"""

import os
import sys


def main() -> int:
    """Run the command given on the command line, and return the exit code."""
    # First on the path, so that our `server` and `model` win over any other packages with these names.
    sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
    from agent.cli.main import main as run

    return run()


if __name__ == "__main__":
    sys.exit(main())
