"""The interface for all calls to the cluster."""

from collections.abc import Callable
from typing import Any, Protocol

from model.codec.wire import Wire

Finish = Callable[[Any], Any]
"""Post-processes a reply where that blocks no other work. It must change nothing, and its result must be picklable."""


class Caller(Protocol):
    """A server (which handles calls itself or forwards them to its leader) or a client agent (which calls a server)."""

    async def call(self, method: str, args: Wire) -> Any:
        """Make a call of `model.methods.METHODS` and return its reply.

        Raises RpcError with the text of the server that refused.
        """
