"""Consul's commands for the catalog. A service or check has the ID that it was last written with."""

from collections.abc import Collection

from msgspec.structs import replace

from mesh.services.metadata import consul_metadata_problem
from model.errors import RpcError
from model.names import find_spelling
from model.structs.catalog import HealthCheck, Node, NodeService
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from model.structs.session import Session
from model.structs.txn import TxnCheckOp, TxnNodeOp, TxnOp, TxnRequest, TxnResponse, TxnResult
from server.state import txn
from server.state.catalog import Catalog, list_checks, to_node
from server.state.store import Store

_SET_VERBS = ("set", "cas")
_MAX_WEIGHT = 65535


def register(store: Store, index: int, request: RegisterRequest) -> None:
    """Write a node and, if given, a service and checks. Raises RpcError."""
    catalog = store.catalog.writable_catalog(request.peer_name)
    if not request.skip_node_update or not catalog.has_node(request.node):
        _put_node(catalog, index, to_node(request))
    if request.service is not None:
        _rename_service(catalog, index, request.node, request.service.id)
        catalog.put_service(index, request.node, _prepare_service(request.service))
    for check in list_checks(request):
        check = replace(check, service_id=catalog.spell_service_id(request.node, check.service_id))
        catalog.validate_check(request.node, check)
        _rename_check(store, catalog, index, check)
        catalog.put_check(index, check)


def deregister(store: Store, index: int, request: DeregisterRequest) -> None:
    """Remove a service, a check or a node."""
    catalog = store.catalog.for_peer(request.peer_name)
    service_id = catalog.spell_service_id(request.node, request.service_id)
    check_id = catalog.spell_check_id(request.node, request.check_id)
    store.catalog.deregister(index, replace(request, service_id=service_id, check_id=check_id))


def apply_transaction(store: Store, index: int, request: TxnRequest) -> TxnResponse:
    """Apply all operations or none."""
    return txn.apply_transaction(store, index, request, _apply_operation)


def _apply_operation(store: Store, index: int, op: TxnOp) -> list[TxnResult]:
    """Apply an operation to the row as it is spelled, and then give the row the operation's spelling."""
    if op.node is not None:
        return _apply_node(store, index, op.node)
    if op.service is not None and op.service.verb in _SET_VERBS:
        op = TxnOp(service=replace(op.service, service=_prepare_service(op.service.service)))
    stored_op = _with_stored_ids(store.catalog, op)
    if stored_op.check is not None and _is_skipped(store.catalog, stored_op.check):
        return []
    results = txn.apply_operation(store, index, stored_op)
    if op.service is not None and op.service.verb in _SET_VERBS:
        _rename_service(store.catalog, index, op.service.node, op.service.service.id)
    elif op.check is not None and op.check.verb in _SET_VERBS:
        _rename_check(store, store.catalog, index, op.check.check)
    return results


def _with_stored_ids(catalog: Catalog, op: TxnOp) -> TxnOp:
    if op.kv is not None:
        entry = replace(op.kv.dir_ent, session=op.kv.dir_ent.session.lower())
        return TxnOp(kv=replace(op.kv, dir_ent=entry))
    if op.service is not None:
        service_id = catalog.spell_service_id(op.service.node, op.service.service.id)
        return TxnOp(service=replace(op.service, service=replace(op.service.service, id=service_id)))
    if op.check is not None:
        check = op.check.check
        check_id = catalog.spell_check_id(check.node, check.check_id)
        service_id = catalog.spell_service_id(check.node, check.service_id)
        return TxnOp(check=replace(op.check, check=replace(check, check_id=check_id, service_id=service_id)))
    return op


def _is_skipped(catalog: Catalog, op: TxnCheckOp) -> bool:
    """Return whether a check-and-set has the right index, but no node or service. Consul applies the rest then."""
    check, old = op.check, catalog.check(op.check.node, op.check.check_id)
    if op.verb != "cas" or check.modify_index != (old.modify_index if old is not None else 0):
        return False
    if check.service_id:
        return catalog.instance(check.node, check.service_id) is None
    return not catalog.has_node(check.node)


def _apply_node(store: Store, index: int, op: TxnNodeOp) -> list[TxnResult]:
    """Apply an operation on a node. A read goes by the ID if it has one, and a write always by the name."""
    catalog, node = store.catalog, op.node
    if op.verb in _SET_VERBS:
        old = catalog.node(node.node)
        if op.verb == "cas" and node.modify_index != (old.modify_index if old is not None else 0):
            raise RpcError(f'failed to set node "{node.node}", index is stale')
        _put_node(catalog, index, node)
        return [TxnResult(node=catalog.node(node.node))]
    if op.verb != "get":
        node = replace(node, id="")
    elif node.id and not catalog.nodes_with_id(node.id):
        raise RpcError(f'node "{node.node}" doesn\'t exist')
    return txn.apply_operation(store, index, TxnOp(node=replace(op, node=node)))


def _put_node(catalog: Catalog, index: int, node: Node) -> None:
    """Write a node, unless only the case of its name would change. Raises RpcError."""
    old = catalog.node(node.node)
    if old is not None and old == replace(
        node, node=old.node, create_index=old.create_index, modify_index=old.modify_index
    ):
        return
    catalog.put_node(index, node, replaces_external=True)
    if old is not None and old.node != node.node:  # Otherwise the next write of a check would count as a change.
        for check in catalog.checks_on(node.node):
            catalog.checks.put(replace(check, node=node.node))


def _prepare_service(service: NodeService) -> NodeService:
    """Return a service without invalid weights. Raises RpcError for invalid metadata."""
    if problem := consul_metadata_problem(service.kind, service.meta):
        raise RpcError(problem)
    weights = service.weights
    if weights is not None and 1 <= weights.passing <= _MAX_WEIGHT and 0 <= weights.warning <= _MAX_WEIGHT:
        return service
    return replace(service, weights=None)


def _rename_service(catalog: Catalog, index: int, node: str, service_id: str) -> None:
    """Give an ID to the instance that has it in another case, if there is one; it keeps its checks."""
    old = catalog.instance(node, catalog.spell_service_id(node, service_id))
    if old is None or old.service.id == service_id:
        return
    catalog.put_service(index, node, replace(old.service, id=service_id))
    for check in catalog.instance_checks(node, old.service.id):
        catalog.checks.put(replace(check, service_id=service_id))
    catalog.delete_service(index, node, old.service.id)


def _rename_check(store: Store, catalog: Catalog, index: int, check: HealthCheck) -> None:
    """Give a check's ID to the one that has it in another case, if there is one; it keeps its sessions."""
    old = catalog.check(check.node, catalog.spell_check_id(check.node, check.check_id))
    if old is None or old.check_id == check.check_id:
        return
    catalog.put_check(index, replace(old, check_id=check.check_id))
    if not catalog.peer:
        for session in store.sessions.for_node(check.node)[0]:
            store.sessions.rows.put(with_check_spellings(session, [check.check_id]))
    catalog.delete_check(index, check.node, old.check_id)


def with_check_spellings(session: Session, check_ids: Collection[str]) -> Session:
    """Return a session that spells the IDs of its checks as `check_ids` does."""

    def spell(ids: list[str] | None) -> list[str] | None:
        return ids and [find_spelling(check_id, check_ids) for check_id in ids]

    if session.service_checks:
        checks = [replace(check, id=find_spelling(check.id, check_ids)) for check in session.service_checks]
        session = replace(session, service_checks=checks)
    return replace(session, checks=spell(session.checks), node_checks=spell(session.node_checks))
