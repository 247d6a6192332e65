"""Read handlers in two halves: the query to the cluster, and the response built from its reply.

Both halves are plain functions, so code that already has the reply, or gets it within one iteration of the event loop,
needs no task: see `agent.http.transport.response_cache`. A response may depend only on the request that was passed in,
the agent's configuration and the reply.
"""

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

from agent.http.descriptions import Operation
from agent.http.merged_reads import answer_merged, spans_datacenters
from agent.http.routing import ApiRequest, ApiResponse, Handler, route
from agent.http.row_responses import with_body
from model.structs.base import Query


class ReadPlan(NamedTuple):
    """A query to the cluster: its method and arguments, and the function that builds the response from the reply.

    `answer` may raise HttpError. `cacheable`: with `?cached` the agent's cache may be used instead.
    """

    method: str
    args: Query
    answer: Callable[[Any], ApiResponse]
    cacheable: bool = False


Ask = Callable[[ApiRequest], ReadPlan]
"""The first half; raises HttpError for a bad request."""
READ_PLANNERS: dict[Handler, Ask] = {}
"""The first halves of all handlers that have two."""


def read_route(path: str, *operations: Operation, prefix: bool = False) -> Callable[[Ask], Ask]:
    """Register the first half of a read, which returns the second, for GET requests; otherwise like `route`."""

    def register(ask: Ask) -> Ask:
        @functools.wraps(ask)
        async def handler(request: ApiRequest) -> ApiResponse:
            query = ask(request)

            def answer(reply: Any) -> ApiResponse:
                return with_body(query.answer(reply))

            if spans_datacenters(request):
                return await answer_merged(request, query.method, query.args, answer)
            return await request.answer(query.method, query.args, answer, cached=query.cacheable)

        READ_PLANNERS[route("GET", path, *operations, prefix=prefix)(handler)] = ask
        return ask

    return register
