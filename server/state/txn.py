"""Transactions: operations on keys, nodes, services, checks and sessions that are applied all or not at all."""

from collections.abc import Callable

import msgspec

from kv.keys import KvTable
from model.errors import RpcError
from model.structs.catalog import HealthCheck, NodeService
from model.structs.kv import DirEntry
from model.structs.txn import WRITE_VERBS, TxnError, TxnKVOp, TxnNodeOp, TxnOp, TxnRequest, TxnResponse, TxnResult
from server.state.store import Store

ApplyOperation = Callable[[Store, int, TxnOp], list[TxnResult]]


def apply_operation(store: Store, index: int, op: TxnOp) -> list[TxnResult]:
    """Apply one operation. Raises RpcError."""
    if op.kv is not None:
        return _apply_kv(store, index, op.kv)
    if op.node is not None:
        return _apply_node(store, index, op.node)
    if op.service is not None:
        return _apply_service(store, index, op.service.verb, op.service.node, op.service.service)
    if op.check is not None:
        return _apply_check(store, index, op.check.verb, op.check.check)
    if op.session is not None:
        if op.session.verb != "delete":
            raise RpcError(f"unknown session verb {op.session.verb!r}")
        store.sessions.destroy(index, op.session.session.id)
        return []
    return []


def apply_transaction(
    store: Store, index: int, request: TxnRequest, apply: ApplyOperation = apply_operation
) -> TxnResponse:
    """Apply the command of a transaction. Raises StaleCommand."""
    for entry in locked_keys(request.ops or []):
        store.kv.within(entry.namespace).require_not_freed(entry.key, request.judged_at)
    store.kv.history.attribute(index, request.author)
    results, errors = apply_operations(store, index, request.ops or [], apply=apply)
    if errors:
        store.journal.rollback()
    return TxnResponse(results=results, errors=errors)


def apply_operations(
    store: Store, index: int, ops: list[TxnOp], max_rows: int | None = None, apply: ApplyOperation = apply_operation
) -> tuple[list[TxnResult] | None, list[TxnError] | None]:
    """Apply operations; when any fails, all errors are returned and the caller rolls the store back.

    An operation fails if it brings the results above `max_rows`; writes in the log have no such limit, as all
    servers must reach the same state.
    """
    results: list[TxnResult] = []
    errors: list[TxnError] = []
    for position, op in enumerate(ops):
        try:
            results.extend(apply(store, index, op))
            if max_rows is not None and len(results) > max_rows:
                results.clear()
                raise RpcError(f"the transaction reads more than {max_rows} rows")
        except RpcError as error:
            errors.append(TxnError(op_index=position, what=error.text))
    return (None, errors) if errors else (results, None)


def locked_keys(ops: list[TxnOp]) -> list[DirEntry]:
    """Return the keys that operations lock."""
    return [op.kv.dir_ent for op in ops if op.kv is not None and op.kv.verb == "lock"]


def _without_value(entry: DirEntry | None) -> list[TxnResult]:
    return [TxnResult(kv=msgspec.structs.replace(entry, value=None))] if entry else []


def _apply_kv(store: Store, index: int, op: TxnKVOp) -> list[TxnResult]:
    entry, verb = op.dir_ent, op.verb
    if verb not in WRITE_VERBS:
        return _read_kv(store.kv.within(entry.namespace), op)
    keys = store.kv.writable(entry.namespace)
    if verb == "set":
        return _without_value(keys.set(index, msgspec.structs.replace(entry, lock_index=0)))
    if verb == "delete":
        keys.delete(index, entry.key)
        return []
    if verb == "delete-cas":
        if not keys.delete_cas(index, entry.key, entry.modify_index):
            raise RpcError(f'failed to delete key "{entry.key}", index is stale')
        return []
    if verb == "delete-tree":
        keys.delete_tree(index, entry.key)
        return []
    if verb == "cas":
        written = keys.set_cas(index, entry)
        if written is None:
            raise RpcError(f'failed to set key "{entry.key}", index is stale')
        return _without_value(written)
    if verb == "lock":
        written = keys.lock(index, entry)
        if written is None:
            raise RpcError(f'failed to lock key "{entry.key}", lock is already held')
        return _without_value(written)
    written = keys.unlock(index, entry)
    if written is None:
        raise RpcError(f'failed to unlock key "{entry.key}", lock isn\'t held, or is held by another session')
    return _without_value(written)


