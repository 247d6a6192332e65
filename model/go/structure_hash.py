"""Hashes of Go values like those of the library hashstructure, which Consul returns to its clients.

FNV-1 of 64 bits of each name and value; ordered parts (a field's name and its value, the items of a list) are hashed
pairwise in that order, unordered ones (fields, pairs of a map) are combined by exclusive or. A value is given as its
JSON form, and a hasher that is composed here defines its Go type. Pure.
"""

import struct
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Any

_OFFSET = 14695981039346656037
_PRIME = 1099511628211
_MASK = (1 << 64) - 1

Hasher = Callable[[Any], int]
"""Hashes one JSON value, None for an omitted one, as a Go value of some type."""


@lru_cache(maxsize=4096)
def _fnv(data: bytes) -> int:
    digest = _OFFSET
    for byte in data:
        digest = (digest * _PRIME & _MASK) ^ byte
    return digest


def _hash_pair(first: int, second: int) -> int:
    return _fnv(struct.pack("<QQ", first, second))


def _hash_number(value: float) -> int:
    try:
        return _fnv(struct.pack("<d", float(value)))
    except OverflowError:
        # Not representable in Go; any hash will do, as long as it is stable.
        return hash_string(str(value))


def hash_string(value: Any) -> int:
    """Hash a string."""
    return _fnv((value or "").encode(errors="surrogatepass"))


def hash_int(value: Any) -> int:
    """Hash an int or uint."""
    return _fnv(struct.pack("<Q", (value or 0) & _MASK))


def hash_bool(value: Any) -> int:
    """Hash a bool."""
    return _fnv(b"\1" if value else b"\0")


def hash_any(value: Any) -> int:
    """Hash a value of a free-form map. Its numbers are floats, as in all JSON in Go; null is the number zero."""
    match value:
        case None:
            return hash_int(0)
        case bool():
            return hash_bool(value)
        case int() | float():
            return _hash_number(value)
        case str():
            return hash_string(value)
        case Mapping():
            return map_hasher(hash_any)(value)
        case _:
            return list_hasher(hash_any)(value)


def list_hasher(item: Hasher) -> Hasher:
    """Return the hasher of a slice."""

    def hash_list(value: Any) -> int:
        digest = 0
        for element in value or ():
            digest = _hash_pair(digest, item(element))
        return digest

    return hash_list


def map_hasher(item: Hasher) -> Hasher:
    """Return the hasher of a map from strings."""

    def hash_map(value: Any) -> int:
        digest = 0
        for key, element in (value or {}).items():
            digest ^= _hash_pair(hash_string(key), item(element))
        return digest

    return hash_map


def struct_hasher(
    name: str, fields: Mapping[str, Hasher], newer_fields: Mapping[str, Hasher] = MappingProxyType({})
) -> Hasher:
    """Return the hasher of a struct; its type's name is "" if it has none.

    `newer_fields` do not exist in the Consul version whose hashes these reproduce, so they count only where they are
    set.
    """

    def hash_struct(value: Any) -> int:
        digest = hash_string(name)
        for field, hasher in fields.items():
            digest ^= _hash_pair(hash_string(field), hasher((value or {}).get(field)))
        for field, hasher in newer_fields.items():
            if value and value.get(field):
                digest ^= _hash_pair(hash_string(field), hasher(value[field]))
        return digest

    return hash_struct


def pointer_hasher(target: Hasher) -> Hasher:
    """Return the hasher of a pointer: nil, which JSON omits, is the number zero."""
    return lambda value: hash_int(0) if value is None else target(value)
