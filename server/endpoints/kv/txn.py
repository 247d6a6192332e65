"""Txn: transactions."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

import msgspec

from model.commands import CommandType
from model.errors import NamespaceNotFound, NamespacesDisabled, RpcError, StaleCommand
from model.names import NodeName
from model.namespaces import Stored
from model.store.watches import Watch
from model.structs.catalog import HealthCheck, Node
from model.structs.kv import DirEntry
from model.structs.txn import (
    TxnError,
    TxnNodeOp,
    TxnOp,
    TxnReadRequest,
    TxnReadResponse,
    TxnRequest,
    TxnResponse,
    TxnResult,
    is_write,
)
from server.endpoints.discovery.catalog_rights import (
    require_check_deletion,
    require_check_write,
    require_node_write,
    require_service_write,
    require_some_write,
)
from server.endpoints.discovery.registration import (
    check_metadata,
    check_node,
    place_check,
    place_service,
    plan_new_id,
    prepare_check,
    prepare_service,
    refuse_peer,
)
from server.endpoints.discovery.spellings import Spellings
from server.endpoints.kv.keys import LOCK_ATTEMPTS, find_author, judged_at, long_keys
from server.endpoints.kv.session_checks import require_known_check
from server.query.authorizer import Authorizer, authorizer, is_foreign, scope
from server.query.context import Context
from server.query.reads import Refusal
from server.query.registry import read, write
from server.query.writes import confirm_namespaces, propose
from server.state import txn
from server.state.catalog_tables import Instance
from server.state.store import Store

_NO_OPERATION = TxnOp()
"""An operation without effect or result."""


def _place(store: Store, op: TxnOp, named: str, find_namespace: Callable[[str], Stored]) -> tuple[TxnOp, Stored]:
    """Return an operation in its namespace, and that namespace; see `place_service`. Raises RpcError."""
    replace = msgspec.structs.replace
    if op.kv is not None:
        namespace = find_namespace(op.kv.dir_ent.namespace or named)
        if namespace != op.kv.dir_ent.namespace:
            op = replace(op, kv=replace(op.kv, dir_ent=replace(op.kv.dir_ent, namespace=namespace)))
        return op, namespace
    if op.node is None and op.service is not None:
        service = place_service(op.service.service, named, find_namespace)
        if op.service.verb != "get":
            service = replace(service, id=service.id or service.service)
        return replace(op, service=replace(op.service, service=service)), service.namespace
    if op.node is None and op.check is not None:
        check = op.check.check if op.check.verb == "get" else prepare_check(op.check.check, "")
        if op.check.verb in ("set", "cas"):
            check = place_check(check, named, find_namespace)
        else:  # Only its ID is known.
            namespace = find_namespace(check.namespace or named)
            check = replace(check, namespace=store.catalog.namespace_of_check(check.node, check.check_id, namespace))
        return replace(op, check=replace(op.check, check=check)), check.namespace
    return op, ""


def _can_read_target(store: Store, op: TxnOp, authz: Authorizer) -> bool:
    """Return whether a token may read the target of an operation.

    It depends on the requested names, not on what exists: "does not exist" would reveal that.
    """
    if op.kv is not None and op.kv.verb in ("get", "get-or-empty"):
        return authz.key_read(op.kv.dir_ent.key)
    if op.kv is not None and op.kv.verb == "get-tree" and is_foreign(op.kv.dir_ent.namespace, authz):
        return authz.allowed_some("key", "read")  # The limits on rows would reveal how many there are.
    if op.node is not None and op.node.verb == "get" and not op.node.node.id:
        return authz.node_read(op.node.node.node)
    if op.service is not None and op.service.verb == "get":
        requested = op.service.service
        instance = store.catalog.within(requested.namespace).instance(op.service.node, requested.id)
        return authz.service_read(
            instance.service.service if instance is not None else requested.service or requested.id
        )
    if op.check is not None and op.check.verb == "get":
        check = op.check.check
        existing_check = store.catalog.find_check(check.node, check.check_id, check.namespace)
        if existing_check is not None and existing_check.service_name:
            return authz.service_read(existing_check.service_name)
        if existing_check is None and is_foreign(check.namespace, authz):
            return authz.allowed_every("service", "read")
        return authz.node_read(check.node)
    return True


MAX_ROWS = 200_000
"""Maximum rows that a transaction may read."""
MAX_ROWS_WITH_WRITES = 5_000


def _prepare_operation(context: Context, op: TxnOp, authz: Authorizer) -> TxnOp:
    """Return an operation as it goes into the log. Raises RpcError for one that is invalid on its own."""
    store = context.fsm.store
    if not _can_read_target(store, op, authz):
        return _NO_OPERATION
    if op.kv is not None:
        entry, verb = op.kv.dir_ent, op.kv.verb
        if not entry.key and verb != "delete-tree":
            raise RpcError("Must provide key")
        if entry.expiration_time is not None:
            raise RpcError("keys cannot get a TTL in a transaction")
        if verb == "delete-tree":
            authz.require("key", "write-prefix", entry.key)
        elif verb in ("check-index", "check-session"):
            authz.require("key", "read", entry.key)
        elif verb not in ("get", "get-tree", "get-or-empty"):
            authz.require("key", "write", entry.key)
        if verb == "lock" and not store.kv.within(entry.namespace).may_lock(entry.key, store.clock()):
            raise RpcError(f'failed to lock key "{entry.key}" due to lock delay')
    elif op.node is not None:
        node = op.node.node
        refuse_peer(node)
        if op.node.verb == "get":  # The log would fall back from an unknown ID to the name.
            return TxnOp(node=TxnNodeOp(Node(id=node.id, node=node.id or node.node), "get"))
        check_node(node.node, node.id)
        if op.node.verb not in ("set", "cas"):
            # A deletion goes by the name. In the log an ID takes precedence, and its node may have been renamed.
            node = msgspec.structs.replace(node, id="")
        require_node_write(store, authz, node.node, node.id)
        if op.node.verb == "cas":
            node = _compare_by_name(store, node)
        node = msgspec.structs.replace(node, datacenter=node.datacenter or context.datacenter)
        return msgspec.structs.replace(op, node=TxnNodeOp(node=node, verb=op.node.verb))
    elif op.service is not None:
        if op.service.verb == "get":
            return op
        service = prepare_service(op.service.service, store.namespaces.enabled and op.service.verb in ("set", "cas"))
        refuse_peer(service)
        if op.service.verb in ("set", "cas"):
            check_metadata(op.service.node, service)
            require_service_write(store, authz, op.service.node, service)
        else:  # This ID may belong to a service with a different name.
            require_some_write(authz, service.namespace)
            existing = store.catalog.within(service.namespace).instance(op.service.node, service.id)
            authz.require("service", "write", (existing.service if existing is not None else service).service)
        return msgspec.structs.replace(op, service=msgspec.structs.replace(op.service, service=service))
    elif op.check is not None:
        check = op.check.check
        refuse_peer(check)
        if op.check.verb == "get":
            return op
        require_known_check(context, check)
        if not check.check_id:
            raise RpcError("Must provide check ID (Check.CheckID) or name (Check.Name)")
        if op.check.verb in ("set", "cas"):
            require_check_write(store, authz, check)
        else:
            require_check_deletion(store, authz, check)
        return msgspec.structs.replace(op, check=msgspec.structs.replace(op.check, check=check))
    elif op.session is not None:
        session = store.sessions.rows.get(op.session.session.id)
        if session is not None:
            authz.within(session.namespace).require("session", "write", session.node)
    return op


def _compare_by_name(store: Store, node: Node) -> Node:
    """Return the node of a check-and-set for the log, where the index is that of the row with its ID. Raises RpcError.

    The caller's index is that of the row with its name, so a rename needs 0.
    """
    same_id, same_name = store.catalog.nodes_with_id(node.id), store.catalog.node(node.node)
    if not same_id or same_id[0] == same_name:
        return node
    if same_name is not None or node.modify_index:
        raise RpcError(f'failed to set node "{node.node}", index is stale')
    return msgspec.structs.replace(node, modify_index=same_id[0].modify_index)


def _prepare_all(
    context: Context, args: TxnRequest | TxnReadRequest, authz: Authorizer
) -> tuple[list[TxnOp], list[TxnError]]:
    prepared, errors = [], []
    spellings = Spellings(context.fsm.store.catalog)
    namespaces: dict[str, Stored] = {}

    def find_namespace(named: str) -> Stored:
        if named not in namespaces:
            namespaces[named] = scope(context, args, named).namespace
        return namespaces[named]

    for position, op in enumerate(args.ops or ()):
        try:
            op, namespace = _place(context.fsm.store, op, args.namespace, find_namespace)
            prepared.append(_prepare_operation(context, spellings.resolve_operation(op), authz.within(namespace)))
            if namespace and is_write(op):
                context.fsm.store.namespaces.require_writable(namespace)
        except RpcError as error:
            errors.append(TxnError(op_index=position, what=error.text))
    return prepared, errors


def _check_tree_reads(context: Context, ops: list[TxnOp]) -> list[TxnError]:
    """Return an error if a transaction with writes reads too many keys, as every server repeats those reads."""
    remaining = MAX_ROWS_WITH_WRITES
    for position, op in enumerate(ops):
        if op.kv is not None and op.kv.verb == "get-tree":
            keys = context.fsm.store.kv.within(op.kv.dir_ent.namespace)
            remaining -= sum(1 for _ in islice(keys.entries.with_prefix(op.kv.dir_ent.key), remaining + 1))
            if remaining < 0:
                text = f"a transaction that writes may read at most {MAX_ROWS_WITH_WRITES} keys with get-tree"
                return [TxnError(op_index=position, what=text)]
    return []


@write("Txn.Apply")
async def apply(context: Context, args: TxnRequest) -> TxnResponse:
    """Apply operations, all or none."""
    for _ in range(LOCK_ATTEMPTS - 1):
        with contextlib.suppress(StaleCommand):
            return await _validate_and_propose(context, args)
    return await _validate_and_propose(context, args)


async def _validate_and_propose(context: Context, args: TxnRequest) -> TxnResponse:
    authz = authorizer(context, args)
    ops, errors = _prepare_all(context, args, authz)
    errors = errors or _check_tree_reads(context, ops)
    if errors:
        lacks_namespace = any(row.what.startswith((NamespaceNotFound.TEXT, NamespacesDisabled.TEXT)) for row in errors)
        if lacks_namespace and not await confirm_namespaces(context):
            raise StaleCommand("the namespaces have changed in the meantime")
        return TxnResponse(errors=errors)
    author, judged = find_author(context, args.token), judged_at(context) if txn.locked_keys(ops) else 0
    added = _plan_new_ids(context.fsm.store, ops)
    command = msgspec.structs.replace(args, ops=added + ops, token="", author=author, judged_at=judged, namespace="")
    result = await propose(context, CommandType.TXN, command, list(_counted_rows(ops)))
    assert isinstance(result, TxnResponse)
    if added:
        result = _without_first(result, added)
    if result.results and not authz.allows_all:
        seen = [row for row in result.results if _can_read_result(row, authz)]
        return msgspec.structs.replace(result, results=seen)
    return result


def _plan_new_ids(store: Store, ops: list[TxnOp]) -> list[TxnOp]:
    """Return the operations that must precede a transaction whose first use of a node sets another ID.

    They compare the node's index, so a matching `cas` in `ops` is replaced by `set`.
    """
    added: list[TxnOp] = []
    seen: set[str] = set()
    for position, op in enumerate(item.node for item in ops):
        if op is None:
            continue
        names = {NodeName(op.node.node), op.node.id.lower()} - {""}
        names.update(NodeName(row.node) for row in store.catalog.nodes_with_id(op.node.id))
        old = store.catalog.node(op.node.node)
        if old is not None and seen.isdisjoint({*names, old.id.lower()}):
            is_written = op.verb == "set" or (op.verb == "cas" and op.node.modify_index == old.modify_index)
            if is_written and (steps := plan_new_id(store, op.node.node, op.node.id)):
                added += steps
                ops[position] = TxnOp(node=TxnNodeOp(op.node, "set"))
        seen |= names
    return added


def _without_first(response: TxnResponse, added: list[TxnOp]) -> TxnResponse:
    """Hide the operations that were put before the caller's. Raises StaleCommand."""
    count = len(added)
    if not response.errors:
        deletions = sum(op.node is not None and op.node.verb == "delete-cas" for op in added)  # They have no result.
        return TxnResponse(results=(response.results or [])[count - deletions :])
    if response.errors[0].op_index < count:
        raise StaleCommand("a node has changed in the meantime")
    return TxnResponse(errors=[TxnError(op_index=row.op_index - count, what=row.what) for row in response.errors])


