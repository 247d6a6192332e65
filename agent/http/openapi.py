"""/v1/openapi.json: the HTTP API described by its own route table, as OpenAPI 3.1.

The description of a route is beside its handler (`agent.http.descriptions`); schemas come from the structs that bodies
are decoded into. Paths in OpenAPI cannot say that a parameter may contain slashes; those that may are marked
`x-holds-slashes`.
"""

import asyncio
import inspect
import re
from functools import cache
from typing import Any

from agent.config.version import VERSION
from agent.http.api import TAGS
from agent.http.descriptions import NoBody, Operation, Param, Raw
from agent.http.routing import JSON, ROUTES, ApiRequest, ApiResponse, Handler, Route, route
from agent.http.schemas import DURATION_TEXT, Schema, Schemas
from agent.http.tenants import list_tenant_parameters
from model.go.json import encode_json

OPENAPI = "3.1.0"
METHODS_WITHOUT_BODY = ("GET",)
PRETTY = Param("pretty", "Indent the response.", "flag")
_TENANT_PARAMETERS = {
    name: {"name": name, "in": place, "description": text, "schema": {"type": "string"}}
    for name, place, text in (
        (
            "ns",
            "query",
            "Namespace of the request, unless its body names one; by default, that of the token. Lists accept `*` "
            "for all.",
        ),
        ("X-Consul-Namespace", "header", "Like `ns`, which takes precedence."),
        ("partition", "query", "Admin partition. Only `default` is accepted, once namespaces are enabled."),
    )
}
_UNDESCRIBED_REST = "{name}"
_KINDS: dict[str, Schema] = {
    "text": {"type": "string"},
    "number": {"type": "integer", "format": "uint64", "minimum": 0, "maximum": (1 << 64) - 1},
    "flag": {"type": "string"},
    "truth": {"type": "boolean"},
    "duration": {"type": "string", "pattern": DURATION_TEXT},
}
_TEXT_BODY: Schema = {"text/plain": {"schema": {"type": "string"}}}
_COMPONENTS = "#/components/"
_COMMON_ERRORS = {
    400: "The request is invalid; the body says why.",
    403: "Not allowed: by `allow_write_http_from`, `block_endpoints` or the token.",
    404: "Something that the request names does not exist, such as its namespace.",
    413: "The body or the value is too large.",
    422: "The write would exceed a quota of its namespace.",
    429: "Too many requests or connections.",
    500: "The cluster refused the request, or cannot answer it now (no leader); the body says why.",
}
"""Errors that any route may return."""
_PARAMS_WITH_SLASHES = frozenset(("key", "rest"))
_INTRODUCTION = (
    "Consul's HTTP API as lictor serves it. Errors are plain text, with the texts and status codes of Consul: "
    "note that it answers some bad requests with 500. Reads carry `X-Consul-Index`; with `?index=` and that number "
    "they wait for a change."
)


@cache
def document() -> dict[str, Any]:
    """Return the whole document; it is the same for every agent of this version."""
    schemas = Schemas()
    paths: dict[str, dict[str, Any]] = {}
    for entry in sorted(ROUTES.routes(), key=lambda item: item.path):
        for method, handler in entry.handlers.items():
            for operation in entry.operations[method]:
                path = _path(entry, operation)
                paths.setdefault(path, {})[method.lower()] = _operation(method, path, handler, operation, schemas)
    return {
        "openapi": OPENAPI,
        "info": {
            "title": "lictor",
            "version": VERSION,
            "description": _INTRODUCTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{}, {"token": []}, {"bearer": []}, {"query": []}],
        "tags": [{"name": name, "description": text} for name, text in sorted(_tags().items())],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
                "bearer": {"type": "http", "scheme": "bearer"},
                "query": {"type": "apiKey", "in": "query", "name": "token"},
            },
            "parameters": {name: _parameter(param) for name, param in sorted(_shared_parameters().items())}
            | _TENANT_PARAMETERS,
            "responses": {str(status): _error_response(text) for status, text in _COMMON_ERRORS.items()},
            "schemas": dict(sorted(schemas.components.items())),
        },
    }


def _path(entry: Route, operation: Operation) -> str:
    if not entry.prefix:
        return entry.path
    return entry.path + (_UNDESCRIBED_REST if operation.rest is None else operation.rest)


def _tag(handler: Handler) -> str:
    return TAGS[handler.__module__]


def _tags() -> dict[str, str]:
    """Return each tag, with the first line of the docstring of its first module by name."""
    modules = {inspect.getmodule(handler) for entry in ROUTES.routes() for handler in entry.handlers.values()}
    last_first = sorted(filter(None, modules), key=lambda module: module.__name__, reverse=True)
    return {TAGS[module.__name__]: (module.__doc__ or "").partition("\n")[0] for module in last_first}


