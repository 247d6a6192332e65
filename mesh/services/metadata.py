"""Validates the metadata of nodes, services, queries and peerings; error messages are Consul's."""

import re
from collections.abc import Mapping

from model.kinds import ServiceKind

_KEY = re.compile(r"[A-Za-z0-9_-]+")
_MAX_KEY = 128
_MAX_VALUE = 512
MAX_PAIRS = 64
"""Maximum number of pairs of a node or service."""
EXPOSES_SERVERS = "consul-wan-federation"
"""The metadata key of a mesh gateway that also exposes servers; its value is "1"."""
_RESERVED = "consul-"


def pairs_problem(meta: Mapping[str, str] | None) -> str:
    """Return what is wrong with the first invalid pair; "" when all are valid."""
    for key, value in (meta or {}).items():
        if problem := _pair_problem(key, value):
            return f"Couldn't load metadata pair ('{key}', '{value}'): {problem}"
    return ""


def _pair_problem(key: str, value: str) -> str:
    if not key:
        return "Key cannot be blank"
    if not _KEY.fullmatch(key):
        return "Key contains invalid characters"
    if len(key) > _MAX_KEY:
        return f"Key is too long (limit: {_MAX_KEY} characters)"
    if len(value) > _MAX_VALUE:
        return f"Value is too long (limit: {_MAX_VALUE} characters)"
    return ""


def metadata_problem(meta: Mapping[str, str] | None, allowed_key: str = "") -> str:
    """Like `pairs_problem`, for a node or service: the number of pairs is limited, and Consul's keys are reserved.

    `allowed_key` is the one exception.
    """
    if len(meta or ()) > MAX_PAIRS:
        return f"Node metadata cannot contain more than {MAX_PAIRS} key/value pairs"
    for key, value in (meta or {}).items():
        if problem := pairs_problem({key: value}):
            return problem
        if key.startswith(_RESERVED) and key != allowed_key:
            reason = f"Key prefix '{_RESERVED}' is reserved for internal use"
            return f"Couldn't load metadata pair ('{key}', '{value}'): {reason}"
    return ""


def service_metadata_problem(kind: str, meta: Mapping[str, str] | None) -> str:
    """Like `metadata_problem`, for a service of a kind: mesh gateways may declare that they expose servers."""
    return metadata_problem(meta, EXPOSES_SERVERS if kind == ServiceKind.MESH_GATEWAY else "")


def consul_metadata_problem(kind: str, meta: Mapping[str, str] | None) -> str:
    """Like `service_metadata_problem`, by the rules of Consul, which counts the bytes of a value."""
    for key, value in (meta or {}).items():
        if len(value.encode("utf-8", "replace")) > _MAX_VALUE:
            return f"the value of '{key}' has more than {_MAX_VALUE} bytes"
    return service_metadata_problem(kind, meta)
