"""/v1/operator/keyring: the keys that encrypt gossip."""

import re
from typing import Annotated, Any

from agent.http.descriptions import Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, ApiResponse, HttpError, route
from model.codec.wire import OMIT, Wire
from model.go.booleans import BOOLEANS, TRUE
from model.structs.operator import KeyringRequest, KeyringResponse

MAX_RELAY = 5
OPERATIONS = {"GET": "list", "POST": "install", "PUT": "use", "DELETE": "remove"}
RELAY = Param("relay-factor", "Number of other members that relay each response; at most 5.", "number")
LOCAL_ONLY = Param("local-only", "Only this datacenter (GET only).", "truth")


class KeyBody(Wire, frozen=True):
    """The body of a change. As in Consul, `token` and `local_only` have no effect."""

    key: str = ""
    relay_factor: Annotated[int, OMIT] = 0
    token: Annotated[str, OMIT] = ""
    local_only: Annotated[bool, OMIT] = False


@route(
    "GET POST PUT DELETE",
    "/v1/operator/keyring",
    Operation(
        query=(RELAY, LOCAL_ONLY),
        body=KeyBody,
        answer=list[dict[str, Any]],
        summary="List (GET), install (POST), use (PUT) or remove (DELETE) a key; only GET returns a body.",
    ),
)
async def keyring(request: ApiRequest) -> Any:
    """List (GET), install (POST), use (PUT) or remove (DELETE) a key. Raises HttpError."""
    body = KeyBody() if request.method == "GET" else await request.body(KeyBody, limit=SMALL_BODY)
    args = KeyringRequest(
        operation=OPERATIONS[request.method],
        key=body.key,
        relay_factor=_relay_factor(request.param("relay-factor") or str(body.relay_factor)),
        local_only=_local_only(request),
        datacenter=request.agent.config.datacenter,
        token=request.token,
    )
    reply = await request.call("Internal.KeyringOperation", args)
    rows = reply.responses or []
    errors = [error for row in rows for error in _format_errors(row)]
    if errors:
        noun = "error" if len(errors) == 1 else "errors"
        lines = "".join(f"\t* {error}\n" for error in errors)
        raise HttpError(500, f"{len(errors)} {noun} occurred:\n{lines}\n")
    return [_response_row(row) for row in rows] if request.method == "GET" else ApiResponse()


def _relay_factor(value: str) -> int:
    if not re.fullmatch(r"[+-]?[0-9]{1,19}", value):
        raise HttpError(400, f'Error parsing relay factor: strconv.Atoi: parsing "{value}": invalid syntax')
    if not 0 <= int(value) <= MAX_RELAY:
        raise HttpError(400, f"Invalid relay-factor: Relay factor must be in range: [0, {MAX_RELAY}]")
    return int(value)


def _local_only(request: ApiRequest) -> bool:
    value = request.param("local-only")
    if not value:
        return False
    if value not in BOOLEANS:
        raise HttpError(400, f'Error parsing local-only: strconv.ParseBool: parsing "{value}": invalid syntax')
    if value in TRUE and request.method != "GET":
        raise HttpError(400, "Invalid use of local-only: local-only can only be used with GET requests")
    return value in TRUE


def _format_errors(row: KeyringResponse) -> list[str]:
    if not row.error:
        return []
    pool = "WAN" if row.wan else f"{row.datacenter} (LAN)" + f" [{row.segment}]" * bool(row.segment)
    return [
        f"{pool} error: {row.error}",
        *(f"{node}: {message}" for node, message in sorted((row.messages or {}).items())),
    ]


def _response_row(row: KeyringResponse) -> dict[str, Any]:
    return {
        "WAN": row.wan,
        "Datacenter": row.datacenter,
        "Segment": row.segment,
        **({"Messages": row.messages} if row.messages else {}),
        "Keys": row.keys or {},
        "PrimaryKeys": row.primary_keys or {},
        "NumNodes": row.num_nodes,
    }
