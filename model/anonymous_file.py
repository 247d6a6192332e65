"""Files for secrets that a library or another program can only read from a path."""

import os
import tempfile
from typing import IO


def open_anonymous_file() -> IO[bytes]:
    """Open a file that has no name and is never on a disk."""
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("secret", os.MFD_CLOEXEC), "w+b")
    return tempfile.TemporaryFile(dir="/dev/shm")  # Python builds for old systems, such as conda's, lack it.
