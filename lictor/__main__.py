"""`python -m lictor`."""

import sys

from lictor import main

if __name__ == "__main__":
    sys.exit(main())
