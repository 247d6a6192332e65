"""Hides the `Services` of a `bound-api-gateway` from Consul, which expects structs as that map's keys.

Releases before 0.7 cannot read those, and their requests look like Consul's. No proxy needs the map, so only callers
that are certainly lictor get it: those that set `knows_audit`.
"""

from typing import Any, TypeVar

import msgspec

from model.structs.api_gateway import BoundAPIGatewayConfigEntry
from model.structs.config_rpc import (
    ConfigEntryListAllRequest,
    ConfigEntryQuery,
    ConfigEntryResponse,
    IndexedConfigEntries,
    IndexedGenericConfigEntries,
)

Reply = TypeVar("Reply")


def without_bound_services(entry: Any) -> Any:
    """Return an entry that Consul can decode. Its leader fills the map again."""
    if isinstance(entry, BoundAPIGatewayConfigEntry) and entry.services:
        return msgspec.structs.replace(entry, services=None)
    return entry


def hide_bound_services(args: object, reply: Reply) -> Reply:
    """Return the reply to any call as its caller can decode it."""
    if not isinstance(args, ConfigEntryQuery | ConfigEntryListAllRequest) or args.knows_audit:
        return reply
    if isinstance(reply, ConfigEntryResponse):
        return msgspec.structs.replace(reply, entry=without_bound_services(reply.entry))
    if isinstance(reply, IndexedConfigEntries | IndexedGenericConfigEntries) and reply.entries:
        return msgspec.structs.replace(reply, entries=[without_bound_services(entry) for entry in reply.entries])
    return reply
