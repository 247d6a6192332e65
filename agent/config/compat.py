"""Finds the data directory, including one that an earlier release created under a locale that is not UTF-8."""

import contextlib
import locale
import os


def locate_data_dir(path: str) -> str:
    """Return `path`, or its spelling in the locale's encoding (used by releases up to 0.6) if only that exists."""
    if not path.isascii() and not os.path.exists(path):
        with contextlib.suppress(UnicodeError, LookupError):
            earlier = os.fsdecode(path.encode(locale.getencoding()))
            if os.path.isdir(earlier):
                return earlier
    return path
