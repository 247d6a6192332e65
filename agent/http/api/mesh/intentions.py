"""/v1/connect/intentions."""

from typing import Any, NamedTuple

import msgspec

from agent.http.descriptions import ASK, CACHED, DC, READ, ROWS, WRITE, Operation, Param
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from model.errors import (
    DeletionRefused,
    IntentionNotFound,
    MalformedId,
    RpcError,
)
from model.go.json import JsonError, from_json, parse_json
from model.namespaces import NAMESPACES_IN_JSON, partition_problem, queried
from model.structs.intentions import (
    LOCKED_OUT,
    IndexedIntentionMatches,
    Intention,
    IntentionListRequest,
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryExact,
    IntentionQueryMatch,
    IntentionQueryRequest,
    IntentionRequest,
)
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_FORMS = "`SERVICE`, `NAMESPACE/SERVICE`, `NAMESPACE/*` or `*/*`"
SOURCE = Param("source", f"The source service: {_FORMS}.", required=True)
DESTINATION = Param("destination", f"The destination service: {_FORMS}.", required=True)
BY = Param("by", "Whether the names are sources or destinations.", required=True, choice=("source", "destination"))
NAMES = Param("name", f"A service: {_FORMS}.", many=True, required=True)
POLICIES = Param(
    "enforces-policies",
    "The client enforces workload policies, or only shows intentions. Otherwise it gets denials where one applies.",
    "flag",
)
UNLOCK = Param("unlock", "Remove only the denial that an earlier deletion has written.", "flag")
DELETION = Param("deletion", "Also report what a deletion would do: delete, nothing, lock-out or keep.", "flag")
_REFUSED = {409: "The deletion is refused: it would leave a policy in force, or there is no lockout to remove."}


class Side(NamedTuple):
    """A source or a destination as a request has it; without a namespace it is in that of the request."""

    name: str
    namespace: str = ""
    peer: str = ""


def one_name(request: ApiRequest, key: str, may_be_empty: bool = False) -> Side:
    """Return the service that a parameter names; only a source may be a peer's. Raises HttpError."""
    values = request.params.get(key, [])
    if len(values) != 1 or not (values[0] or may_be_empty):
        raise HttpError(500, f"required query parameter '{key}' not set")
    if request.method != "GET" and values[0].startswith("peer:/"):  # It would change a local service's intention.
        raise HttpError(500, f'{key} "{values[0]}" is invalid: the name of the peer is empty')
    return parse_name(values[0], key) if key == "source" else own_name(values[0], key)


def parse_name(text: str, key: str) -> Side:
    """Parse `[[partition/]namespace/]name` or `peer:x/[namespace/]name`. Raises HttpError."""
    peer, path = "", text
    if text.startswith("peer:"):
        peer, _, path = text[len("peer:") :].partition("/")
        if not path:
            raise HttpError(500, f'{key} "{text}" is invalid: need to specify the service name as well')
    if path.count("/") > 2:
        raise HttpError(500, f"{key} \"{text}\" is invalid: input can contain at most two '/'")
    partition, namespace, name = ["", "", *path.split("/")][-3:]
    if NAMESPACES_IN_JSON.get() and (problem := partition_problem(partition)):
        raise HttpError(400, f'{key} "{text}" is invalid: {problem}')
    return Side(name, namespace, peer)


def own_name(text: str, key: str) -> Side:
    """Return a service of this cluster. Raises HttpError for one of a peer."""
    side = parse_name(text, key)
    if text.startswith("peer:"):
        raise HttpError(500, f'{key} "{text}" is invalid: cannot specify a peer here')
    return side


async def _apply(request: ApiRequest, op: str, intention: Intention) -> Any:
    args = IntentionRequest(op=op, intention=intention, datacenter=request.datacenter, namespace=request.namespace)
    return await request.call("Intention.Apply", args)


async def _read_intention(request: ApiRequest, prefix: str = "Request decode failed: ", status: int = 400) -> Intention:
    """Decode the body without the fields that servers compute, for which clients may send any text."""

    def parse(raw: bytes) -> Intention:
        body = parse_json(raw)
        if isinstance(body, dict):
            body = {key: value for key, value in body.items() if key.lower() not in ("createdat", "updatedat", "hash")}
        return from_json(Intention, body)

    try:
        return await request.parse_body(parse)
    except JsonError as error:
        raise HttpError(status, f"{prefix}{error}") from None


def _between(intention: Intention, source: Side, destination: Side) -> Intention:
    return msgspec.structs.replace(
        intention,
        id="",
        source_name=source.name,
        source_ns=source.namespace,
        source_peer=source.peer,
        destination_name=destination.name,
        destination_ns=destination.namespace,
    )


