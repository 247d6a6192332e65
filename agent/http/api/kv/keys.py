"""/v1/kv and /v1/txn."""

from typing import Any
from urllib.parse import urlencode

from agent.cluster.views.blocks import EncodedRows
from agent.http.api.kv.entry_json import encode_entries
from agent.http.api.kv.txn_bodies import TXN_OP, parse_operations
from agent.http.descriptions import ASK, CAS, DC, READ, NoBody, Operation, Param, Raw
from agent.http.numbers import parse_unsigned
from agent.http.reads import ReadPlan, read_route
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, meta_headers, route
from agent.http.row_responses import respond_with_rows
from model.go.durations import SECOND, DurationError, parse_duration
from model.go.json import JsonError, encode_json
from model.go.text import go_quote
from model.namespaces import unresolved
from model.structs.kv import DirEntry, IndexedDirEntries, IndexedKeyList, KeyListRequest, KeyRequest, KVSRequest
from model.structs.txn import (
    TxnError,
    TxnReadRequest,
    TxnReadResponse,
    TxnRequest,
    TxnResult,
    is_write,
)
from model.structs.txn import TxnResponse as Results

RECURSE = Param("recurse", "All keys with this prefix.", "flag")
RAW = Param("raw", "Only the value, as it was written.", "flag")
KEYS = (
    *READ,
    RECURSE,
    Param("keys", "Only the names of the keys with this prefix.", "flag"),
    Param("separator", "With `keys`: list names only up to this separator."),
    RAW,
)
FLAGS = Param("flags", "Number to store with the value.", "number")
ACQUIRE = Param("acquire", "ID of the session that locks the key.")
RELEASE = Param("release", "ID of the session that unlocks the key.")
TTL = Param("ttl", "Delete the key after this time, unless it is written again.", "duration")
VALUE = Raw("application/octet-stream", "The value, at most `limits.kv_max_value_size` bytes.")

TXN_ANSWER = {"Results": list[TxnResult] | None, "Errors": list[TxnError] | None}
_CREATING_VERBS = ("set", "cas", "lock")


@read_route(
    "/v1/kv/",
    Operation(
        "{key}",
        KEYS,
        answer=list[DirEntry] | list[str],
        also=("text/plain",),
        statuses={404: NoBody("There is no such key.")},
    ),
    Operation(
        "",
        KEYS,
        answer=list[DirEntry] | list[str],
        statuses={404: NoBody("There is no such key.")},
        summary="All keys (`?recurse`), or their names (`?keys`).",
    ),
    prefix=True,
)
def read(request: ApiRequest) -> ReadPlan:
    """One key, all keys below a prefix (`?recurse`), or their names (`?keys`)."""
    key = request.rest
    if request.has("keys"):
        separator = request.param("separator", request.param("seperator"))
        list_args = KeyListRequest(prefix=key, seperator=separator, **request.query_options())
        return ReadPlan("KVS.ListKeys", list_args, lambda reply: _compose_keys(request, reply))
    options = request.query_options()
    recurse = request.has("recurse")
    if not key and not recurse:
        raise HttpError(400, "Missing key name")
    args = KeyRequest(key=key, **options)
    return ReadPlan("KVS.List" if recurse else "KVS.Get", args, lambda reply: compose_entries(request, reply))


def compose_entries(request: ApiRequest, reply: IndexedDirEntries) -> ApiResponse:
    """Return the response with entries, or with `?raw` one value."""
    headers = meta_headers(reply, request, consistency=False)
    if not reply.entries:
        return ApiResponse(b"", 404, "", headers)
    if request.has("raw") and not request.has("recurse"):
        headers["X-Content-Type-Options"] = "nosniff"
        headers["Content-Security-Policy"] = "sandbox"
        return ApiResponse(reply.entries[0].value or b"", 200, "text/plain", headers)
    if isinstance(reply.entries, EncodedRows):
        return respond_with_rows(request, reply.entries, reply, headers)
    return ApiResponse(encode_entries(reply.entries, request.pretty), 200, JSON, headers)


def _compose_keys(request: ApiRequest, reply: IndexedKeyList) -> ApiResponse:
    headers = meta_headers(reply, request, consistency=False)
    if not reply.keys and request.rest:
        return ApiResponse(b"", 404, "", headers)
    return ApiResponse(encode_json(reply.keys or [], request.pretty), 200, JSON, headers)


