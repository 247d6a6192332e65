"""Internal.MissingNames: tells an agent's DNS which of many names do not exist."""

from model.budget import charge
from model.errors import RpcError
from model.names import ServiceName
from model.store.watches import Watch
from model.structs.catalog_rpc import (
    MAX_CATALOG_NAMES,
    CatalogName,
    MissingNamesRequest,
    MissingNamesResponse,
    ServiceSpecificRequest,
)
from server.endpoints.discovery.sameness import default_group_index
from server.query.authorizer import Authorizer, authorizer
from server.query.call_metrics import CALL_METRICS
from server.query.context import Context
from server.query.registry import read
from server.query.selection import instance_read_check, open_catalog
from server.state.catalog_tables import CatalogTables


@read("Internal.MissingNames")
def missing_names(context: Context, args: MissingNamesRequest, watch: Watch | None) -> MissingNamesResponse:
    """Return for each name whether its own read would find nothing; what the token may not read is missing.

    It does not block. It declines while limits or metrics have to count each of those reads.
    """
    names = args.names or []
    if len(names) > MAX_CATALOG_NAMES:
        raise RpcError(f"Names: at most {MAX_CATALOG_NAMES} are allowed")
    authorizer(context, args)
    limits = context.request_limits
    if CALL_METRICS.enabled or limits.entries or limits.must_count_read("Health.ServiceNodes", args):
        return MissingNamesResponse()
    lookup = _NameLookup(context, args.token)
    datacenters = context.datacenters() if any(name.datacenter for name in names) else None
    missing = [
        name.datacenter not in (datacenters or ()) if name.datacenter else lookup.is_missing(name) for name in names
    ]
    return MissingNamesResponse(missing=missing, datacenters=datacenters)


class _NameLookup:
    """Looks up the names of one call, with the work that they share done once."""

    def __init__(self, context: Context, token: str) -> None:
        self._has_default_group = default_group_index(context.fsm.store, None) > 0
        self._context = context
        self._token = token
        self._catalogs: dict[tuple[str, str], tuple[CatalogTables, Authorizer]] = {}
        self._tags: dict[tuple[str, str, str], set[str]] = {}

    def is_missing(self, name: CatalogName) -> bool:
        """Return whether a node or a service is certainly missing."""
        try:
            catalog, authz = self._open_catalog(name.namespace, name.peer_name)
            if name.node:
                node = catalog.find_node(name.node)
                return node is None or not authz.node_read(node.node)
        except RpcError:
            return False  # Its own read reports that.
        if self._has_default_group:  # Another member of the group may have the service.
            return False
        if not catalog.service_keys(ServiceName(name.service)):
            return True
        key = name.namespace, name.peer_name, name.service
        if key not in self._tags:
            self._tags[key] = _list_readable_tags(catalog, authz, name.service)
        return name.tag.lower() not in self._tags[key]

    def _open_catalog(self, namespace: str, peer: str) -> tuple[CatalogTables, Authorizer]:
        if (namespace, peer) not in self._catalogs:
            args = ServiceSpecificRequest(token=self._token, namespace=namespace, peer_name=peer)
            self._catalogs[namespace, peer] = open_catalog(self._context, args, None, may_be_any=False)
        return self._catalogs[namespace, peer]


def _list_readable_tags(catalog: CatalogTables, authz: Authorizer, service: str) -> set[str]:
    """Return the tags of the instances that a token may read, in lower case, and "" if there is such an instance."""
    tags: set[str] = set()
    rows = catalog.service_instances(service)[0]
    charge(2 * len(rows))
    for row in filter(instance_read_check(catalog, authz), rows):
        tags.update(("",), map(str.lower, row.service.tags or ()))
    return tags
