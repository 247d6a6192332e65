"""The tables of endpoints by RPC method, and the decorators that fill them.

There are three kinds of endpoints:

- A *read* is a plain function `(context, args, watch) -> reply`. The query path adds consistency, blocking and
  metadata. A read that lists rows returns a `Selection`, so that permissions are applied before any other criterion.
- A *write* is a coroutine `(context, args) -> reply`. It runs on the leader, validates, and proposes a command.
- A *local* call is a coroutine `(context, args) -> reply` that runs on the server which receives it.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from model.store.watches import Watch
from server.query.context import Context
from server.query.selection import Selection

ReadFunction = Callable[[Context, Any, Watch | None], Any]
CallFunction = Callable[[Context, Any], Awaitable[Any]]
READS: dict[str, ReadFunction] = {}
WRITES: dict[str, CallFunction] = {}
LOCAL: dict[str, CallFunction] = {}
STORED_TOKENS: dict[str, Callable[[Context, Any], str]] = {}
"""For reads that may use another token than the caller's: `(context, args) -> secret`, or "" for none."""
FOLLOW_UPS: dict[str, Callable[[Context, Any, Any], Awaitable[Any]]] = {}
"""Steps after a read, before its reply is sent: `(context, args, reply) -> reply`."""
ACROSS_NAMESPACES = {
    "Intention.CallerAccounts": "an auth method in any namespace may give a token an account",
    "Internal.IntentionUpstreams": "under a default of allow, or an allowance for `*/*`, a service may call anywhere",
    "Internal.IntentionUpstreamsDestination": "the same, for addresses outside the mesh",
    "Internal.ServiceTopology": "a proxy or gateway in any namespace may call a service",
    "Internal.MeshCalls": "a proxy or gateway in any namespace may call into another",
}
"""The reads about one namespace whose result can depend on any other, and why.

They are repeated after a change there, but go on blocking unless their result has changed.
"""
COMPARED_WITH_ARGUMENT = {
    "Catalog.ListNodes": "node_meta_filters",
    "Catalog.ListServices": "node_meta_filters",
    "Catalog.NodeServiceList": "merge_central_config",
    "Catalog.NodeServices": "merge_central_config",
    "Catalog.ServiceNodes": "merge_central_config",
    "Health.ServiceNodes": "merge_central_config",
}
"""The reads that block until their result has changed if an argument is set: most of what they watch is not in it."""
SHARED_LISTS = frozenset(("Internal.IntentionUpstreams", "Internal.IntentionUpstreamsDestination"))
"""The reads whose replies share their rows. Even without namespaces, they block until their result has changed."""

R = TypeVar("R", bound=Callable[..., Any])


def _register_in(
    table: dict[str, Any], method: str, tables: Sequence[dict[str, Any]] = (READS, WRITES, LOCAL)
) -> Callable[[R], R]:
    def register(function: R) -> R:
        if any(method in registered for registered in tables):
            raise ValueError(f"{method} is registered twice")
        table[method] = function
        return function

    return register


def read(method: str) -> Callable[[R], R]:
    """Register a read: `(context, args, watch) -> reply`, or a Selection, from which the reply is built here."""

    def register(function: R) -> R:
        def run(context: Context, args: Any, watch: Watch | None) -> Any:
            result = function(context, args, watch)
            return result.build_reply(context.fsm.store) if isinstance(result, Selection) else result

        _register_in(READS, method)(run)
        return function

    return register


def stored_token(method: str) -> Callable[[R], R]:
    """Register the lookup of a read's other token: `(context, args) -> secret`. It is resolved before the read."""
    return _register_in(STORED_TOKENS, method, (STORED_TOKENS,))


def follow_up(method: str) -> Callable[[R], R]:
    """Register a step after a read: `async (context, args, reply) -> reply`, because a read itself makes no
    calls.
    """
    return _register_in(FOLLOW_UPS, method, (FOLLOW_UPS,))


def write(method: str) -> Callable[[R], R]:
    """Register a call that only the leader handles: `async (context, args) -> reply`."""
    return _register_in(WRITES, method)


def local(method: str) -> Callable[[R], R]:
    """Register a call that any server handles: `async (context, args) -> reply`."""
    return _register_in(LOCAL, method)