@route("PUT", "/v1/kv/", Operation("{key}", (DC, FLAGS, CAS, ACQUIRE, RELEASE, TTL), VALUE, bool), prefix=True)
async def write(request: ApiRequest) -> bool:
    """Write a key; `?cas`, `?acquire` and `?release` make the write conditional."""
    key = request.rest
    if not key:
        raise HttpError(400, "Missing key name")
    params = request.params
    if params and sum(name in params for name in ("cas", "acquire", "release")) > 1:
        raise HttpError(400, f"Conflicting flags: {shown_flags(request)}")
    if "release" not in params:
        _check_key(request, key)
    flags = parse_unsigned(request.param("flags")) if "flags" in params else 0
    op, session, index = "set", "", 0
    if "cas" in params:
        op, index = "cas", parse_unsigned(request.param("cas"))
    elif "acquire" in params:
        op, session = "lock", request.param("acquire").lower()
    elif "release" in params:
        op, session = "unlock", request.param("release").lower()
    ttl = _parse_ttl(request.param("ttl")) if "ttl" in params else 0
    value = await request.raw_body(request.agent.config.kv_max_value_size)
    named = unresolved(request.namespace)
    entry = DirEntry(key=key, value=value or None, flags=flags, session=session, modify_index=index, namespace=named)
    args = KVSRequest(op=op, dir_ent=entry, ttl=ttl, datacenter=request.datacenter)
    result = await request.call("KVS.ApplyExpiring" if ttl else "KVS.Apply", args)
    return True if op == "set" else bool(result)


def _parse_ttl(text: str) -> int:
    try:
        ttl = parse_duration(text)
    except DurationError as error:
        raise HttpError(400, f"Invalid ttl: {error}") from None
    if ttl < SECOND:
        raise HttpError(400, "Invalid ttl: it must be at least 1s")
    return ttl


def _check_key(request: ApiRequest, key: str) -> None:
    """Raise HttpError unless a key may be written; existing keys can always be read, unlocked and deleted."""
    if request.agent.config.disable_kv_key_validation:
        return
    if key.strip(" ") != key:
        raise HttpError(400, f"Invalid key {go_quote(key)}: it begins or ends with a space")
    if ".." in key.split("/"):
        raise HttpError(400, f'Invalid key {go_quote(key)}: it has a ".." segment')


def shown_flags(request: ApiRequest) -> str:
    """Return the query with its keys sorted, as Go encodes it."""
    pairs = [(key, value) for key in sorted(request.params) for value in request.params[key]]
    return urlencode(pairs, errors="surrogateescape")


@route(
    "DELETE",
    "/v1/kv/",
    Operation("{key}", (DC, CAS, RECURSE), answer=bool),
    Operation("", (DC, RECURSE), answer=bool, summary="Delete all keys, with `?recurse`."),
    prefix=True,
)
async def delete(request: ApiRequest) -> bool:
    """Remove a key, or all below a prefix."""
    key = request.rest
    recurse = request.has("recurse")
    if request.has("cas") and recurse:
        raise HttpError(400, f"Conflicting flags: {shown_flags(request)}")
    if not key and not recurse:
        raise HttpError(400, "Missing key name")
    op, index = "delete-tree" if recurse else "delete", 0
    if request.has("cas"):
        op, index = "delete-cas", parse_unsigned(request.param("cas"))
    entry = DirEntry(key=key, modify_index=index, namespace=unresolved(request.namespace))
    result = await request.call("KVS.Apply", KVSRequest(op=op, dir_ent=entry, datacenter=request.datacenter))
    return bool(result) if op == "delete-cas" else True


@route(
    "PUT",
    "/v1/txn",
    Operation(query=(*ASK,), body=[TXN_OP], answer=TXN_ANSWER, statuses={409: "Nothing changed; `Errors` says why."}),
)
async def transaction(request: ApiRequest) -> ApiResponse:
    """Execute several operations atomically."""
    limit = max(request.agent.config.txn_max_req_len, request.agent.config.kv_max_value_size)
    max_value = request.agent.config.kv_max_value_size
    try:
        ops = await request.parse_body(lambda raw: parse_operations(raw, max_value), limit, "txn_max_req_len")
    except JsonError as error:
        raise HttpError(400, f"Failed to parse body: {error}") from None
    for op in ops:
        if op.kv is not None and op.kv.verb in _CREATING_VERBS:
            _check_key(request, op.kv.dir_ent.key)
    if any(is_write(op) for op in ops):
        reply: Results = await request.call(
            "Txn.Apply", TxnRequest(ops=ops, datacenter=request.datacenter, namespace=request.namespace)
        )
        failed = bool(reply.errors)
        body = {"Results": None if failed else reply.results or [], "Errors": reply.errors}
        return ApiResponse(encode_json(body, request.pretty, is_bare=True), 409 if failed else 200, JSON)
    options = request.query_options()
    return await request.answer(
        "Txn.Read", TxnReadRequest(ops=ops, **options), lambda reply: _compose_read_response(request, reply)
    )


def _compose_read_response(request: ApiRequest, answer: TxnReadResponse) -> ApiResponse:
    headers = {
        "X-Consul-LastContact": str(answer.last_contact // 1_000_000),
        "X-Consul-KnownLeader": "true" if answer.known_leader else "false",
    }
    failed = bool(answer.errors)
    body: dict[str, Any] = {
        "Results": None if failed else answer.results or [],
        "Errors": answer.errors or None,
        "Index": answer.index,
        "LastContact": answer.last_contact,
        "KnownLeader": answer.known_leader,
        "ConsistencyLevel": "",
        "NotModified": False,
        "Backend": 0,
        "ResultsFilteredByACLs": answer.results_filtered_by_acls,
    }
    return ApiResponse(encode_json(body, request.pretty, is_bare=True), 409 if failed else 200, JSON, headers)
