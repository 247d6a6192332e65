"""Finds the agent's services and checks in the namespace of a request.

Outside its own namespace, a token cannot tell what it may not read from what does not exist.
"""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import TypeVar

from agent.http.routing import ApiRequest
from model.acl.authorizer import Authorizer
from model.errors import NamespaceNotFound, RpcError
from model.namespaces import ANY_NAMESPACE, Stored
from model.scoped_ids import ScopedID
from model.structs.catalog import HealthCheck, NodeService
from model.structs.namespace import NamespaceQuery

T = TypeVar("T")
LOOKUP_TIMEOUT = 2.0
"""Seconds for which a registration waits to learn whether its namespace exists."""


async def resolve_id(request: ApiRequest, named: str = "") -> tuple[ScopedID, Authorizer]:
    """Return the key that the path names, and the permissions in its namespace. Raises RpcError."""
    namespace, authz = await request.scope(named)
    return ScopedID(request.rest, namespace), authz


async def find_requested_service(request: ApiRequest) -> tuple[ScopedID, NodeService | None]:
    """Return the key that the path names, and its service. Raises RpcError."""
    key, authz = await resolve_id(request)
    return key, find_service(request, authz, key)


def find_service(request: ApiRequest, authz: Authorizer, key: ScopedID) -> NodeService | None:
    """Return a service; `authz` has the permissions in its namespace."""
    service = request.agent.local.services.get(key)
    return None if service is None or _is_hidden(authz, key, service.service) else service


def find_check(request: ApiRequest, authz: Authorizer, key: ScopedID) -> HealthCheck | None:
    """Return a check of a namespace's services, or else of the node, which all namespaces share."""
    checks = request.agent.local.checks
    check = checks.get(key)
    if check is not None and check.service_id and not _is_hidden(authz, key, check.service_name):
        return check
    check = checks.get(ScopedID(key.id))
    return check if check is not None and not check.service_id else None


def _is_hidden(authz: Authorizer, key: ScopedID, service: str) -> bool:
    return key.namespace != authz.home and not authz.service_read(service)


def is_filtered(authz: Authorizer, namespace: Stored, hides_rows: bool) -> bool:
    """Return whether a list is reported as filtered by permissions."""
    return hides_rows or (namespace != authz.home and not authz.allowed_every("service", "read"))


def is_within(key: ScopedID, namespace: Stored) -> bool:
    """Return whether a key is in a namespace, which may be the wildcard."""
    return namespace in (key.namespace, ANY_NAMESPACE)


def key_by_id(rows: Mapping[ScopedID, T]) -> dict[str, T]:
    """Return rows by ID, in order. Of equal IDs the first namespace keeps its own; the others get `NAMESPACE/ID`."""
    identifiers, by_id = {key.id for key in rows}, dict[str, T]()
    for key in sorted(rows):
        name = key.id
        while name in by_id or (name != key.id and name in identifiers):
            name = f"{key.namespace}/{name}"
        by_id[name] = rows[key]
    return by_id


async def require_namespace(request: ApiRequest, namespace: Stored) -> None:
    """Raise NamespaceNotFound if the servers say that a namespace accepts no registrations.

    An agent takes registrations without its servers, too; the sync then finds out.
    """
    if not namespace:
        return
    args = NamespaceQuery(name=namespace, datacenter=request.agent.config.datacenter, token=request.token)
    reply = None
    with contextlib.suppress(RpcError, TimeoutError):
        async with asyncio.timeout(LOOKUP_TIMEOUT):
            reply = await request.agent.delegate.call("Namespace.Read", args)
            if reply.namespaces and reply.namespaces[0].deleted_at is None:
                # What belongs to a predecessor is dropped first, or this registration would be dropped with it.
                await request.agent.namespace_tracker.notice(namespace, reply.namespaces[0].id)
    if reply is not None and (not reply.namespaces or reply.namespaces[0].deleted_at is not None):
        raise NamespaceNotFound.of(namespace, is_being_deleted=bool(reply.namespaces))
