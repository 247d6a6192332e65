"""Removes secrets from the paths that the audit log records. Pure.

No route takes a secret in its path, but clients put them there: by mistake, or for routes that Consul once had.
"""

import re

from model.uuids import UUID

HIDDEN = "<hidden>"
_TOKEN_PATH = re.compile(r"/+v1/+acl/+token/+([^/]+)")
_ABOUT_TOKENS = re.compile(r"/+v1/+(?:agent/+token|acl/+(?!/|policy|role|binding-rule|auth-method))", re.IGNORECASE)
"""Paths in which a UUID may be a secret."""
_SECRET_REST = re.compile(r"/+v1/+(?:acl/+(?:info|clone|destroy)/|agent/+join/(?=[^=]*=))", re.IGNORECASE)
"""Paths that continue with a pre-1.4 Consul token, or with cloud settings that include credentials."""
_TOKEN_PARAMETER = re.compile(r"([?&;]token=)[^&;]+", re.IGNORECASE)
"""A token parameter that became part of the path because its question mark was escaped or omitted."""


def find_token_id(path: str) -> str:
    """Return the UUID by which a path names a token; "" if it names none."""
    match = _TOKEN_PATH.match(path)
    return match[1] if match and UUID.fullmatch(match[1]) else ""


def hide_secrets(path: str, secret: str, accessor_id: str = "") -> str:
    """Return a path without `secret` or anything else that may be a secret. `accessor_id` is known not to be one."""
    if match := _SECRET_REST.match(path):
        return match[0] + HIDDEN
    if _ABOUT_TOKENS.match(path):
        path = UUID.sub(lambda match: match[0] if match[0] == accessor_id else HIDDEN, path)
    if UUID.fullmatch(secret):
        path = path.replace(secret, HIDDEN)
    elif secret:  # It may be as short as a word, so only whole segments count.
        path = f"{path}/".replace(f"/{secret}/", f"/{HIDDEN}/")[:-1]
    return _TOKEN_PARAMETER.sub(rf"\1{HIDDEN}", path)
