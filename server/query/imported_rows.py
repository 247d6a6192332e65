"""Which of the nodes and services that peers export to this cluster a token may read.

A peer chooses its own names, so a rule for the local `db` says nothing about the peer's `db`. A token reads imported
rows if it may read all local ones, or if it may write a service, whose proxy may have to call them.
"""

from typing import Any, Literal, cast

from model.acl.authorizer import Authorizer
from model.feature_gates import IMPORTS_FOR_WRITERS
from model.namespaces import Stored
from model.store.watches import Watch
from server.state.feature_gates import is_enabled
from server.state.store import Store


def rights_for_peer(store: Store, authz: Authorizer, peer: str, watch: Watch | None) -> Authorizer:
    """Return the permissions for the rows of a peer; for "", those for local rows."""
    return rights_for_imports(store, authz, watch) if peer else authz


def rights_for_imports(store: Store, authz: Authorizer, watch: Watch | None) -> Authorizer:
    """Return permissions whose `node_read` and `service_read` are about imported rows; all else is unchanged."""
    if authz.allows_all:
        return authz
    return cast(Authorizer, _ImportAuthorizer(authz, is_enabled(store, IMPORTS_FOR_WRITERS, watch)))


class _ImportAuthorizer:
    """Wraps a token's permissions in one namespace.

    The writer of a service needs a rule that matches the imported name, unless `writers_read_all` and its service is in
    this namespace. With `writers_read_all`, only a rule makes a writer, as in Consul; without, the default policy does
    too, so that the sidecars of an upgraded datacenter keep their upstreams.
    """

    def __init__(self, local: Authorizer, writers_read_all: bool) -> None:
        self._local = local
        self._writers_read_all = writers_read_all
        if writers_read_all:
            self._is_writer = local.has_rule_for_some_anywhere("service", "write")
        else:
            self._is_writer = local.allowed_some_anywhere("service", "write")
        reads_all = writers_read_all and local.has_rule_for_some("service", "write")
        self._reads_every = {
            "node": reads_all or local.allowed_every("node", "read"),
            "service": reads_all or local.allowed_every("service", "read"),
        }
        self._by_namespace: dict[Stored, _ImportAuthorizer] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._local, name)

    def within(self, namespace: Stored) -> "_ImportAuthorizer":
        if namespace not in self._by_namespace:
            self._by_namespace[namespace] = _ImportAuthorizer(self._local.within(namespace), self._writers_read_all)
        return self._by_namespace[namespace]

    def node_read(self, node: str) -> bool:
        return self._can_read("node", node)

    def service_read(self, service: str) -> bool:
        return self._can_read("service", service)

    def _can_read(self, resource: Literal["node", "service"], name: str) -> bool:
        return self._reads_every[resource] or (self._is_writer and self._local.allowed(resource, "read", name))
