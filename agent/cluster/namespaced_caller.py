"""The namespace of the calls that an agent makes for itself."""

from collections.abc import Callable
from typing import Any

import msgspec

from model.codec.wire import Wire
from model.errors import NamespacesDisabled
from model.namespaces import DEFAULT_NAMESPACE
from rpc.caller import Caller


class NamespacedCaller:
    """Makes calls whose `namespace` is in stored form: an empty one means `default`, whatever the token's.

    While the servers have no namespaces, calls about one are not sent: older servers would take them for `default`.
    """

    def __init__(self, caller: Caller, has_namespaces: Callable[[], bool]) -> None:
        self._caller = caller
        self._has_namespaces = has_namespaces

    async def call(self, method: str, args: Wire) -> Any:
        """Make a call of `model.methods.METHODS` and return its reply. Raises RpcError."""
        namespace = getattr(args, "namespace", None)
        if not self._has_namespaces():
            if namespace:
                raise NamespacesDisabled(f'create "{namespace}" with `lictor namespace create`')
        elif namespace == "":
            args = msgspec.structs.replace(args, namespace=DEFAULT_NAMESPACE)
        return await self._caller.call(method, args)