def _counted_rows(ops: Iterable[TxnOp]) -> Iterator[DirEntry | Instance | HealthCheck]:
    for op in ops:
        if op.kv is not None:
            yield from long_keys(op.kv.verb, op.kv.dir_ent)
        if op.service is not None and op.service.verb in ("set", "cas"):
            yield Instance(op.service.node, op.service.service)
        if op.check is not None and op.check.verb in ("set", "cas"):
            yield op.check.check


def _can_read_result(row: TxnResult, authz: Authorizer) -> bool:
    if row.kv is not None:
        return authz.within(row.kv.namespace).key_read(row.kv.key)
    if row.node is not None:
        return authz.node_read(row.node.node)
    if row.service is not None:
        return authz.within(row.service.namespace).service_read(row.service.service)
    if row.check is not None:
        name = row.check.service_name
        return authz.within(row.check.namespace).service_read(name) if name else authz.node_read(row.check.node)
    return True


@read("Txn.Read")
def read_transaction(context: Context, args: TxnReadRequest, watch: Watch | None) -> TxnReadResponse | Refusal:
    """Run operations that only read. It never blocks: there is no common index for them."""
    authz = authorizer(context, args)
    ops, errors = _prepare_all(context, args, authz)
    if errors:
        return Refusal(TxnReadResponse(errors=errors))
    if any(is_write(op) for op in ops):
        raise RpcError("Transaction contains writes")
    results, failed = txn.apply_operations(context.fsm.store, 0, ops, MAX_ROWS)
    if results is None or authz.allows_all:
        return TxnReadResponse(results=results, errors=failed)
    trees = [op.kv.dir_ent for op in ops if op.kv is not None and op.kv.verb == "get-tree"]
    hidden = any(op is _NO_OPERATION for op in ops) or not all(
        authz.within(tree.namespace).key_read_below(tree.key) for tree in trees
    )
    seen = [row for row in results if _can_read_result(row, authz)]
    return TxnReadResponse(results=seen, results_filtered_by_acls=hidden)
