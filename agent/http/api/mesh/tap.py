"""/v1/agent/connect/tap/: live requests to a service, as reported by the Envoys that this agent configures."""

from collections.abc import Awaitable, Callable

from agent.http.descriptions import Operation, Param, Raw
from agent.http.routing import JSON, ApiRequest, ApiResponse, HttpError, route
from agent.proxies.taps import TooManyTaps
from mesh.taps import TapError, parse_filter
from model.errors import RpcError
from model.go.durations import SECOND, DurationError, parse_duration
from model.go.json import encode_json
from model.kinds import GATEWAY_KINDS
from model.namespaces import split_namespace
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef

CLIENT_CHECK_INTERVAL = 2.0
"""Seconds without a request after which the client's connection and permissions are rechecked."""


@route(
    "GET",
    "/v1/agent/connect/tap/",
    Operation(
        "{service}",
        query=(
            Param("method", "Method of the requests, such as GET."),
            Param("path", "Path prefix."),
            Param("source", "The service that sends the requests: NAMESPACE/NAME, or its name in any namespace."),
            Param("status", "Status of the responses: 503, or 5xx."),
            Param("slower-than", "Minimum duration, such as 100ms."),
        ),
        answer=Raw("application/json", "One JSON object per request and line, as an endless stream."),
        statuses={404: "No Envoy of the service is connected to this agent."},
    ),
    prefix=True,
)
async def tap(request: ApiRequest) -> ApiResponse:
    """Stream the requests to `[NAMESPACE/]SERVICE` until the client disconnects, or may no longer write it."""
    named, name = split_namespace(request.rest) if request.agent.namespaces.enabled else ("", request.rest)
    namespace, authz = await request.scope(named)
    authz.require("service", "write", name)
    service, xds_server = ServiceRef(name, namespace), request.agent.xds_server
    shown = ScopedID(name, namespace)
    try:
        min_duration = parse_duration(request.param("slower-than") or "0s") / SECOND
        tap_filter = parse_filter(
            {name: request.param(name) for name in ("method", "path", "source", "status")}, min_duration
        )
    except (TapError, DurationError) as error:
        raise HttpError(400, str(error)) from None
    streams = xds_server.streams_of_service(service)
    if not streams:
        raise HttpError(404, f'no Envoy of service "{shown}" is connected to this agent')
    proxies = [snapshot for item in streams for snapshot in item.snapshots.values() if snapshot.service_ref == service]
    if not any(table.authorization for snapshot in proxies for table in snapshot.routes):
        if any(snapshot.kind in GATEWAY_KINDS for snapshot in proxies):
            raise HttpError(400, f'"{shown}" is a gateway: tap the services behind it instead')
        raise HttpError(400, f'the proxies of service "{shown}" do not parse requests: its protocol is tcp')

    async def send(write: Callable[[bytes], Awaitable[None]]) -> None:
        try:
            with xds_server.taps.open(service, tap_filter) as subscription:
                await write(b"")
                while True:
                    records, dropped = await subscription.next(CLIENT_CHECK_INTERVAL)
                    (await request.authorizer()).within(namespace).require("service", "write", name)
                    lines = [encode_json(item) for item in records]
                    if dropped:
                        lines.append(encode_json({"LeftOut": dropped}))
                    await write(b"".join(line + b"\n" for line in lines))
        except TooManyTaps:
            await write(b'{"Error":"too many look at requests already"}\n')
        except RpcError as error:  # The token has lost its permissions, or no server can verify it.
            await write(encode_json({"Error": error.text}) + b"\n")

    response = ApiResponse(b"", 200, JSON)
    response.stream = send
    return response
