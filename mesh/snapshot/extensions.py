"""The extensions of a proxy: those of its own defaults, and AWS Lambda for its upstreams.

The other extensions of called services are part of clusters and routes; see `mesh.snapshot.calls.extensions`.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.extensions.access_logging import AccessLogging
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.base import Arguments
from mesh.extensions.builtin import ASSIGNMENT, Lua, Patch, PatchedService, PropertyOverride, Wasm
from mesh.extensions.own import Jwt, PlainCallers
from mesh.extensions.plugins import ALL_PORTS, Plugin
from mesh.extensions.rules import (
    CALL_EXTENSIONS,
    COMBINED,
    EXT_AUTHZ,
    KINDS,
    LAMBDA,
    LINKERD_IDENTITY,
    PLUGIN,
    TELEMETRY,
    TRACING,
    decode_arguments,
    version_matches,
)
from mesh.proxy_code import KEY_HOLDING_KINDS, code_of_entry, is_marked
from mesh.requests import WeightedCluster
from mesh.services.central_defaults import ENVOY_EXTENSIONS, PORT_PROTOCOLS
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.snapshot.calls.requests import require_calls
from mesh.snapshot.dependencies import Defaults, Endpoints, Entry, GatewayServices
from mesh.snapshot.draft import Draft, destination_of
from mesh.snapshot.parts import Cluster, Extension, HttpProxy, TcpProxy
from mesh.snapshot.plugin_ports import limit_to_services
from mesh.snapshot.settings import Settings
from mesh.snapshot.unapplied_extensions import is_required, list_used_extensions
from model.feature_gates import NARROW_EXTENSIONS
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.kinds import CONNECT_PROXY, EntryKind, ServiceKind
from model.namespaces import partition_problem, resolve, stored
from model.structs.catalog import EnvoyExtension, ServiceRef, Upstream

_FOR_SIDECARS = (ExtAuthz, Lua, PropertyOverride, Wasm)


def add_extensions(draft: Draft, trust_domain: str, main: Draft) -> None:
    """Add the extensions of a proxy; `main` is its draft, or that of its Pod, and has all clusters already."""
    for extension in _list_own_extensions(draft):
        if not _is_for_other_protocol(draft, extension):
            _add_own_extension(draft, extension, trust_domain, main)
    for policy in reversed(draft.policies):  # The most specific comes last, to change what the others have set.
        if draft.service.kind in KEY_HOLDING_KINDS and is_marked(policy.meta) and code_of_entry(policy):
            draft.add_problem(f"the workload-policy {policy.name} has code that was written without mesh:write")
            for extension in _without_code(policy.envoy_extensions or ()):
                _add_extension(draft, extension, None, trust_domain, main)
            continue
        for extension in policy.envoy_extensions or ():
            _add_extension(draft, extension, None, trust_domain, main)
    for upstream in draft.upstreams:
        for extension in upstream_extensions(upstream):
            if extension.name != LAMBDA or not _is_behind_gateway(draft, upstream):
                _add_extension(draft, extension, upstream, trust_domain, main)
    if draft.service.kind == ServiceKind.TERMINATING_GATEWAY:
        _add_linked_functions(draft)


def _has_narrow_extensions(draft: Draft) -> bool:
    """Return whether Consul's extensions apply only where they do in Consul."""
    return draft.has_gate(NARROW_EXTENSIONS, if_unknown=False)


def guards_as_in_consul(draft: Draft) -> bool:
    """Return whether a proxy is a sidecar at which Consul's extensions see all calls that they would see in Consul."""
    return draft.service.kind == CONNECT_PROXY and draft.has_gate(NARROW_EXTENSIONS, if_unknown=True)


def requires_request_filter(draft: Draft) -> bool:
    """Return whether no request may reach a sidecar's service unread.

    That holds for lictor's plugins, and wherever Consul would configure no such proxy.
    """
    if any(isinstance(item, Plugin) and item.reads_inbound_requests for _, item in list_used_extensions(draft)):
        return True
    for extension in draft.service.proxy.envoy_extensions or ():
        kind, arguments = KINDS.get(extension.name), Settings(extension.arguments, "", lambda _: None)
        is_plugin = kind is Wasm and (arguments.protocol, arguments.string("listener_type")) == ("http", "inbound")
        if (kind is ExtAuthz or is_plugin) and is_required(draft, extension):
            return guards_as_in_consul(draft)
    return False


