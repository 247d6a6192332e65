"""Reports the tracing and the plugins of a sidecar that can have no effect, and keeps calls from passing a guard."""

import json
from collections.abc import Container, Iterator

from mesh import naming
from mesh.extensions.own import Tracing
from mesh.extensions.plugins import REFUSES, Plugin, PluginMatch
from mesh.extensions.rules import PLUGIN, TRACING
from mesh.snapshot.dependencies import Entry
from mesh.snapshot.draft import Draft
from mesh.snapshot.extensions import list_guarding_plugins, map_local_ports
from mesh.snapshot.parts import Extension, HttpProxy, TcpProxy
from mesh.snapshot.pod.further import list_inbound_parts
from model.go.weak_decode import decode_ignoring_unknown
from model.kinds import CONNECT_PROXY, EntryKind


def refuse_unread_calls(draft: Draft) -> None:
    """Refuse the calls to each service of a sidecar that has a plugin of its own for requests, but no port for HTTP."""
    if draft.service.kind != CONNECT_PROXY or not draft.registration.reads_http:
        return
    for own in (draft, *draft.further):
        if (plugin := _find_unserved_plugin(own, draft)) is not None:
            draft.extensions.append(_compose_refusal(own))
            reason = f"it reads requests, but {own.service.proxy.destination_service_name} has no port for HTTP"
            advice = 'set the protocol "http", or let the plugin match only outbound calls'
            draft.add_problem(f"{REFUSES['inbound']}: {plugin.label}: {reason}: {advice}")
        draft.missing |= own.missing


def _compose_refusal(draft: Draft) -> Extension:
    """Return a plugin without code, which refuses the connections to a service's ports, and to no others of its Pod."""
    by_name = map_local_ports(draft)
    ports = sorted({by_name[name] for name in list_inbound_parts(draft) if by_name.get(name)})
    plugin = Plugin(local_ports=by_name, match=[PluginMatch("inbound", ports or None)], protocol="tcp")
    return Extension(PLUGIN, json.dumps(plugin.to_arguments(), sort_keys=True))


def _list_inbound_proxies(draft: Draft) -> list[object]:
    """Return what handles the calls to a sidecar's services. No extension sees those to exposed paths."""
    listeners = (item for item in draft.listeners if item.direction == "inbound")
    return [chain.proxy for item in listeners if not naming.is_exposed_routes(item.name) for chain in item.chains]


def _list_detecting_clusters(draft: Draft) -> set[str]:
    """Return the clusters through which some calls are recognized as requests."""
    shares = (
        share for proxy in _list_inbound_proxies(draft) if isinstance(proxy, TcpProxy) for share in proxy.clusters
    )
    return {share.cluster for share in shares if naming.is_detection(share.cluster)}


def _find_unserved_plugin(draft: Draft, main: Draft) -> Plugin | None:
    """Return a plugin that was written for the very service, and that all calls to the service would get past.

    The plugins of a whole mesh or namespace, or of some labels, leave out the services without HTTP, as in Istio.
    `main` is the service's draft, or that of its Pod.
    """
    named = [item for policy in draft.policies if policy.selector.services for item in policy.envoy_extensions or ()]
    plugins = list(list_guarding_plugins((*(draft.service.proxy.envoy_extensions or ()), *named)))
    if not plugins or {*draft.routes, *_list_detecting_clusters(main)}.intersection(list_inbound_parts(draft)):
        return None
    defaults = draft.require(Entry(EntryKind.PROXY_DEFAULTS, "global", draft.datacenter))
    for common in list_guarding_plugins((defaults.envoy_extensions if defaults is not None else None) or ()):
        if common in plugins:
            plugins.remove(common)
    return plugins[0] if plugins else None


def report_idle_extensions(draft: Draft) -> None:
    """Add a problem for each setting without effect.

    Whoever sets the protocol `tcp` expects no traces, but may still count on a plugin to refuse calls.
    """
    if not draft.extensions or draft.service.kind != CONNECT_PROXY or not draft.registration.reads_http:
        return
    service = draft.service.proxy.destination_service_name
    inbound = _list_inbound_proxies(draft)
    if _list_detecting_clusters(draft):
        for subject in _list_request_readers(draft, (PLUGIN,)):
            draft.add_problem(f"{subject} misses the requests to {service} that are not recognized: declare its ports")
    elif not any(isinstance(proxy, HttpProxy) for proxy in inbound):
        do_calls_pass = inbound and _find_unserved_plugin(draft, draft) is None
        for subject in _list_request_readers(draft, (PLUGIN,)) if do_calls_pass else ():
            draft.add_problem(f'{subject} sees no request to {service}, so all calls pass it: set the protocol "http"')
        for subject in _list_request_readers(draft, (TRACING,)) if not draft.settings.protocol else ():
            draft.add_problem(f'{subject} sees no request to {service}, which has no protocol: set "http" or "tcp"')
    for extension in draft.service.proxy.envoy_extensions or ():
        if extension.name == TRACING and any(item.name == TRACING for item in draft.extensions):
            tracing = decode_ignoring_unknown(Tracing, extension.arguments or {})
            if tracing.zipkin and tracing.service_name not in ("", service):
                draft.add_problem(f"extension {TRACING}: despite ServiceName, Zipkin lists the service as {service}")


def _list_request_readers(draft: Draft, names: Container[str]) -> Iterator[str]:
    """Yield the descriptions of the extensions with some names that are for the requests to a service."""
    for extension in (item for item in draft.extensions if item.name in names):
        if extension.name != PLUGIN:
            yield f"extension {extension.name}"
        else:
            plugin = decode_ignoring_unknown(Plugin, json.loads(extension.arguments))
            if plugin.reads_inbound_requests:
                yield f"the plugin {plugin.label}"