def _intention_error(error: RpcError) -> Exception:
    if isinstance(error, IntentionNotFound):
        return HttpError(404, IntentionNotFound.TEXT)
    if isinstance(error, DeletionRefused):
        return HttpError(409, error.own_text)
    if isinstance(error, MalformedId) and not error.text.startswith("Intention lookup"):
        return HttpError(400, error.text)
    return error


@route("GET", "/v1/connect/intentions", Operation(query=ROWS, answer=list[Intention]))
async def list_intentions(request: ApiRequest) -> ApiResponse:
    """The intentions to the services of a namespace, or with `?ns=*` all, in order of precedence."""
    return await request.answer(
        "Intention.List",
        IntentionListRequest(knows_audit=True, **request.query_options()),
        lambda reply: request.json(reply.intentions or [], reply),
    )


@route(
    "POST",
    "/v1/connect/intentions",
    Operation(query=WRITE, body=Intention, answer={"ID": str}, statuses={404: "There is no such intention."}),
)
async def create(request: ApiRequest) -> Any:
    """Create an intention with an ID."""
    intention = await _read_intention(request, prefix="Failed to decode request body: ", status=500)
    _check_namespaces(intention)
    _check_partitions(intention)
    try:
        return {"ID": await _apply(request, "create", intention)}
    except RpcError as error:
        raise _intention_error(error) from None


def _check_partitions(intention: Intention) -> None:
    for side, value in (("Source", intention.source_partition), ("Destination", intention.destination_partition)):
        if not (problem := partition_problem(value)):
            continue
        if NAMESPACES_IN_JSON.get():
            raise HttpError(400, f"Invalid {side}Partition: {problem}")
        raise HttpError(400, f"Cannot specify a {side.lower()} partition with this endpoint")


def _check_namespaces(intention: Intention) -> None:
    """Raise HttpError for a namespace while they are not enabled."""
    if NAMESPACES_IN_JSON.get():
        return
    for name, value in (("SourceNS", intention.source_ns), ("DestinationNS", intention.destination_ns)):
        if value not in ("", "default"):
            raise HttpError(400, f"Invalid {name}({value}): Namespaces is a Consul Enterprise feature")


@route(
    "GET",
    "/v1/connect/intentions/exact",
    Operation(query=(*READ, SOURCE, DESTINATION), answer=Intention, statuses={404: "There is no such intention."}),
)
async def get_exact(request: ApiRequest) -> ApiResponse:
    """The intention between two names."""
    source, destination = one_name(request, "source"), one_name(request, "destination")
    exact = IntentionQueryExact(
        source_name=source.name,
        source_peer=source.peer,
        source_ns=queried(source.namespace),
        destination_name=destination.name,
        destination_ns=queried(destination.namespace),
    )
    args = IntentionQueryRequest(exact=exact, knows_audit=True, **request.query_options())
    try:
        reply = await request.call("Intention.Get", args)
    except RpcError as error:
        raise _intention_error(error) from None
    return request.json(reply.intentions[0], reply)


@route("PUT", "/v1/connect/intentions/exact", Operation(query=(DC, SOURCE, DESTINATION), body=Intention, answer=bool))
async def put_exact(request: ApiRequest) -> bool:
    """Write the intention between two names."""
    source, destination = one_name(request, "source"), one_name(request, "destination")
    if source.peer:
        raise HttpError(500, f'source "{request.param("source")}" is invalid: cannot specify a peer here')
    intention = await _read_intention(request)
    if intention.source_peer:
        raise HttpError(500, "SourcePeer field is not supported on this endpoint. Use config entries instead")
    await _apply(request, "upsert", _between(intention, source, destination))
    return True


@route(
    "DELETE",
    "/v1/connect/intentions/exact",
    Operation(query=(DC, SOURCE, DESTINATION, UNLOCK), answer=bool, statuses=_REFUSED),
)
async def delete_exact(request: ApiRequest) -> bool:
    """Remove the intention between two names. Without one, deny a caller that a policy from a file admits."""
    source, destination = one_name(request, "source"), one_name(request, "destination")
    intention = Intention(action="deny", description=LOCKED_OUT) if request.has(UNLOCK.name) else Intention()
    try:
        await _apply(request, "delete", _between(intention, source, destination))
    except DeletionRefused as error:
        raise _intention_error(error) from None
    return True


