"""The target of a call: the keys or the service in its arguments."""

from collections.abc import Sequence
from typing import Any

from model.structs.catalog_rpc import RegisterRequest, ServiceSpecificRequest
from model.structs.config_rpc import ServiceConfigRequest
from model.structs.discovery_chain import DiscoveryChainRequest
from model.structs.kv import KeyHistoryRequest, KeyListRequest, KeyRequest, KVSRequest
from model.structs.queries import PreparedQueryExecuteRequest
from model.structs.txn import TxnReadRequest, TxnRequest

MAX_TARGET = 100
"""Maximum length of a target: unauthorized callers can choose it, and operators read it."""
ELLIPSIS = "…"


def find_keys(args: Any) -> Sequence[str]:
    """Return the keys, or the prefix, that a call targets."""
    if isinstance(args, KVSRequest):
        return (args.dir_ent.key,)
    if isinstance(args, KeyRequest | KeyHistoryRequest):
        return (args.key,)
    if isinstance(args, KeyListRequest):
        return (args.prefix,)
    if isinstance(args, TxnRequest | TxnReadRequest):
        return [operation.kv.dir_ent.key for operation in args.ops or () if operation.kv is not None]
    return ()


def find_prefixes(method: str, args: Any) -> Sequence[str]:
    """Return the prefixes below which a call reads or deletes all keys."""
    if isinstance(args, TxnRequest | TxnReadRequest):
        operations = (operation.kv for operation in args.ops or () if operation.kv is not None)
        return [operation.dir_ent.key for operation in operations if operation.verb in ("get-tree", "delete-tree")]
    is_recursive = (
        method in ("KVS.List", "KVS.ListKeys")
        or (isinstance(args, KVSRequest) and args.op == "delete-tree")
        or (isinstance(args, KeyHistoryRequest) and args.recurse)
    )
    return find_keys(args) if is_recursive else ()


def find_service(args: Any) -> str:
    """Return the service or prepared query that a call targets; "" if it targets something else."""
    if isinstance(args, ServiceSpecificRequest):
        return args.service_name
    if isinstance(args, RegisterRequest):
        return args.service.service if args.service is not None else ""
    if isinstance(args, PreparedQueryExecuteRequest):
        return args.query_id_or_name
    return args.name if isinstance(args, DiscoveryChainRequest | ServiceConfigRequest) else ""


def describe_target(args: Any) -> str:
    """Describe the target of a call: `key=app/` for anything below that folder, `service=web`, or "".

    Long names are truncated, and end with `ELLIPSIS`.
    """
    keys = find_keys(args)
    if keys:
        folder, slash, _ = keys[0].partition("/")
        target = f"key={folder}{slash}"
    else:
        service = find_service(args)
        target = f"service={service}" if service else ""
    return target if len(target) <= MAX_TARGET else target[: MAX_TARGET - 1] + ELLIPSIS