def _operation(method: str, path: str, handler: Handler, operation: Operation, schemas: Schemas) -> dict[str, Any]:
    summary = operation.summary or inspect.cleandoc(handler.__doc__ or "")
    words = [_tag(handler), method.lower(), *re.findall(r"[A-Za-z0-9]+", path.removeprefix("/v1"))]
    parameters = [_path_parameter(name) for name in re.findall(r"{(\w+)}", path)]
    parameters += [_query_parameter(param) for param in (*operation.query, PRETTY)]
    own_names = {param.name for param in operation.query}
    parameters += [_reference(name) for name in list_tenant_parameters(path) if name not in own_names]
    description: dict[str, Any] = {
        "operationId": "_".join(words),
        "tags": [_tag(handler)],
        "summary": summary,
        "parameters": parameters,
        "responses": _responses(operation, schemas),
    }
    if operation.body is not None and method not in METHODS_WITHOUT_BODY:
        description["requestBody"] = _request_body(operation.body, schemas)
    return description


def _path_parameter(name: str) -> dict[str, Any]:
    parameter = {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
    return {**parameter, "x-holds-slashes": True} if name in _PARAMS_WITH_SLASHES else parameter


@cache
def _shared_parameters() -> dict[str, Param]:
    """Return by name the parameters that mean the same wherever they are used; the first definition wins."""
    shared: dict[str, Param] = {}
    for entry in sorted(ROUTES.routes(), key=lambda item: item.path):
        for operations in entry.operations.values():
            for param in (PRETTY, *(param for item in operations for param in item.query)):
                shared.setdefault(param.name, param)
    return shared


def _query_parameter(param: Param) -> dict[str, Any]:
    is_shared = _shared_parameters()[param.name] == param and param.name not in _TENANT_PARAMETERS
    return _reference(param.name) if is_shared else _parameter(param)


def _reference(name: str) -> dict[str, Any]:
    return {"$ref": f"{_COMPONENTS}parameters/{name}"}


def _parameter(param: Param) -> dict[str, Any]:
    schema: Schema = {**_KINDS[param.kind], **({"enum": list(param.choice)} if param.choice else {})}
    if param.many:
        schema = {"type": "array", "items": schema}
    parameter: dict[str, Any] = {"name": param.name, "in": "query", "description": param.text, "schema": schema}
    if param.required:
        parameter["required"] = True
    if param.kind == "flag":
        parameter["allowEmptyValue"] = True
    return parameter


def _request_body(body: Any, schemas: Schemas) -> dict[str, Any]:
    if isinstance(body, Raw):
        content: Schema = {body.content_type: {"schema": {}}}
        return {"description": body.text, "required": False, "content": content}
    return {"required": True, "content": {JSON: {"schema": schemas.of(body)}}}


def _responses(operation: Operation, schemas: Schemas) -> dict[str, Any]:
    responses: dict[str, Any] = {"200": _success_response(operation, schemas)}
    for status in sorted({*_COMMON_ERRORS, *operation.statuses}):
        if status in operation.statuses:
            responses[str(status)] = _error_response(operation.statuses[status], also_json=operation.answer is not None)
        else:
            responses[str(status)] = {"$ref": f"{_COMPONENTS}responses/{status}"}
    return responses


def _error_response(text: str, also_json: bool = False) -> dict[str, Any]:
    """Return the description of an error; some routes return errors as JSON, too."""
    if isinstance(text, NoBody):
        return {"description": str(text)}
    return {"description": text, "content": {JSON: {"schema": {}}, **_TEXT_BODY} if also_json else _TEXT_BODY}


def _success_response(operation: Operation, schemas: Schemas) -> dict[str, Any]:
    answer = operation.answer
    if answer is None:
        return {"description": "Done."}
    if isinstance(answer, Raw):
        return {"description": answer.text, "content": {answer.content_type: {"schema": {}}}}
    content: Schema = {JSON: {"schema": schemas.of(answer)}}
    content |= {kind: {"schema": {"type": "string"}} for kind in operation.also}
    return {"description": "The response.", "content": content}


@cache
def _encode_document(pretty: bool) -> bytes:
    return encode_json(document(), pretty)


def render_document() -> bytes:
    """Return the contents of `docs/openapi.json`: the document, indented, with a line break at the end."""
    return _encode_document(True)


@route("GET", "/v1/openapi.json", Operation(answer=dict[str, Any]))
async def openapi(request: ApiRequest) -> ApiResponse:
    """This description of the HTTP API."""
    return ApiResponse(await asyncio.to_thread(_encode_document, request.pretty), 200, JSON)  # Slow the first time.
