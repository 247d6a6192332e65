"""The connection of an agent without gossip."""

from collections.abc import Callable
from typing import Any

from model.codec.wire import Wire, pack, unpack
from model.errors import NoServers
from model.membership import RELAYED_METHODS, RelayRequest, RelayResponse
from model.methods import METHODS
from rpc.dial import Dialer
from rpc.messages import NOT_FORWARDED, ForwardingInfo
from rpc.pool import Pool
from rpc.router import Router


class RelayingPool(Pool):
    """Sends the calls for a particular server through the only one that `router` has."""

    def __init__(self, dialer: Dialer, router: Router) -> None:
        super().__init__(dialer)
        self._router = router

    async def call(
        self,
        address: str,
        method: str,
        args: Wire,
        finish: Callable[[Any], Any] | None = None,
        passed: ForwardingInfo = NOT_FORWARDED,
    ) -> Any:
        if method not in RELAYED_METHODS or address in self._router.servers:
            return await super().call(address, method, args, finish, passed)
        if not self._router.servers:
            raise NoServers()
        request = RelayRequest(address, method, pack(args))
        response: RelayResponse = await super().call(self._router.servers[0], "Membership.Relay", request)
        reply = unpack(METHODS[method].reply, response.reply or b"")
        return reply if finish is None else finish(reply)
