"""Merges the servers of Istio's Gateways that run in one gateway. Documents come oldest first, and the oldest wins."""

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

import msgspec

from mesh.documents.document import NO_EFFECT, Document
from mesh.documents.draft import Draft
from mesh.entries.api_gateways import normalize_gateway
from mesh.hosts import ANY
from model.errors import RpcError
from model.structs.api_gateway import APIGatewayConfigEntry, APIGatewayListener

MAX_LISTENERS = 1000
"""Maximum number of listeners that one Gateway adds."""


class ServerListener(NamedTuple):
    """A listener of the server at `path`, which names the `port`."""

    path: str
    port: int
    hosts: Mapping[str, Set[str]]
    """Its hosts, each with the namespaces whose VirtualServices may route it."""
    listener: APIGatewayListener
    redirects: bool


def is_plain_http(listener: APIGatewayListener) -> bool:
    """Return whether a listener takes requests without TLS."""
    return _transport(listener) == "http"


def _transport(listener: APIGatewayListener) -> str:
    return "tls" if listener.tls.certificates else listener.protocol


def join_gateway(
    document: Document, draft: Draft, entry: APIGatewayConfigEntry, added: Sequence[ServerListener]
) -> list[ServerListener]:
    """Add listeners to a shared gateway, and return those that it serves. `entry` has the document's other settings.

    Raises DocumentRefused before anything is added, so that an invalid document leaves the others' entry valid.
    """
    if len(added) > MAX_LISTENERS:
        raise document.refuse("spec.servers", f"must have at most {MAX_LISTENERS} hosts")
    present = draft.find(APIGatewayConfigEntry, entry.name)
    listeners = {(item.port, item.hostname): item for item in (present or entry).listeners or ()}
    transports = {item.port: _transport(item) for item in listeners.values()}
    served = []
    for item in added:
        # The name does not depend on other Gateways, so that their changes rewrite no route.
        name = f"{item.listener.port}-{(item.listener.hostname or ANY).replace(ANY, '_')}"
        listener = msgspec.structs.replace(item.listener, name=name)
        try:
            normalize_gateway(msgspec.structs.replace(entry, listeners=[listener]))
        except RpcError as error:
            raise document.refuse(item.path, f"is not valid: {error.text}") from None
        if transports.setdefault(listener.port, _transport(listener)) != _transport(listener):
            document.note(item.path, "is closed, as an older server has this port with another protocol", NO_EFFECT)
        elif listeners.setdefault((listener.port, listener.hostname), listener) is listener or is_plain_http(listener):
            served.append(item._replace(listener=listener))
        else:
            document.note(item.path, f"is closed for {min(item.hosts)}, as an older server has it there", NO_EFFECT)
    address = (present and present.client_address) or entry.client_address
    merged = msgspec.structs.replace(entry, listeners=list(listeners.values()), client_address=address)
    if served:
        (draft.add if present is None else draft.amend)(document, merged)
    return served
