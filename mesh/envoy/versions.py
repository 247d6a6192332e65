"""Envoy's releases, as far as lictor's configuration depends on them. Needs no protobuf."""

Release = tuple[int, int]
"""Major and minor number."""

TESTED_VERSION = "1.40.2"
"""The version in `requirements-envoy.lock`."""
MIN_RELEASE: Release = (1, 23)
"""The oldest supported release. Earlier ones reject the regular expressions that every intention has."""
RECONNECT_BACKOFF: Release = (1, 27)
"""From this release on, lictor shortens the time before Envoy reconnects, which is otherwise up to 30 seconds."""
CONNECTION_MONITOR: Release = (1, 30)
"""From this release on, the overload manager sets the global limit of connections, instead of a runtime key."""
NETWORK_NAMESPACES: Release = (1, 35)
"""The first release that can create sockets in another network namespace."""
TOKEN_RENEWAL: Release = (1, 37)
"""The first release that can write access logs at once, as `mesh.envoy.bootstrap.token_filter` needs."""
RETIRED_CHAINS: Release = (1, 37)
"""The first release in which a filter can ask its caller to reconnect; see `mesh.envoy.retention`."""
CLOSE_DELAY: Release = (1, 38)
"""The oldest release that gets `mesh.envoy.close_delay`; a Pod needs it anyway."""
ADDRESS_TABLES: Release = (1, 40)
"""The first release whose formatters can build strings in CEL, as `mesh.envoy.pod_directory` needs."""
INTERNAL_RESETS: Release = (1, 40)
"""From this release on, closing a connection of an internal listener resets it."""
WASM_RUNTIME = "envoy.wasm.runtime.v8"
NO_WASM = "no-wasm"
"""Follows a `+` in the version of an Envoy that was built without the `WASM_RUNTIME`, after its TLS library if any."""
INTERNAL_LISTENERS = "internal-listeners"
"""Likewise, if its bootstrap configuration announces those, as lictor's does from 0.9 on."""
FIRST_CALLS = "first-calls"
"""Likewise, if it asks to load services when they are first dialed."""
_LATEST: Release = (1 << 32, 0)


def parse_release(envoy_version: str) -> Release:
    """Return the release of a version such as `1.26.6+BoringSSL-FIPS`; an unknown one ("") counts as the latest."""
    if not envoy_version:
        return _LATEST
    major, minor, *_ = envoy_version.partition("+")[0].split(".")
    return int(major), int(minor)


def has_wasm(envoy_version: str) -> bool:
    """Return whether an Envoy has the `WASM_RUNTIME`, as all official builds do."""
    return NO_WASM not in envoy_version.split("+")


def has_internal_listeners(envoy_version: str) -> bool:
    """Return whether an Envoy has announced `INTERNAL_LISTENERS`."""
    return INTERNAL_LISTENERS in envoy_version.split("+")


def wants_first_calls(envoy_version: str) -> bool:
    """Return whether an Envoy has announced `FIRST_CALLS`."""
    return FIRST_CALLS in envoy_version.split("+")


def has_usual_tls_library(envoy_version: str) -> bool:
    """Return whether an Envoy's version names no TLS library."""
    return all(variant in (NO_WASM, INTERNAL_LISTENERS, FIRST_CALLS) for variant in envoy_version.split("+")[1:])


def format_release(release: Release) -> str:
    """Return a release as `1.26`."""
    return f"{release[0]}.{release[1]}"


def describe_requirement(feature: str, release: Release) -> str:
    """Return the problem of a proxy that is too old for a feature."""
    return f"{feature} needs Envoy {format_release(release)}"
