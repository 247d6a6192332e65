"""/v1/snapshot: saves and restores the whole state as an archive."""

import io
import tempfile
from collections.abc import Awaitable, Callable

import msgspec

from agent.http.descriptions import ASK, WRITE, Operation, Param, Raw
from agent.http.routing import ApiRequest, ApiResponse, HttpError, meta_headers, route
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.operator import SnapshotRequest
from rpc.snapshot_stream import RESTORE, SAVE

ARCHIVE = Raw("application/x-gzip", "The archive.")
# Not `ns`: clients that are configured with a namespace send that with every request, including their backups.
_ONLY_NAMESPACE = Param(
    "only-namespace",
    "Leave out all other namespaces, so that Consul and releases before 0.7 can restore the archive.",
    choice=(DEFAULT_NAMESPACE,),
)
_KEEP_TOKEN = Param("keep-token", "If the snapshot lacks the request's token, keep it as a management token.", "flag")

MAX_ARCHIVE = 1 << 30
"""Maximum archive size that the API accepts, in bytes."""
_CHUNK = 256 << 10
_IN_MEMORY = 4 << 20


def _snapshot_request(request: ApiRequest, operation: int) -> SnapshotRequest:
    stale = request.has("stale") or (request.has("max_stale") and bool(request.consistency()["allow_stale"]))
    return SnapshotRequest(allow_stale=stale, datacenter=request.datacenter, op=operation, token=request.token)


@route("GET", "/v1/snapshot", Operation(query=(*ASK, _ONLY_NAMESPACE), answer=ARCHIVE))
async def save(request: ApiRequest) -> ApiResponse:
    """Save a snapshot; with `?stale`, any server can provide it."""
    args = _snapshot_request(request, SAVE)
    if request.has(_ONLY_NAMESPACE.name):
        if request.param(_ONLY_NAMESPACE.name) != DEFAULT_NAMESPACE:
            raise HttpError(400, f'Invalid {_ONLY_NAMESPACE.name}: only "{DEFAULT_NAMESPACE}" can be saved alone')
        args = msgspec.structs.replace(args, only_default=True)
    response, archive = await request.agent.delegate.snapshot(args, io.BytesIO())
    headers = meta_headers(response, request, consistency=False)

    async def send(write: Callable[[bytes], Awaitable[None]]) -> None:
        with archive:
            while data := archive.read(_CHUNK):
                await write(data)

    api_response = ApiResponse(b"", 200, "application/x-gzip", headers)
    api_response.stream = send
    return api_response


@route("PUT", "/v1/snapshot", Operation(query=(*WRITE, _KEEP_TOKEN), body=ARCHIVE))
async def restore(request: ApiRequest) -> ApiResponse:
    """Restore a snapshot, which replaces the state of all servers."""
    args = msgspec.structs.replace(_snapshot_request(request, RESTORE), keep_token=request.has(_KEEP_TOKEN.name))
    if args.datacenter == request.agent.config.datacenter:
        await request.require("acl", "write")  # Checked before reading a possibly huge archive.
    with tempfile.SpooledTemporaryFile(max_size=_IN_MEMORY) as archive:
        await request.body_into(archive, MAX_ARCHIVE)
        archive.seek(0)
        _, reply_body = await request.agent.delegate.snapshot(args, archive)
    reply_body.close()
    return ApiResponse()