def _add_own_extension(draft: Draft, extension: EnvoyExtension, trust_domain: str, main: Draft) -> None:
    """Add an extension of a proxy's registration or defaults.

    Consul's sidecars ignore the versions of their extensions, and the `ListenerType` of ext-authz.
    """
    kind, count = KINDS.get(extension.name), len(draft.extensions)
    if kind in _FOR_SIDECARS and (extension.envoy_version or extension.consul_version) and guards_as_in_consul(draft):
        extension = replace(extension, envoy_version="", consul_version="")
    _add_extension(draft, extension, None, trust_domain, main)
    for added in draft.extensions[count:]:
        if added.name == EXT_AUTHZ:
            _check_inbound_calls_too(draft, added)


def _check_inbound_calls_too(draft: Draft, added: Extension) -> None:
    """Let the authorization service for a sidecar's own calls also decide about the calls to it."""
    arguments = decode_ignoring_unknown(ExtAuthz, json.loads(added.arguments))
    if arguments.direction == "outbound" and guards_as_in_consul(draft):
        inbound = json.dumps(replace(arguments, listener_type="inbound").to_arguments(), sort_keys=True)
        cluster = arguments.local_cluster if arguments.target.uri else added.cluster
        draft.extensions.append(replace(added, arguments=inbound, cluster=cluster))


def _list_own_extensions(draft: Draft) -> list[EnvoyExtension]:
    """Return the extensions of a proxy's registration and defaults, without the global ones that are for sidecars."""
    extensions = list(draft.service.proxy.envoy_extensions or ())
    if draft.service.kind == CONNECT_PROXY or not any(KINDS.get(item.name) in _FOR_SIDECARS for item in extensions):
        return extensions
    defaults = draft.require(Entry(EntryKind.PROXY_DEFAULTS, "global", draft.datacenter))
    if _has_narrow_extensions(draft) and defaults is not None:
        for inherited in defaults.envoy_extensions or ():
            if KINDS.get(inherited.name) in _FOR_SIDECARS and inherited in extensions:
                extensions.remove(inherited)  # A second one is the gateway's own.
    return extensions


def _is_for_other_protocol(draft: Draft, extension: EnvoyExtension) -> bool:
    """Return whether a sidecar skips an optional Wasm plugin, as its service does not have exactly that protocol."""
    if KINDS.get(extension.name) is not Wasm or draft.service.kind != CONNECT_PROXY or extension.required:
        return False
    wanted, own = Settings(extension.arguments, "", lambda _: None).protocol, draft.settings.protocol
    if wanted in (own, *draft.settings.section(PORT_PROTOCOLS).items().values()) or not _has_narrow_extensions(draft):
        return False
    if (wanted == "http") == (own in L7_PROTOCOLS):  # Its author probably expects it to apply.
        draft.add_problem(f'extension {extension.name} is skipped: the protocol is "{own}", not "{wanted}"')
    return True


def _is_behind_gateway(draft: Draft, upstream: Upstream) -> bool:
    """Return whether a terminating gateway leads to an upstream; it enforces the intentions, and invokes functions."""
    datacenter, namespace = upstream.datacenter or draft.datacenter, destination_of(upstream).namespace
    return draft.instances(Endpoints(upstream.destination_name, datacenter, namespace=namespace)).has_gateways


def _add_linked_functions(draft: Draft) -> None:
    """Add AWS Lambda for the services behind a terminating gateway, whose clusters and tables have the same names."""
    links = draft.require(GatewayServices(draft.service.service, draft.datacenter, namespace=draft.namespace))
    for service in (link.service for link in links or ()):
        defaults = draft.require(Defaults(service.name, draft.datacenter, namespace=service.namespace))
        for extension in (defaults.envoy_extensions if defaults is not None else None) or ():
            if extension.name != LAMBDA:
                continue
            label = naming.service_label(service.name, service.namespace)
            parts = tuple(name for name in draft.routes if draft.clusters[name].service_label == label)
            if parts and version_matches(extension.consul_version, draft.registration.consul_version):
                arguments = json.dumps(extension.arguments or {}, sort_keys=True)
                draft.extensions.append(
                    Extension(LAMBDA, arguments, extension.required, extension.envoy_version, label, parts=parts)
                )


