"""Enforces the quotas of namespaces on the commands that can add keys, instances or sessions.

A command is refused by its net effect, if it leaves a namespace above a quota and with more than before. So one that
is above a lowered quota can still shrink, and a transaction may add first and delete afterwards.
"""

from collections.abc import Iterable
from typing import Any

from model.commands import Command
from model.errors import QuotaExceeded
from model.names import SERVERS_SERVICE
from model.namespaces import spelled
from model.structs.catalog_rpc import RegisterRequest
from model.structs.kv import KVSRequest
from model.structs.namespace import NamespaceUsage
from model.structs.session import SessionRequest
from model.structs.txn import TxnRequest
from server.state.store import Store

_QUOTAS = (("key_bytes", "KeyBytes"), ("instances", "Instances"), ("sessions", "Sessions"))


def measure(store: Store, namespace: str) -> NamespaceUsage:
    """Return what a namespace, given in stored form, uses in this datacenter. The servers' own service is free."""
    catalog = store.catalog.within(namespace)
    servers = 0 if namespace else len(catalog.named_instances("", SERVERS_SERVICE))
    return NamespaceUsage(
        key_bytes=store.kv.within(namespace).stored_bytes,
        instances=len(catalog.instances) - servers,
        sessions=len(store.sessions.by_namespace.keys.get(namespace, ())),
    )


def apply_within_quotas(store: Store, command: Command, index: int, request: Any) -> Any:
    """Apply a command and return its result. Raises QuotaExceeded, after which the caller rolls it back."""
    limited = [
        (namespace, row.quotas, measure(store, namespace))
        for namespace in dict.fromkeys(_written_namespaces(request))
        if (row := store.namespaces.rows.get(spelled(namespace))) is not None and row.quotas is not None
    ]
    result = command.apply(index, request)
    for namespace, quotas, before in limited:
        after = measure(store, namespace)
        for attribute, name in _QUOTAS:
            limit, used = getattr(quotas, attribute), getattr(after, attribute)
            if limit and used > limit and used > getattr(before, attribute):
                raise QuotaExceeded(f'{name} of the namespace "{spelled(namespace)}" is {limit}, and {used} are needed')
    return result


def _written_namespaces(request: Any) -> Iterable[str]:
    if isinstance(request, KVSRequest):
        return (request.dir_ent.namespace,)
    if isinstance(request, SessionRequest):
        return (request.session.namespace,)
    if isinstance(request, RegisterRequest) and request.service is not None:
        return (request.service.namespace,)
    if isinstance(request, TxnRequest):
        operations = [operation for operation in request.ops or () if operation is not None]
        keys = [operation.kv.dir_ent.namespace for operation in operations if operation.kv is not None]
        return keys + [operation.service.service.namespace for operation in operations if operation.service is not None]
    return ()
