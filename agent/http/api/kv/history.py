"""/v1/kv-history, and /v1/operator/retention, which enables it.

The history has a path of its own: agents of earlier releases would ignore a parameter and return the current value.
"""

from typing import Any

import msgspec

from agent.http.api.kv.keys import RAW, RECURSE, compose_entries
from agent.http.descriptions import ASK, CAS, DC, READ, NoBody, Operation, Param
from agent.http.numbers import parse_unsigned
from agent.http.routing import SMALL_BODY, ApiRequest, ApiResponse, HttpError, route
from model.errors import HistoryUnavailable, InvalidHistorySetting, InvalidReapingSetting
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.kv import IndexedKeyChanges, KeyHistoryRequest
from model.structs.operator import Retention, RetentionSetRequest

DEFAULT_LIMIT = 100
_MAX_NUMBER = (1 << 63) - 1
_PARAMS = (
    *(*READ, RECURSE, RAW),
    Param("since", "Only changes after this index.", "number"),
    Param("limit", f"Number of changes, by default {DEFAULT_LIMIT}; 0 for all.", "number"),
    Param("at", "Instead of changes, the entries as they were right after this index.", "number"),
)
_STATUSES = {
    404: NoBody("With `at`: there was no such key."),
    410: "The history is disabled, or does not go back that far.",
}


@route(
    "GET",
    "/v1/kv-history/",
    Operation("{key}", _PARAMS, answer=Any, also=("text/plain",), statuses=_STATUSES),
    Operation("", _PARAMS, answer=Any, statuses=_STATUSES, summary="The history of all keys, with `?recurse`."),
    prefix=True,
)
async def history(request: ApiRequest) -> ApiResponse:
    """`Changes` of a key or a prefix, the newest first, and `OldestIndex`; with `?at`, the entries at that index."""
    if not request.rest and not request.has("recurse"):
        raise HttpError(400, "Missing key name")
    if request.has("at") and (request.has("since") or request.has("limit")):
        raise HttpError(400, "Cannot specify ?at with ?since or ?limit")
    args = KeyHistoryRequest(
        key=request.rest,
        recurse=request.has("recurse"),
        since=_read_number(request, "at" if request.has("at") else "since", 0),
        limit=_read_number(request, "limit", DEFAULT_LIMIT),
        **request.query_options(),
    )

    def compose_changes(reply: IndexedKeyChanges) -> ApiResponse:
        parts = {"OnlyPrefixes": reply.only_prefixes} if reply.only_prefixes else {}
        return request.json({"OldestIndex": reply.oldest_index, "Changes": reply.changes or [], **parts}, reply)

    try:
        if request.has("at"):
            return await request.answer("KVS.ListAt", args, lambda reply: compose_entries(request, reply))
        return await request.answer("KVS.History", args, compose_changes)
    except HistoryUnavailable as error:
        raise HttpError(410, error.own_text) from None


def _read_number(request: ApiRequest, name: str, default: int) -> int:
    return (
        min(_MAX_NUMBER, parse_unsigned(request.param(name), 400, f"Invalid {name}: "))
        if request.has(name)
        else default
    )


@route("GET", "/v1/operator/retention", Operation(query=ASK, answer=Retention))
async def retention(request: ApiRequest) -> Any:
    """How much history of keys is kept, and for how long dead nodes and services stay."""
    await request.require("operator", "read")
    return (await request.call("Operator.Retention", DCSpecificRequest(**request.query_options()))).retention


@route("PUT", "/v1/operator/retention", Operation(query=(DC, CAS), body=Retention, answer=bool))
async def set_retention(request: ApiRequest) -> bool:
    """Replace these settings; omitted ones are disabled."""
    settings = await request.body(Retention, limit=SMALL_BODY)
    settings = msgspec.structs.replace(settings, modify_index=_read_number(request, "cas", 0))
    args = RetentionSetRequest(retention=settings, cas=request.has("cas"), datacenter=request.datacenter)
    try:
        return bool(await request.call("Operator.RetentionSet", args))
    except (InvalidHistorySetting, InvalidReapingSetting) as error:
        raise HttpError(400, error.own_text) from None