def _without_code(extensions: Iterable[EnvoyExtension]) -> Iterator[EnvoyExtension]:
    """Yield the replacements of plugins that may not run: unless they fail open, these refuse calls."""
    for extension in extensions:
        if extension.name == PLUGIN:
            plugin = decode_ignoring_unknown(Plugin, extension.arguments)
            yield replace(extension, arguments=plugin.without_code().to_arguments())


def _local_ports(draft: Draft) -> dict[str, int]:
    """Return the ports of the service by the names of the clusters and route tables that lead to them."""
    ports = {
        name: item.endpoints[0].port
        for name, item in draft.clusters.items()
        if item.discovery == "static" and item.endpoints
    }
    return ports | {
        name: ports[share.cluster]
        for name, table in draft.routes.items()
        for host in table.hosts
        for route in host.routes
        for share in route.clusters
        if share.cluster in ports
    }


def upstream_extensions(upstream: Upstream) -> Iterator[EnvoyExtension]:
    """Yield those from the defaults of the called service."""
    items: Any = (upstream.config or {}).get(ENVOY_EXTENSIONS)
    for item in items if isinstance(items, list) else ():
        try:
            yield decode_ignoring_unknown(EnvoyExtension, item)
        except (WeakError, AttributeError):
            continue  # Not from the central configuration, which is validated.


def _add_extension(
    draft: Draft, extension: EnvoyExtension, upstream: Upstream | None, trust_domain: str, main: Draft
) -> None:
    kind = KINDS.get(extension.name)
    if kind is None:  # From a registration; entries have only valid ones.
        draft.add_problem(f"there is no extension {extension.name[:100]!r}")
    if kind is None or kind.upstream != (upstream is not None) or extension.name in CALL_EXTENSIONS:
        return
    extension = replace(extension, required=is_required(draft, extension))
    try:
        if not version_matches(extension.consul_version, draft.registration.consul_version):
            return
        decoded = decode_arguments(extension)
    except (WeakError, ValueError) as error:
        draft.add_problem(f"extension {extension.name}: {error}")
        if extension.required and kind in _FOR_SIDECARS and guards_as_in_consul(draft):
            draft.extensions.append(Extension(PLUGIN, json.dumps({"Protocol": "tcp"})))  # It refuses all calls.
        return
    if extension.name in COMBINED and (problems := decoded.problems()):  # Envoy would reject the listeners.
        draft.add_problem(f"extension {extension.name}: {problems[0]}")
        if kind is not Plugin:
            return
        extension, decoded = EnvoyExtension(name=PLUGIN), Plugin()  # It refuses calls.
    target = _called_service(decoded)
    if kind in (Jwt, PlainCallers):  # They are part of the inbound side itself.
        return
    namespace = destination_of(upstream).namespace if upstream is not None else draft.namespace
    target_namespace = resolve(target.namespace, namespace) if draft.has_namespaces else ""
    target_service = target.name and naming.service_label(target.name, target_namespace)
    cluster = target_service and _find_cluster(main, target_service)
    if target_service and not cluster:
        draft.add_problem(f'extension {extension.name}: "{target_service}" is not among the upstreams of the proxy')
    settings = dict(extension.arguments or {})
    if isinstance(decoded, PropertyOverride):
        patches = [_with_targets(main, patch) for patch in _select_patches(draft, decoded)]
        settings = replace(decoded, patches=patches).to_arguments()
    if isinstance(decoded, Plugin) and decoded.service_ports is not None:
        owners = _list_owners(main, extension) or [draft]
        has_all_ports = ALL_PORTS in decoded.service_ports and decoded.inbound_ports is None
        if not has_all_ports or len(owners) <= len(main.further):  # Otherwise it is for the whole Pod.
            decoded = limit_to_services(decoded, owners)
            settings = decoded.to_arguments()
    if isinstance(decoded, Plugin) and any(item.ports for item in decoded.match or ()):
        settings["LocalPorts"] = _local_ports(draft)
    if extension.name in (TRACING, TELEMETRY):
        settings.setdefault("ServiceName", _name_in_traces(draft, extension))
    if extension.name == LINKERD_IDENTITY:
        settings = {"TrustDomain": trust_domain}
    arguments = json.dumps(settings, sort_keys=True)
    label = naming.service_label(upstream.destination_name, namespace) if upstream is not None else ""
    context = namespace if draft.has_namespaces else None
    draft.extensions.append(
        Extension(extension.name, arguments, extension.required, extension.envoy_version, label, cluster, context)
    )


