"""Starts the queries that snapshots depend on."""

import weakref
from collections.abc import Callable
from typing import Any

import msgspec

from agent.proxies.catalog_readers import CatalogReaders, require_whole
from agent.proxies.composer import Source, Token
from agent.proxies.key_discovery import KeyDiscovery
from agent.proxies.node_agents import ListMembers, NodeAgents
from agent.proxies.plugins.module_store import ModuleStore
from agent.security.leaf_certificates import LeafCertificates
from mesh.snapshot.calls.allowed_upstreams import AllowedUpstreams, ClassUpstreams, IntentionUpstreams
from mesh.snapshot.dependencies import Dependency, Identity, KeysAddress, PluginModule
from mesh.snapshot.proxy_agents import AgentsOfNodes
from model.errors import AccessDenied, PermissionDenied
from model.structs.base import Query
from rpc.caller import Caller
from rpc.long_poll import LongPoll, PollSettings


class Queries:
    """Finds who answers a dependency."""

    def __init__(
        self,
        caller: Caller,
        leafs: LeafCertificates,
        readers: CatalogReaders,
        has_namespaces: Callable[[], bool],
        list_members: ListMembers,
    ) -> None:
        self._caller, self.leafs, self._list_members = caller, leafs, list_members
        self.readers, self.has_namespaces = readers, has_namespaces
        self._discoveries = weakref.WeakValueDictionary[str, KeyDiscovery]()
        self.modules = ModuleStore()
        self._allowed = AllowedUpstreams()

    def share(self, allowed: AllowedUpstreams) -> AllowedUpstreams:
        """Return the previous list if it is equal, so that thousands of proxies keep and hash only one."""
        if allowed.caller_class is not None:
            return allowed
        if allowed != self._allowed:
            self._allowed = allowed
        return self._allowed

    def start(self, dependency: Dependency[Any], token: Token) -> Source:
        """Return a running long poll."""
        caller: Caller = self.leafs if isinstance(dependency, Identity) else self._caller
        if isinstance(dependency, KeysAddress):
            caller = self._discoveries.setdefault(dependency.url, KeyDiscovery(dependency.url))
        elif isinstance(dependency, PluginModule):
            caller = self.modules.acquire(dependency)
        elif isinstance(dependency, AgentsOfNodes):
            caller = NodeAgents(dependency.nodes, self._list_members, self._caller)
        poll_class = _IdentityPoll if isinstance(dependency, Identity) else _DependencyPoll
        long_poll = poll_class(self, caller, dependency, token)
        long_poll.start()
        return long_poll


class _DependencyPoll(LongPoll[Any]):
    """The long poll of a dependency."""

    follower = None

    def __init__(self, queries: Queries, caller: Caller, dependency: Dependency[Any], token: Token) -> None:
        settings = PollSettings(poll=dependency.poll, least=dependency.min_interval)
        super().__init__(
            caller, dependency.method, self._compose_request, self._extract, str(dependency), self._fail, settings
        )
        self._queries, self._dependency, self._token = queries, dependency, token
        self._sent_token = ""
        self._is_closed = False

    def _compose_request(self) -> Query:
        # A proxy may still be running with data from before this agent's restart. The first reply must not be older
        # than that; later ones cannot be.
        dependency, is_first = self._dependency, self.version == 0
        self._sent_token = self._queries.readers.choose() if self._token is None else self._token
        return msgspec.structs.replace(
            dependency.args(self._queries.has_namespaces()),
            token=self._sent_token,
            allow_stale=not is_first,
            require_consistent=is_first and not dependency.poll,
        )

    def _extract(self, reply: Any) -> Any:
        if self._token is None:
            require_whole(reply)
        result = self._dependency.extract(reply)
        if isinstance(self._dependency, IntentionUpstreams | ClassUpstreams):
            result = self._queries.share(result)
        if type(self._dependency) is IntentionUpstreams:
            if result.reads_catalog:
                self._queries.readers.confirm(self._sent_token)
            if self.version and isinstance(self.error, AccessDenied):
                self.answer = None  # So that even an equal one is passed on.
        return result

    def can_repeat(self, error: Exception) -> bool:
        return self._token is None and isinstance(error, AccessDenied) and self._queries.readers.doubt(self._sent_token)

    def _fail(self, error: Exception) -> None:
        if type(self._dependency) is IntentionUpstreams and self.version and isinstance(error, AccessDenied):
            self._notify()  # Its proxies must not go on with the replies to other tokens.
        is_gateways = isinstance(self._dependency, Identity) and self._dependency.is_gateway
        if is_gateways and self.answer is not None and isinstance(error, PermissionDenied):
            self.answer, self.version = None, self.version + 1  # No other check ends the use of this identity.
            self._notify()

    def close(self) -> None:
        if isinstance(self._dependency, PluginModule) and not self._is_closed:
            self._queries.modules.release(self._dependency)
        self._is_closed = True
        super().close()


class _IdentityPoll(_DependencyPoll):
    """The long poll of a certificate. That is only confirmed once it is of the active root."""

    _root_id = ""

    def _extract(self, reply: Any) -> Any:
        self._root_id = reply.root_id
        return super()._extract(reply)

    def confirm(self) -> None:
        self._queries.leafs.confirm_roots()
        super().confirm()

    @property
    def is_confirmed(self) -> bool:
        return super().is_confirmed and self._queries.leafs.is_active_root(self._root_id)
