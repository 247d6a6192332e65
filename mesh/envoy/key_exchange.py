"""The key exchange groups that an Envoy supports: it rejects a listener or cluster with an unknown group.

In Envoy's official binaries, 1.36.2 supports `X25519MLKEM768`, and 1.40.0 also prefers it by default. Builds with a
library other than BoringSSL, or with its FIPS variant, may lack it in any version.
"""

import msgspec

from mesh.entries.tls import HYBRID
from mesh.envoy.versions import has_usual_tls_library, parse_release
from mesh.snapshot.parts import Cluster, FilterChain, Listener, TlsVersions

_KNOWS_HYBRID = (1, 36)
_PREFERS_HYBRID = (1, 40)
_PREFERRED = (HYBRID, "X25519", "P-256")


def cluster_with_groups(cluster: Cluster, envoy_version: str) -> Cluster:
    """Return a cluster with the groups for a version of Envoy; raises ValueError if that supports none of them."""
    tls = cluster.tls
    if tls is None or not tls.mesh or (versions := _choose(tls.versions, envoy_version)) is tls.versions:
        return cluster
    return msgspec.structs.replace(cluster, tls=msgspec.structs.replace(tls, versions=versions))


def listener_with_groups(listener: Listener, envoy_version: str) -> Listener:
    """Return a listener with the groups for a version of Envoy; raises ValueError if that supports none of them."""
    chains = tuple(_chain_with_groups(chain, envoy_version) for chain in listener.chains)
    default = _chain_with_groups(listener.default, envoy_version) if listener.default is not None else None
    if default is listener.default and all(map(lambda new, old: new is old, chains, listener.chains)):
        return listener
    return msgspec.structs.replace(listener, chains=chains, default=default)


def _chain_with_groups(chain: FilterChain, envoy_version: str) -> FilterChain:
    if chain.tls is None or (versions := _choose(chain.tls.versions, envoy_version)) is chain.tls.versions:
        return chain
    return msgspec.structs.replace(chain, tls=msgspec.structs.replace(chain.tls, versions=versions))


def _choose(versions: TlsVersions, envoy_version: str) -> TlsVersions:
    """Return the settings with the groups for an Envoy version ("" is the latest)."""
    release = parse_release(envoy_version)
    knows_hybrid = release >= _KNOWS_HYBRID and has_usual_tls_library(envoy_version)
    if not versions.groups:
        needs_list = knows_hybrid and release < _PREFERS_HYBRID
        return msgspec.structs.replace(versions, groups=_PREFERRED) if needs_list else versions
    if knows_hybrid or HYBRID not in versions.groups:
        return versions
    groups = tuple(group for group in versions.groups if group != HYBRID)
    if not groups:
        raise ValueError(f"Envoy {envoy_version} does not support {HYBRID}, and ECDHCurves lists no other group")
    return msgspec.structs.replace(versions, groups=groups)