@route(
    "GET",
    "/v1/connect/intentions/match",
    Operation(query=(*READ, CACHED, BY, NAMES, POLICIES), answer=dict[str, list[Intention] | None]),
)
async def match(request: ApiRequest) -> ApiResponse:
    """The intentions that apply to each name, without those in audit mode."""
    by = request.param("by")
    if len(request.params.get("by", ())) != 1:
        raise HttpError(500, "required query parameter 'by' not set")
    if by not in ("source", "destination"):
        raise HttpError(500, "'by' parameter must be one of 'source' or 'destination'")
    names = request.params.get("name", [])
    if not names:
        raise HttpError(500, "required query parameter 'name' not set")
    sides = [own_name(name, "name") for name in names]
    entries = [IntentionMatchEntry(name=side.name, namespace=queried(side.namespace)) for side in sides]
    query = IntentionQueryMatch(type=by, entries=entries)

    def respond(reply: IndexedIntentionMatches) -> ApiResponse:
        matches = [intentions or None for intentions in reply.matches or ()]
        return request.json(dict(zip(names, matches, strict=False)), reply)

    args = IntentionQueryRequest(
        match=query, enforces_policies=request.has(POLICIES.name), knows_audit=True, **request.query_options()
    )
    return await request.answer("Intention.Match", args, respond, cached=True)


@route(
    "GET",
    "/v1/connect/policies",
    Operation(query=(*READ, DESTINATION), answer=list[WorkloadPolicyConfigEntry]),
)
async def policies(request: ApiRequest) -> ApiResponse:
    """The workload policies that may select instances of a service or gateway, including those for all namespaces."""
    side = one_name(request, "destination")
    entry = IntentionMatchEntry(name=side.name, namespace=queried(side.namespace))
    query = IntentionQueryMatch(type="destination", entries=[entry])

    def respond(reply: IndexedIntentionMatches) -> ApiResponse:
        return request.json(reply.policies or [], reply)

    args = IntentionQueryRequest(match=query, enforces_policies=True, **request.query_options())
    return await request.answer("Intention.Match", args, respond)


@route(
    "GET",
    "/v1/connect/intentions/check",
    Operation(
        query=(*ASK, SOURCE, DESTINATION, DELETION, Param("source-type", "Type of the source.", choice=("consul",))),
        answer={"Allowed": bool, "AdmittingPolicies": [str], "RefusingPolicies": [str], "Deletion": str},
        statuses=_REFUSED,
    ),
)
async def check(request: ApiRequest) -> Any:
    """Whether a source may call a destination, and the workload policies that admit or refuse some of its calls."""
    one_name(request, "source", may_be_empty=True)
    source = own_name(request.param("source"), "source")
    destination = one_name(request, "destination", may_be_empty=True)
    if request.has("source-type") and request.param("source-type") not in ("", "consul"):
        raise HttpError(500, f'unsupported SourceType: "{request.param("source-type")}"')
    query = IntentionQueryCheck(
        source_name=source.name,
        source_ns=queried(source.namespace),
        destination_name=destination.name,
        destination_ns=queried(destination.namespace),
        source_type="consul",
    )
    args = IntentionQueryRequest(check=query, plans_deletion=request.has(DELETION.name), **request.query_options())
    try:
        reply = await request.call("Intention.Check", args)
    except DeletionRefused as error:
        raise _intention_error(error) from None
    details = {
        "AdmittingPolicies": reply.admitting_policies,
        "RefusingPolicies": reply.refusing_policies,
        "Deletion": reply.deletion,
    }
    return {"Allowed": reply.allowed, **{key: value for key, value in details.items() if value}}


@route(
    "GET",
    "/v1/connect/intentions/",
    Operation("{id}", READ, answer=Intention, statuses={404: "There is no such intention."}),
    prefix=True,
)
async def get_by_id(request: ApiRequest) -> ApiResponse:
    """An intention by its ID."""
    if not request.rest:
        raise HttpError(404, IntentionNotFound.TEXT)
    try:
        args = IntentionQueryRequest(intention_id=request.rest, knows_audit=True, **request.query_options())
        reply = await request.call("Intention.Get", args)
    except RpcError as error:
        raise _intention_error(error) from None
    return request.json(reply.intentions[0], reply)


@route("PUT", "/v1/connect/intentions/", Operation("{id}", WRITE, Intention, {"ID": str}), prefix=True)
async def update_by_id(request: ApiRequest) -> Any:
    """Change an intention by its ID."""
    intention = await _read_intention(request)
    _check_partitions(intention)
    return {"ID": await _apply(request, "update", msgspec.structs.replace(intention, id=request.rest))}


@route("DELETE", "/v1/connect/intentions/", Operation("{id}", WRITE, answer=bool), prefix=True)
async def delete_by_id(request: ApiRequest) -> bool:
    """Remove an intention by its ID."""
    await _apply(request, "delete", Intention(id=request.rest))
    return True
