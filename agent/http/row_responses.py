"""Responses with the rows of a read. Those of a view are joined from its blocks, and need not be copied."""

from collections.abc import Mapping
from typing import Any

import msgspec

from agent.cluster.views.blocks import COPY_COST, EncodedRows
from agent.http.descriptions import Param
from agent.http.routing import JSON, ApiRequest, ApiResponse, meta_headers
from model.budget import charge
from model.go.json import encode_json
from model.namespaces import NAMESPACES_IN_JSON
from model.structs.base import Meta

ROW_COST = 10
"""What a row of a view is charged for being encoded after all; the endpoint has charged for those of a call."""
BLOCKS = Param(
    "blocks",
    "Allows an object instead of the list: `Blocks` has the hashes of all blocks of rows, and `Rows` the rows of those "
    "that have changed since `index`, by hash.",
    "flag",
)


class BlockResponse(ApiResponse):
    """A response without a `body`, which `agent.http.reads` and the fast path make from its `rows`."""

    __slots__ = ("rows",)

    def __init__(self, rows: EncodedRows, headers: Mapping[str, str]) -> None:
        super().__init__(b"", 200, JSON, headers)
        self.rows = rows

    @property
    def size(self) -> int:
        return self.rows.json_size


def respond_with_rows(
    request: ApiRequest,
    rows: list[Any] | None,
    reply: Meta,
    headers: Mapping[str, str] | None = None,
    since: int | None = None,
) -> ApiResponse:
    """Return the response of a `ReadPlan` with rows; unless `headers` are given, with the usual ones of a read.

    `since` is the index of a request with `BLOCKS`.
    """
    headers = headers or meta_headers(reply, request)
    if isinstance(rows, EncodedRows):
        if not request.pretty and rows.has_namespaces == bool(NAMESPACES_IN_JSON.get()):
            if since is not None:
                return ApiResponse(_encode_changed_blocks(rows, since), 200, JSON, headers)
            return BlockResponse(rows, headers)
        charge(ROW_COST * len(rows))
    return ApiResponse(encode_json(rows or [], request.pretty), 200, JSON, headers)


def _encode_changed_blocks(rows: EncodedRows, since: int) -> bytes:
    digests = [block.digest() for block in rows.blocks]
    changed = [block for block in rows.blocks if block.index > since]
    charge(2 * COPY_COST * sum(block.size for block in changed))
    blocks = {block.digest(): msgspec.Raw(b"[%b]" % block.json()) for block in changed}
    return msgspec.json.encode({"Blocks": digests, "Rows": blocks})


def with_body(response: ApiResponse) -> ApiResponse:
    """Return a response as handlers do."""
    if not isinstance(response, BlockResponse):
        return response
    parts = response.rows.json_parts()
    charge(response.size * COPY_COST)
    return ApiResponse(b"".join(parts), 200, JSON, response.headers)
