"""Maps the claims of a verified JWT to the attributes of an identity."""

from collections.abc import Iterator
from typing import Any

from server.acl.login.errors import LoginRefused
from server.acl.login.identity import Identity, JwtFields
from server.acl.login.jwt_settings import JwtSettings

MAX_VALUES = 10_000
"""Maximum entries of a claim that is a list."""


def map_claims(settings: JwtSettings, claims: dict[str, Any]) -> Identity:
    """Return the identity that claims are mapped to. Raises LoginRefused for unsuitable values.

    Missing claims are absent for selectors, so that `"name" in value` works, and empty in names.
    """
    values: dict[str, str] = {}
    for claim, name in settings.claims.items():
        value = _find_claim(claims, claim)
        if value is not None:
            string = _to_string(value)
            if string is None:
                raise LoginRefused(
                    f"error converting claim '{claim}' to string from unknown type {_go_type_name(value)}"
                )
            values[name] = string
    lists: dict[str, list[str]] = {}
    for claim, name in settings.list_claims.items():
        value = _find_claim(claims, claim)
        if value is not None:
            lists[name] = list(_to_strings(claim, value))
    variables = {f"value.{name}": values.get(name, "") for name in settings.claims.values()}
    return Identity(JwtFields(value=values, list_=lists), variables)


def _find_claim(claims: dict[str, Any], claim: str) -> Any:
    """Return a claim by its name, or by its path if the name begins with a slash (a JSON pointer, RFC 6901).

    None when it is not there.
    """
    if not claim.startswith("/"):
        return claims.get(claim)
    value: Any = claims
    for part in claim[1:].split("/"):
        key = part.replace("~1", "/").replace("~0", "~")
        if isinstance(value, dict):
            value = value.get(key)
        elif isinstance(value, list) and key.isascii() and key.isdigit() and len(key) < 10 and int(key) < len(value):
            value = value[int(key)]
        else:
            return None
    return value


def _to_string(value: Any) -> str | None:
    """Return a scalar value as a string; None for other values."""
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float):
        return str(int(value)) if value.is_integer() and abs(value) < 1e21 else repr(value)
    return None


def _to_strings(claim: str, value: Any) -> Iterator[str]:
    """Iterate over the entries of a list, without empty strings; a scalar value is a list of one."""
    entries = value if isinstance(value, list) else [value]
    if len(entries) > MAX_VALUES or isinstance(value, dict):
        raise LoginRefused(f'"{claim}" list claim could not be converted to string list')
    for entry in entries:
        string = _to_string(entry)
        if string is None:
            raise LoginRefused(f'value in "{claim}" list claim could not be parsed as string')
        if string:
            yield string


def _go_type_name(value: Any) -> str:
    return "map[string]interface {}" if isinstance(value, dict) else "[]interface {}"
