"""URLs in the configuration: their default host, and their forms without credentials for logs and responses."""

import re


def strip_credentials(url: str) -> str:
    """Return a URL without user name and password."""
    scheme, separator, remainder = url.partition("://")
    authority, slash, path = remainder.partition("/")
    return f"{scheme}{separator}{authority.rpartition('@')[2]}{slash}{path}"


def redact_password(url: str) -> str:
    """Return a URL with its password, if any, replaced as Go does."""
    before, at, host = url.partition("://")[2].partition("/")[0].rpartition("@")
    if not at or ":" not in before:
        return url
    return url.replace(f"{before}@{host}", f"{before.partition(':')[0]}:xxxxx@{host}", 1)


def fill_empty_host(url: str) -> str:
    """Return a URL such as `http://:8080/`, which means this host, with the loopback address."""
    return re.sub(r"^\w+://(?:[^/?#]*@)?(?=:\d+(?:[/?]|$))", r"\g<0>127.0.0.1", url)
