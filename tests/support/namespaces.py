"""Namespaces for tests that work on a state machine."""

import contextlib

from model.commands import CommandType, encode_command
from model.go.time import GoTime
from model.namespaces import NAMESPACES_IN_JSON
from model.structs.namespace import Namespace, NamespaceRequest


def create_command(name: str) -> bytes:
    """The command that creates a namespace, and so enables them."""
    return encode_command(CommandType.NAMESPACE, NamespaceRequest(op="upsert", row=Namespace(name=name)))


def mark_command(name: str) -> bytes:
    """The command that begins the deletion of a namespace."""
    row = Namespace(name=name, deleted_at=GoTime(1_800_000_000))
    return encode_command(CommandType.NAMESPACE, NamespaceRequest(op="mark-deleted", row=row))


def purge_command(name: str, limit: int = 1000) -> bytes:
    """One step of the deletion of a namespace; its result is None after the last."""
    return encode_command(CommandType.NAMESPACE, NamespaceRequest(op="purge", row=Namespace(name=name), limit=limit))


@contextlib.contextmanager
def namespaces_in_json(enabled: bool):
    """Encode and decode as the HTTP API does while namespaces are enabled, or are not."""
    outer = NAMESPACES_IN_JSON.set(enabled)
    try:
        yield
    finally:
        NAMESPACES_IN_JSON.reset(outer)
