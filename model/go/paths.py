"""The paths of URLs, as Go's HTTP server cleans them."""

import posixpath


def clean_path(path: str) -> str:
    """Return an absolute path without `.`, `..` and repeated slashes. A final slash stays."""
    cleaned = posixpath.normpath(path).replace("//", "/")
    return f"{cleaned}/" if path.endswith("/") and cleaned != "/" else cleaned
