"""Closes the ports of a sidecar at which an extension should decide about calls, and cannot."""

from mesh.chains import L7_PROTOCOLS
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.base import Arguments
from mesh.extensions.builtin import Lua, Wasm
from mesh.extensions.plugins import Plugin
from mesh.extensions.rules import KINDS, decode_arguments, may_refuse_calls, version_matches
from mesh.snapshot.dependencies import EnabledFeatures
from mesh.snapshot.draft import Draft
from model.feature_gates import STRICT_EXTENSIONS
from model.go.weak_decode import WeakError
from model.structs.catalog import EnvoyExtension


def is_required(draft: Draft, extension: EnvoyExtension) -> bool:
    """Return whether no call may pass without an extension. With Consul's servers, that takes `Required`."""
    if extension.required or KINDS.get(extension.name) not in (ExtAuthz, Lua, Wasm):
        return extension.required
    features = draft.require(EnabledFeatures(draft.datacenter))
    return features is None or STRICT_EXTENSIONS in features


def check_extensions_at(draft: Draft, port: int, protocol: str) -> bool:
    """Report the extensions that cannot decide about the calls to a port; returns whether calls may pass."""
    may_pass = True
    for extensions in (draft.service.proxy.envoy_extensions, *(item.envoy_extensions for item in draft.policies)):
        for extension in extensions or ():
            try:
                is_used = version_matches(extension.consul_version, draft.registration.consul_version)
                obstacle = is_used and _find_obstacle(draft, decode_arguments(extension), protocol)
            except (KeyError, WeakError, ValueError):  # `mesh.snapshot.extensions` reports it.
                continue
            if obstacle:
                closes = is_required(draft, extension)
                effect = "are denied" if closes else "pass unchecked, as it is not Required"
                draft.add_problem(f"extension {extension.name}: {obstacle}, so calls to port {port} {effect}")
                may_pass = may_pass and not closes
    return may_pass


def _find_obstacle(draft: Draft, arguments: Arguments, protocol: str) -> str:
    """Return why an extension that may refuse the calls to a port does not see them, or ""."""
    has_requests = protocol in L7_PROTOCOLS
    if not may_refuse_calls(arguments, "inbound"):
        return ""
    if isinstance(arguments, ExtAuthz):
        if arguments.config.http_service is not None and not has_requests:
            return "an HttpService cannot authorize TCP connections"
    elif has_requests == (isinstance(arguments, Wasm | Plugin) and arguments.protocol == "tcp"):
        return ""  # It is for ports of the other kind.
    return "" if draft.registration.reads_http else "it needs Envoy"
