"""/v1/config-documents: documents of other meshes, which are translated to configuration entries."""

from typing import Any

from agent.http.descriptions import DC, READ, Operation
from agent.http.routing import JSON, ApiRequest, ApiResponse, route
from model.structs.config_rpc import (
    ConfigDocument,
    ConfigDocumentsRequest,
    ConfigDocumentsResponse,
    ConfigEntryListAllRequest,
)

MAX_DOCUMENTS = 1 << 24
"""Maximum body size in bytes; a body holds all documents of a directory or a Kubernetes cluster."""
_ENTRY = {"Kind": str, "Name": str}
_PLACED = {**_ENTRY, "Namespace": str}
_BODY = {
    "Source": str,
    "Owner": str,
    "Documents": [{"Document": dict[str, Any], "Names": dict[str, Any] | None, "Migrate": bool}],
    "Delete": [dict[str, Any]],
    "DeleteMakersOf": [_ENTRY],
    "Delta": {"Documents": [int], "Entries": [_PLACED]},
    "Prune": bool,
    "Force": bool,
    "Strict": bool,
    "DryRun": bool,
}
_RESPONSE = {
    "Written": bool,
    "Problems": [{"Position": int, "Document": str, "Field": str, "Reason": str, "Refused": bool, "Code": str}],
    "Changes": [{**_PLACED, "Before": dict[str, Any] | None, "After": dict[str, Any] | None}],
    "Unchanged": [_PLACED],
    "Left": [str],
}


@route("GET", "/v1/config-documents", Operation(query=READ, answer=list[ConfigDocument]))
async def list_documents(request: ApiRequest) -> ApiResponse:
    """The documents of other meshes, and the entries that they create."""
    args = ConfigEntryListAllRequest(**request.query_options())
    return await request.answer(
        "ConfigEntry.ListDocuments", args, lambda reply: request.json(reply.documents or [], reply)
    )


@route("PUT", "/v1/config-documents", Operation(query=(DC,), body=_BODY, answer=_RESPONSE))
async def apply(request: ApiRequest) -> ApiResponse:
    """Write and delete documents of other meshes."""
    raw = await request.raw_body(MAX_DOCUMENTS)
    args = ConfigDocumentsRequest(
        datacenter=request.datacenter, body=raw, token=request.token, namespace=request.namespace
    )
    reply: ConfigDocumentsResponse = await request.call("ConfigEntry.ApplyDocuments", args)
    return ApiResponse(reply.body, 200, JSON)
