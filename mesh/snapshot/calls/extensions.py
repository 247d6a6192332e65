"""The extensions of called services, such as limits and mirrors, for the clusters and routes that lead to them.

They come with the discovery chain, so they cost no query, and each part carries only its own.
"""

import functools
import json
from collections.abc import Iterable, Iterator

import msgspec

from mesh.extensions.base import Arguments
from mesh.extensions.own import Mirror, UpstreamArguments
from mesh.extensions.rules import CALL_EXTENSIONS, KINDS, version_matches
from mesh.requests import UpstreamExtension
from mesh.snapshot.draft import Draft
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.structs.catalog import EnvoyExtension
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryTarget

CACHE_SIZE = 4096


def target_extensions(chain: CompiledDiscoveryChain, target: DiscoveryTarget) -> list[EnvoyExtension]:
    """Return the extensions in the defaults of a target's service."""
    is_own = (target.service, target.namespace) == (chain.service_name, chain.namespace)
    return (chain if is_own else target).envoy_extensions or []


def decode_extensions(
    draft: Draft, extensions: Iterable[EnvoyExtension]
) -> Iterator[tuple[UpstreamExtension, Arguments]]:
    """Yield the extensions that are for a service's callers, with their arguments."""
    for extension in (item for item in extensions if item.name in CALL_EXTENSIONS):
        try:
            constraint = extension.consul_version
            if not constraint or version_matches(constraint, draft.registration.consul_version):
                arguments = msgspec.json.encode(extension.arguments or {}, order="sorted")
                yield _decode(extension.name, arguments, extension.required, extension.envoy_version)
        except (WeakError, ValueError) as error:
            draft.add_problem(f"extension {extension.name}: {error}")


@functools.lru_cache(CACHE_SIZE)
def _decode(name: str, arguments: bytes, is_required: bool, envoy_version: str) -> tuple[UpstreamExtension, Arguments]:
    """Cached, as every composition of every caller sees the same extensions again."""
    extension = UpstreamExtension(name, arguments.decode(), is_required, envoy_version)
    return extension, decode_ignoring_unknown(KINDS[name], json.loads(arguments))


def cluster_extensions(
    draft: Draft, extensions: Iterable[EnvoyExtension], subset: str = "", port: str = ""
) -> tuple[UpstreamExtension, ...]:
    """Return the extensions for this proxy's cluster of a subset and a named port."""
    return tuple(
        extension
        for extension, arguments in decode_extensions(draft, extensions)
        if isinstance(arguments, UpstreamArguments)
        and arguments.covers(subset, port)
        and draft.is_selected(arguments.callers)
    )


def scale_copies(extension: UpstreamExtension, factor: float) -> UpstreamExtension:
    """Return an extension for a route of whose requests the service gets only a part: a mirror copies fewer."""
    if not extension.cluster or factor == 1:
        return extension
    percent = decode_ignoring_unknown(Mirror, json.loads(extension.arguments)).percent
    return msgspec.structs.replace(extension, arguments=json.dumps({"Percent": percent * factor}))
