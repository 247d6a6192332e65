"""/v1/snapshot: saves and restores the whole state as an archive."""

import io
import tempfile
from collections.abc import Awaitable, Callable

from agent.http.descriptions import ASK, WRITE, Operation, Raw
from agent.http.routing import ApiRequest, ApiResponse, meta_headers, route
from model.structs.operator import SnapshotRequest
from rpc.snapshot_stream import RESTORE, SAVE

ARCHIVE = Raw("application/x-gzip", "The archive.")

MAX_ARCHIVE = 1 << 30
"""Maximum archive size that the API accepts, in bytes."""
_CHUNK = 256 << 10
_IN_MEMORY = 4 << 20


def _snapshot_request(request: ApiRequest, operation: int) -> SnapshotRequest:
    stale = bool(request.consistency()["allow_stale"])
    return SnapshotRequest(allow_stale=stale, datacenter=request.datacenter, op=operation, token=request.token)


@route("GET", "/v1/snapshot", Operation(query=ASK, answer=ARCHIVE))
async def save(request: ApiRequest) -> ApiResponse:
    """Save a snapshot; with `?stale`, any server can provide it."""
    response, archive = await request.agent.delegate.snapshot(_snapshot_request(request, SAVE), io.BytesIO())
    headers = meta_headers(response, request, consistency=False)

    async def send(write: Callable[[bytes], Awaitable[None]]) -> None:
        with archive:
            while data := archive.read(_CHUNK):
                await write(data)

    api_response = ApiResponse(b"", 200, "application/x-gzip", headers)
    api_response.stream = send
    return api_response


@route("PUT", "/v1/snapshot", Operation(query=WRITE, body=ARCHIVE))
async def restore(request: ApiRequest) -> ApiResponse:
    """Restore a snapshot, which replaces the state of all servers."""
    args = _snapshot_request(request, RESTORE)
    if args.datacenter == request.agent.config.datacenter:
        await request.require("acl", "write")  # Checked before reading a possibly huge archive.
    with tempfile.SpooledTemporaryFile(max_size=_IN_MEMORY) as archive:
        await request.body_into(archive, MAX_ARCHIVE)
        archive.seek(0)
        _, reply_body = await request.agent.delegate.snapshot(args, archive)
    reply_body.close()
    return ApiResponse()
