"""Marks the ports of a Pod at which an extension decides that its chains for all other ports lack.

Such a chain may still have connections to a port that has since got a chain of its own, by a new Service. Those must
end when the port has such an extension; see `mesh.envoy.retention.admissions`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from mesh.naming import PERMISSIVE_LISTENER, POD_ADDRESS_STATS
from mesh.services.pod_addresses import ANY_PORT
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain
from mesh.snapshot.unapplied_extensions import list_deciding_extensions
from model.budget import charge
from model.structs.catalog import EnvoyExtension


def find_dialed_port(chain: FilterChain) -> int | None:
    """Return the port at a Pod's address that a chain is for, 0 for all others; None if it is for something else."""
    if chain.stat_prefix == POD_ADDRESS_STATS:
        return 0 if chain.server_names == (ANY_PORT,) else int(chain.server_names[0])
    if chain.stat_prefix == PERMISSIVE_LISTENER and chain.tls is None and not chain.plain_only:
        return chain.port
    return None


def mark_own_guards(main: Draft, chains: Sequence[FilterChain]) -> list[FilterChain]:
    """Return the `chains` of a Pod's public listener with `has_own_guards`."""
    drafts = main, *main.further

    def list_guards(chain: FilterChain, port: int) -> list[EnvoyExtension]:
        charge(len(drafts))
        return [extension for draft in drafts for extension in list_deciding_extensions(draft, port, chain)]

    general = {chain.tls is None: list_guards(chain, 0) for chain in chains if find_dialed_port(chain) == 0}

    def mark(chain: FilterChain) -> FilterChain:
        port, shared = find_dialed_port(chain), general.get(chain.tls is None)
        if not port or shared is None or all(extension in shared for extension in list_guards(chain, port)):
            return chain
        return replace(chain, has_own_guards=True)

    return list(map(mark, chains))
