"""Checks that calls to services exported to peers stay in this datacenter.

Source: error texts as recorded from Consul 1.16.
"""

from collections.abc import Iterable
from typing import Any

from mesh.chains import compile_chain
from mesh.exports import EXPORTS, WILDCARD
from mesh.lookup import Lookup
from model.errors import RpcError
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.routing import ServiceResolverConfigEntry


def check_exports(lookup: Lookup, entries: Iterable[Any], changed: Iterable[str] | None, datacenter: str) -> None:
    """Raise RpcError when a service that is exported to a peer leads into another datacenter.

    `changed` are the services whose chains have changed; None when the exports themselves have.
    """
    exports = lookup(*EXPORTS)
    if not isinstance(exports, ExportedServicesConfigEntry):
        return
    resolvers = {
        item.name for item in entries if isinstance(item, ServiceResolverConfigEntry) and _names_datacenter(item)
    }
    if not resolvers:
        return
    exported = {item.name for item in exports.services or () if any(consumer.peer for consumer in item.consumers or ())}
    if changed is not None:
        affected = [name for name in changed if name in exported or WILDCARD in exported]
    else:
        configured_names = (
            {name for item in entries if (name := getattr(item, "name", ""))} if WILDCARD in exported else set()
        )
        affected = sorted(exported - {WILDCARD} | configured_names)
    for name in affected:
        try:
            chain = compile_chain(name, lookup, datacenter)
        except RpcError:
            continue  # Other checks report it.
        if reason := _cross_datacenter_step(chain, datacenter):
            raise RpcError(f'peer exported service "{name}" contains cross-datacenter {reason}')


def _names_datacenter(resolver: ServiceResolverConfigEntry) -> bool:
    """Return whether a resolver names a datacenter at all, which few do."""
    redirect = resolver.redirect is not None and resolver.redirect.datacenter
    return bool(redirect) or any(
        failover.datacenters or any(target.datacenter for target in failover.targets or ())
        for failover in (resolver.failover or {}).values()
    )


def _cross_datacenter_step(chain: CompiledDiscoveryChain, datacenter: str) -> str:
    """Return how a chain leads into another datacenter; "" when it does not."""
    remote_targets = {
        key
        for key, target in (chain.targets or {}).items()
        if not target.peer and target.datacenter not in ("", datacenter)
    }
    for node in (chain.nodes or {}).values():
        if node.resolver is None:
            continue
        if node.resolver.target in remote_targets:
            return "resolver redirect"
        if node.resolver.failover is not None and remote_targets.intersection(node.resolver.failover.targets or ()):
            return "failover"
    return ""