def _list_owners(main: Draft, extension: EnvoyExtension) -> list[Draft]:
    """Return the services of a Pod that have an extension."""
    drafts = main, *main.further
    return [draft for draft in drafts if any(extension == used for used, _ in list_used_extensions(draft))]


def _name_in_traces(draft: Draft, extension: EnvoyExtension) -> str:
    """Return a proxy's name in traces. Services of different namespaces have different ones."""
    owner = draft.registration.pod.main if draft.registration.pod is not None else draft.service
    name = owner.proxy.destination_service_name or owner.service
    is_istios = extension.name == TELEMETRY and owner.kind == CONNECT_PROXY
    namespace = (owner.meta or {}).get(KUBERNETES_NAMESPACE, "") if is_istios else ""
    return ".".join(filter(None, (name, namespace or owner.namespace)))


def _find_cluster(draft: Draft, service: str) -> str:
    """Return the name of a proxy's first cluster for the service with a label, or of one that it leads to, or ""."""
    own = next((item.name for item in draft.clusters.values() if item.service_label == service), "")
    own = own or next((item.name for item in _list_upstream_clusters(draft, service)), "")
    if own or draft.wanted_calls is None:
        return own
    calls = require_calls(draft, draft.wanted_calls, accepts_class=False)
    return calls.summary.clusters.get(service, "") if calls is not None else ""


def _list_upstream_clusters(draft: Draft, service: str, with_queries: bool = True) -> Iterator[Cluster]:
    """Yield the clusters that the listeners of an upstream lead to, beginning with those of its default route."""
    shares: list[WeightedCluster] = []
    listeners = (item for item in draft.listeners if with_queries or not naming.is_query_listener(item.name))
    for proxy in (item.chains[0].proxy for item in listeners if item.upstream == service):
        if isinstance(proxy, TcpProxy):
            shares += proxy.clusters
        elif isinstance(proxy, HttpProxy):
            shares += (share for route in draft.routes[proxy.routes].hosts[0].routes[::-1] for share in route.clusters)
    for cluster in (draft.clusters[share.cluster] for share in shares if share.weight):
        yield cluster
        yield from (draft.clusters[name] for name in cluster.failover)


def _select_patches(draft: Draft, arguments: PropertyOverride) -> Iterator[Patch]:
    """Yield the patches without the services that cannot exist here, whose local namesakes are not meant."""
    for patch in arguments.patches or ():
        named = patch.resource_filter.services or []
        services = [
            item
            for item in named
            if not partition_problem(item.partition) and (draft.has_namespaces or not stored(item.namespace))
        ]
        if services == named or not _has_narrow_extensions(draft):
            yield patch
        elif services:
            yield replace(patch, resource_filter=replace(patch.resource_filter, services=services))


def _with_targets(draft: Draft, patch: Patch) -> Patch:
    """Return a patch of some upstreams' clusters that also names the services to which their entries lead."""
    if patch.resource_filter.resource_type not in ("cluster", ASSIGNMENT):
        return patch
    services = list(patch.resource_filter.services or ())
    for label in [naming.service_label(item.name, draft.resolve(item.namespace)) for item in services]:
        clusters = _list_upstream_clusters(draft, label, with_queries=False)
        services += (PatchedService(item.service, item.namespace) for item in clusters if item.service_label != label)
    return replace(patch, resource_filter=replace(patch.resource_filter, services=services or None))


def _called_service(arguments: Arguments) -> ServiceRef:
    """Return the service of the mesh that an extension itself calls; it has no name if there is none."""
    if isinstance(arguments, ExtAuthz | AccessLogging):
        return arguments.target.service
    if isinstance(arguments, Wasm):
        remote = arguments.plugin_config.vm_config.code.remote
        return remote.http_uri.service if remote is not None else ServiceRef()
    return ServiceRef()
