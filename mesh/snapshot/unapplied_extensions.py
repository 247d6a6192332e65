"""Closes the ports of a sidecar at which an extension should decide about calls, and cannot."""

from collections.abc import Iterator

from mesh.chains import L7_PROTOCOLS
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.base import Arguments
from mesh.extensions.builtin import Lua, Wasm
from mesh.extensions.plugins import Plugin
from mesh.extensions.rules import KINDS, decode_arguments, may_refuse_calls, version_matches
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.dependencies import EnabledFeatures, Entry
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain, HttpProxy
from mesh.snapshot.plugin_ports import limit_to_services
from mesh.snapshot.request_ports import list_request_ports
from model.feature_gates import STRICT_EXTENSIONS
from model.go.weak_decode import WeakError
from model.kinds import EntryKind
from model.structs.catalog import EnvoyExtension

DENIED = "are denied"
"""The end of the problem about a port that is closed."""


def is_required(draft: Draft, extension: EnvoyExtension) -> bool:
    """Return whether no call may pass without an extension. With Consul's servers, that takes `Required`."""
    if extension.required or KINDS.get(extension.name) not in (ExtAuthz, Lua, Wasm):
        return extension.required
    features = draft.require(EnabledFeatures(draft.datacenter))
    return features is None or STRICT_EXTENSIONS in features


def check_extensions_at(draft: Draft, port: int, protocol: str) -> bool:
    """Report the extensions that cannot decide about the calls to a port; returns whether calls may pass."""
    may_pass, service = True, draft.service.proxy.destination_service_name
    for extension, arguments in list_used_extensions(draft):
        if isinstance(arguments, Plugin) and not limit_to_services(arguments, [draft]).matches("inbound", port):
            continue
        obstacle = _find_obstacle(draft, arguments, protocol)
        if isinstance(arguments, Plugin) and is_unserved(draft, extension, arguments):
            obstacle = f'{arguments.label} reads requests, but {service} has no port with the protocol "http"'
        if obstacle:
            may_pass &= _report(draft, extension, arguments, obstacle, f"port {port}")
    return may_pass


def check_outbound_plugins(draft: Draft, upstream: str, port: int, has_requests: bool) -> bool:
    """Report the plugins that the built-in proxy cannot run for an upstream; returns whether calls may pass."""
    may_pass = True
    for extension, plugin in list_used_extensions(draft) if not draft.registration.reads_http else ():
        if (
            isinstance(plugin, Plugin)
            and plugin.matches("outbound", port)
            and (has_requests or plugin.protocol == "tcp")
        ):
            may_pass &= _report(draft, extension, plugin, "it needs Envoy", f"the upstream {upstream}")
    return may_pass


def _report(draft: Draft, extension: EnvoyExtension, arguments: Arguments, obstacle: str, target: str) -> bool:
    """Add the problem of an extension that does not see the calls to a target; returns whether they may pass."""
    is_plugin = isinstance(arguments, Plugin)
    closes = is_required(draft, extension) or (isinstance(arguments, Plugin) and arguments.on_failure != "open")
    reason = "its OnFailure is open" if is_plugin else "it is not Required"
    effect = DENIED if closes else f"pass unchecked, as {reason}"
    draft.add_problem(f"extension {extension.name}: {obstacle}, so calls to {target} {effect}")
    return not closes


def list_used_extensions(draft: Draft) -> Iterator[tuple[EnvoyExtension, Arguments]]:
    """Yield the valid extensions of a sidecar's registration, defaults and policies, with their arguments."""
    for extensions in (draft.service.proxy.envoy_extensions, *(item.envoy_extensions for item in draft.policies)):
        for extension in extensions or ():
            try:
                if version_matches(extension.consul_version, draft.registration.consul_version):
                    yield extension, decode_arguments(extension)
            except (KeyError, WeakError, ValueError):  # `mesh.snapshot.extensions` reports it.
                continue


def is_unserved(draft: Draft, extension: EnvoyExtension, plugin: Plugin) -> bool:
    """Return whether a plugin was written for the very service, although it would see none of that service's calls.

    The plugins of a whole mesh or namespace, or of some labels, leave out the services without HTTP, as in Istio.
    """
    return plugin.guards_requests and not list_request_ports(draft) and is_own_extension(draft, extension)


def list_guards(draft: Draft, port: int) -> Iterator[EnvoyExtension]:
    """Yield the plugins of a service that no request to a port of its program may get past."""
    for extension, plugin in list_used_extensions(draft):
        if not isinstance(plugin, Plugin) or not plugin.guards_requests:
            continue
        if limit_to_services(plugin, [draft]).matches("inbound", port):
            yield extension


def list_deciding_extensions(draft: Draft, port: int, chain: FilterChain) -> Iterator[EnvoyExtension]:
    """Yield the extensions of a service that may refuse a chain's calls to a port; 0 stands for the unlisted ones."""
    is_http = isinstance(chain.proxy, HttpProxy)
    for extension, arguments in list_used_extensions(draft):
        if not may_refuse_calls(arguments, "inbound"):
            continue
        if isinstance(arguments, Plugin):
            sees_chain = is_http or chain.leads_to_plugins or arguments.protocol == "tcp"
            sees_calls = sees_chain and limit_to_services(arguments, [draft]).matches("inbound", port)
        elif isinstance(arguments, ExtAuthz):
            sees_calls = is_http or arguments.config.http_service is None
        else:
            sees_calls = is_http != (isinstance(arguments, Wasm) and arguments.protocol == "tcp")
        if sees_calls:
            yield extension


def list_other_guarded_ports(draft: Draft) -> set[int]:
    """Return the ports that a Pod's plugins want read as HTTP unless a service lists them; 0 stands for all."""
    ports = set[int]()
    if not (draft.registration.reads_http and has_pod_address(draft.service)):
        return ports
    for _, plugin in list_used_extensions(draft):
        if isinstance(plugin, Plugin) and plugin.guards_requests and plugin.reads_other_ports:
            ports.update(plugin.inbound_ports or [0])
    return ports


def is_own_extension(draft: Draft, extension: EnvoyExtension) -> bool:
    """Return whether an extension was written for the very service, and not for many."""
    if any(policy.selector.services and extension in (policy.envoy_extensions or ()) for policy in draft.policies):
        return True
    own = list(draft.service.proxy.envoy_extensions or ())
    if extension not in own:
        return False
    defaults = draft.require(Entry(EntryKind.PROXY_DEFAULTS, "global", draft.datacenter))
    inherited = (defaults.envoy_extensions if defaults is not None else None) or []
    return own.count(extension) > inherited.count(extension)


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
