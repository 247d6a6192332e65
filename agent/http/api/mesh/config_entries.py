"""/v1/config: configuration entries."""

from typing import Any

import msgspec

from agent.http.descriptions import CAS, DC, READ, ROWS, Operation
from agent.http.numbers import parse_unsigned
from agent.http.routing import ApiRequest, ApiResponse, HttpError, meta_headers, route
from model.budget import charge
from model.errors import LockOut
from model.go.json import JsonError, parse_json, to_json
from model.go.weak_decode import WeakError
from model.kinds import EntryKind
from model.parsers.config_entry_input import parse_entry
from model.structs.config_rpc import (
    CONFIG_ENTRY_KINDS,
    ConfigEntry,
    ConfigEntryListAllRequest,
    ConfigEntryQuery,
    ConfigEntryRequest,
    ConfigEntryResponse,
    kind_of,
)

_ENTRY_COST = 80
"""The cost of each listed entry, charged to the event loop's budget."""


def entry_to_json(entry: Any) -> Any:
    """Return an entry as JSON, with its kind, which some structs lack."""
    body = to_json(entry)
    if "Kind" not in body:
        body = {"Kind": kind_of(entry), **body}
    return body


@route("PUT", "/v1/config", Operation(query=(DC, CAS), body=ConfigEntry, answer=bool))
async def apply(request: ApiRequest) -> bool:
    """Write an entry."""
    try:
        entry = await request.parse_body(lambda raw: parse_entry(parse_json(raw)))
    except (JsonError, WeakError) as error:
        raise HttpError(400, f"Request decoding failed: {error}") from None
    op = "upsert"
    if request.param("cas"):
        op = "upsert-cas"
        entry = msgspec.structs.replace(entry, modify_index=parse_unsigned(request.param("cas")))
    args = ConfigEntryRequest(
        op=op, datacenter=_target_of(request, kind_of(entry)), entry=entry, namespace=request.namespace
    )
    try:
        return bool(await request.call("ConfigEntry.Apply", args))
    except LockOut as error:
        raise HttpError(400, error.text) from None


def _split_path(request: ApiRequest) -> tuple[str, str | None]:
    """Return the kind and the name in the path; the name may be empty, and is None if no slash follows the kind."""
    kind, slash, name = request.rest.partition("/")
    return kind, name if slash else None


@route(
    "GET",
    "/v1/config/",
    Operation(
        "{kind}/{name}", ROWS, answer=ConfigEntry, statuses={404: "There is no such entry."}, summary="One entry."
    ),
    Operation("{kind}", ROWS, answer=list[ConfigEntry], summary="All entries of a kind."),
    Operation("", ROWS, answer=list[ConfigEntry], summary="All entries."),
    prefix=True,
)
async def read(request: ApiRequest) -> ApiResponse:
    """One entry, or all of a kind."""
    kind, name = _split_path(request)
    if not kind:
        return await request.answer(
            "ConfigEntry.ListAll",
            ConfigEntryListAllRequest(kinds=list(CONFIG_ENTRY_KINDS), knows_audit=True, **request.query_options()),
            lambda reply: request.json(_shown_list(reply.entries or []), reply),
        )
    if kind not in CONFIG_ENTRY_KINDS:
        raise HttpError(500, f"invalid config entry kind: {kind}")
    has_hidden_parts = kind in (EntryKind.SERVICE_INTENTIONS, EntryKind.BOUND_API_GATEWAY)
    options = {**request.query_options(), "knows_audit": has_hidden_parts}
    if name is None:
        return await request.answer(
            "ConfigEntry.List",
            ConfigEntryQuery(kind=kind, **options),
            lambda reply: request.json(_shown_list(reply.entries or []), reply),
        )

    def respond(reply: ConfigEntryResponse) -> ApiResponse:
        if reply.entry is None:
            message = f'Config entry not found for "{kind}" / "{name}"'
            raise HttpError(404, message, meta_headers(reply, request))
        return request.json(entry_to_json(reply.entry), reply)

    query = ConfigEntryQuery(kind=kind, name=name, ignores_case=True, **options)
    return await request.answer("ConfigEntry.Get", query, respond)


@route("GET", "/v1/internal/manual-entry/", Operation("{kind}/{name}", READ, answer=list[ConfigEntry]), prefix=True)
async def read_manual(request: ApiRequest) -> ApiResponse:
    """The part of an entry that no document in Kubernetes has, or an empty list. It needs `acl:write`."""
    kind, name = _split_path(request)
    return await request.answer(
        "ConfigEntry.GetManual",
        ConfigEntryQuery(kind=kind, name=name or "", **request.query_options()),
        lambda reply: request.json(_shown_list([reply.entry] if reply.entry is not None else []), reply),
    )


def _shown_list(entries: list[Any]) -> list[Any]:
    charge(_ENTRY_COST * len(entries))
    return [entry_to_json(entry) for entry in entries]


@route(
    "DELETE",
    "/v1/config/",
    Operation(
        "{kind}/{name}", (DC, CAS), answer=dict[str, Any] | bool, statuses={404: "The kind or the name is missing."}
    ),
    prefix=True,
)
async def delete(request: ApiRequest) -> Any:
    """Remove an entry."""
    kind, name = _split_path(request)
    if not kind or name is None:
        raise HttpError(404, "Must provide both a kind and name to delete")
    cls = CONFIG_ENTRY_KINDS.get(kind)
    if cls is None:
        raise HttpError(400, f"invalid config entry kind: {kind}")
    fields: dict[str, Any] = {"name": name} if "name" in cls.__struct_fields__ else {}
    if "kind" in cls.__struct_fields__:
        fields["kind"] = kind
    op = "delete"
    if request.param("cas"):
        op = "delete-cas"
        fields["modify_index"] = parse_unsigned(request.param("cas"))
    args = ConfigEntryRequest(
        op=op, datacenter=_target_of(request, kind), entry=cls(**fields), namespace=request.namespace
    )
    reply = await request.call("ConfigEntry.Delete", args)
    return reply.deleted if op == "delete-cas" else {}


def _target_of(request: ApiRequest, kind: str) -> str:
    """Return the datacenter of a write. As in Consul, `?dc=` matters only for exports: all others go to the primary."""
    return request.datacenter if kind == EntryKind.EXPORTED_SERVICES else ""