def _read_kv(keys: KvTable, op: TxnKVOp) -> list[TxnResult]:
    entry, verb = op.dir_ent, op.verb
    current, _ = keys.get(entry.key)
    if verb == "get":
        if current is None:
            raise RpcError(f'key "{entry.key}" doesn\'t exist')
        return [TxnResult(kv=current)]
    if verb == "get-or-empty":
        return [TxnResult(kv=current or DirEntry(key=entry.key, namespace=entry.namespace))]
    if verb == "get-tree":
        return [TxnResult(kv=row) for row in keys.with_prefix(entry.key)[0]]
    if verb == "check-session":
        if current is None:
            raise RpcError(f'failed to check session, key "{entry.key}" doesn\'t exist')
        if current.session != entry.session:
            raise RpcError(
                f'failed session check for key "{entry.key}", current session "{current.session}" != "{entry.session}"'
            )
        return _without_value(current)
    if verb == "check-index":
        if current is None:
            raise RpcError(f'failed to check index, key "{entry.key}" doesn\'t exist')
        if current.modify_index != entry.modify_index:
            raise RpcError(
                f'failed index check for key "{entry.key}", current modify index {current.modify_index} '
                f"!= {entry.modify_index}"
            )
        return _without_value(current)
    if verb == "check-not-exists":
        if current is not None:
            raise RpcError(f'key "{entry.key}" exists')
        return []
    raise RpcError(f'unknown KV verb "{verb}"')


def _apply_node(store: Store, index: int, op: TxnNodeOp) -> list[TxnResult]:
    catalog, verb, node = store.catalog, op.verb, op.node
    same_id = catalog.nodes_with_id(node.id)
    existing = same_id[0] if same_id else catalog.node(node.node)
    if verb == "get":
        if existing is None:
            raise RpcError(f'node "{node.node}" doesn\'t exist')
        return [TxnResult(node=existing)]
    if verb in ("set", "cas"):
        if verb == "cas" and (existing.modify_index if existing else 0) != node.modify_index:
            raise RpcError(f'failed to set node "{node.node}", index is stale')
        catalog.put_node(index, node)
        return [TxnResult(node=catalog.node(node.node))]
    if verb == "delete":
        catalog.delete_node(index, existing.node if existing else node.node)
        return []
    if verb == "delete-cas":
        if existing is None or existing.modify_index != node.modify_index:
            raise RpcError(f'failed to delete node "{node.node}", index is stale')
        catalog.delete_node(index, existing.node)
        return []
    raise RpcError(f'unknown Node verb "{verb}"')


def _apply_service(store: Store, index: int, verb: str, node: str, service: NodeService) -> list[TxnResult]:
    catalog = store.catalog
    existing = catalog.within(service.namespace).instance(node, service.id)
    if verb == "get":
        if existing is None:
            raise RpcError(f'service "{service.id}" on node "{node}" doesn\'t exist')
        return [TxnResult(service=existing.service)]
    if verb in ("set", "cas"):
        if verb == "cas" and (existing.service.modify_index if existing else 0) != service.modify_index:
            raise RpcError(f'failed to set service "{service.id}" on node "{node}", index is stale')
        catalog.put_service(index, node, service)
        written = catalog.within(service.namespace).instance(node, service.id)
        return [TxnResult(service=written.service if written else None)]
    if verb == "delete":
        catalog.delete_service(index, node, service.id, service.namespace)
        return []
    if verb == "delete-cas":
        if existing is None or existing.service.modify_index != service.modify_index:
            raise RpcError(f'failed to delete service "{service.id}" on node "{node}", index is stale')
        catalog.delete_service(index, node, service.id, service.namespace)
        return []
    raise RpcError(f'unknown Service verb "{verb}"')


def _apply_check(store: Store, index: int, verb: str, check: HealthCheck) -> list[TxnResult]:
    catalog = store.catalog
    existing = catalog.find_check(check.node, check.check_id, check.namespace)
    if verb == "get":
        if existing is None:
            raise RpcError(f'check "{check.check_id}" on node "{check.node}" doesn\'t exist')
        return [TxnResult(check=existing)]
    if verb in ("set", "cas"):
        if verb == "cas" and (existing.modify_index if existing else 0) != check.modify_index:
            raise RpcError(f'failed to set check "{check.check_id}" on node "{check.node}", index is stale')
        catalog.put_check(index, check)
        return [TxnResult(check=catalog.find_check(check.node, check.check_id, check.namespace))]
    if verb == "delete":
        catalog.delete_check(index, check.node, check.check_id, check.namespace)
        return []
    if verb == "delete-cas":
        if existing is None or existing.modify_index != check.modify_index:
            raise RpcError(f'failed to delete check "{check.check_id}" on node "{check.node}", index is stale')
        catalog.delete_check(index, check.node, check.check_id, check.namespace)
        return []
    raise RpcError(f'unknown Check verb "{verb}"')
