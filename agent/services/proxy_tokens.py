"""Lets the token of a running proxy replace that of its registration, once the latter is deleted or loses its rights.

The agent makes a proxy's queries with the token that registered it, often an operator's. Without a successor the proxy
would keep its last configuration, and never learn of an intention that denies a caller.
"""

import logging
from collections.abc import Awaitable, Callable, Container

from agent.services.local_state import LocalState
from eventloop.fairness import checkpoint
from mesh.services.central_defaults import defaults_name
from model.acl.authorizer import Authorizer
from model.errors import ACLNotFound, RpcError
from model.kinds import PROXY_KINDS
from model.namespaces import Stored
from model.scoped_ids import ScopedID, check_key

log = logging.getLogger("lictor.agent.proxy")


class ProxyTokens:
    """The tokens that this agent's registered proxies have presented."""

    def __init__(
        self,
        local: LocalState,
        deleted_namespaces: Container[Stored],
        resolve: Callable[[str], Awaitable[Authorizer]],
        is_refused: Callable[[ScopedID], object],
    ) -> None:
        """`is_refused` tells whether the servers refuse a proxy its intentions, long before `resolve` shows it."""
        self._local, self._deleted_namespaces = local, deleted_namespaces
        self._resolve, self._is_refused = resolve, is_refused
        self._offers: dict[ScopedID, tuple[str, str]] = {}
        """Each token with the service that it may write."""

    def offer(self, proxy_id: ScopedID, token: str, authorizer: Authorizer) -> None:
        """Note the token of a proxy's data plane, if it may write the proxy's service."""
        proxy = self._local.registered.get(proxy_id)
        if proxy is not None and proxy.kind in PROXY_KINDS and token and token != self._local.service_token(proxy_id):
            service = defaults_name(proxy)
            if authorizer.within(proxy.namespace).allowed("service", "write", service):
                self._offers[proxy_id] = token, service

    async def replace_useless(self) -> None:
        """Use the offered tokens in place of useless ones, until the agent restarts or the proxy is registered anew."""
        for proxy_id, offer in list(self._offers.items()):
            await checkpoint()
            old = self._local.service_token(proxy_id)
            is_needed = old != offer[0] and await self._is_useless(old, proxy_id, offer[1])
            proxy = self._local.registered.get(proxy_id)
            if proxy is None or defaults_name(proxy) != offer[1] or proxy.namespace in self._deleted_namespaces:
                self._offers.pop(proxy_id, None)  # A namespace's successor inherits no proxies.
            elif is_needed and self._local.service_token(proxy_id) == old:
                log.warning("a registration's token has lost its rights, so its proxy's is used: proxy=%s", proxy_id)
                self._offers.pop(proxy_id, None)
                for check in self._local.checks_of(proxy_id):
                    if self._local.check_token(check_key(check)) == old:
                        self._local.put_check(check, None, offer[0])
                self._local.put_service(proxy, offer[0])

    async def _is_useless(self, token: str, proxy_id: ScopedID, service: str) -> bool:
        if self._is_refused(proxy_id):
            return True
        if not token:  # The agent may still be waiting for its own.
            return False
        try:
            authorizer = await self._resolve(token)
        except RpcError as error:
            return isinstance(error, ACLNotFound)
        return not authorizer.within(proxy_id.namespace).allowed("service", "write", service)
