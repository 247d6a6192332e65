"""DiscoveryChain: the compiled discovery chain of a service."""

import msgspec

from mesh.chains import Overrides, compile_chain
from mesh.sameness import find_default_group
from model.errors import CaNotReady, ConnectDisabled, RpcError
from model.kinds import EntryKind
from model.namespaces import Stored
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.discovery_chain import DiscoveryChainRequest, DiscoveryChainResponse
from server.compat.dialects import restore_dialects
from server.query.authorizer import scope
from server.query.context import Context
from server.query.registry import read


@read("DiscoveryChain.Get")
def get(context: Context, args: DiscoveryChainRequest, watch: Watch | None) -> DiscoveryChainResponse:
    """Return the chain of a service. Raises RpcError when its entries contradict each other."""
    store = context.fsm.store
    named = args.namespace or (args.evaluate_in_namespace if store.namespaces.enabled else "")
    namespace, authz = scope(context, args, named)
    authz.require("service", "read", args.name)
    if not args.name:
        raise RpcError("Must provide service name")
    trust_domain = context.ca.trust_domain
    if not trust_domain:
        raise CaNotReady() if context.connect_enabled else ConnectDisabled()
    entries, visited = store.config_entries, set[Stored]()
    lookup = restore_dialects(store, entries.lookup(watch, visited))
    overrides = Overrides(args.override_protocol, args.override_connect_timeout, args.override_mesh_gateway.mode)
    datacenter = args.evaluate_in_datacenter or context.datacenter
    group = find_default_group(entries.list_kind(EntryKind.SAMENESS_GROUP, watch)[0])
    service = ServiceRef(args.name, namespace)
    chain = compile_chain(service, lookup, datacenter, trust_domain, overrides, args.port, group)
    address = store.virtual_ips.address(args.name, watch, namespace=namespace)
    if address:
        by_hand = store.virtual_ips.manual_ips(args.name, namespace)
        chain = msgspec.structs.replace(chain, auto_virtual_ips=[address], manual_virtual_ips=by_hand)
    return DiscoveryChainResponse(
        chain=chain, index=max(entries.index_in(*visited), store.virtual_ips.index_in(namespace))
    )
