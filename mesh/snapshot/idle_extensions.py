"""Reports the tracing and the plugins of a sidecar that can have no effect."""

import json
from collections.abc import Container, Iterator

from mesh import naming
from mesh.extensions.own import Tracing
from mesh.extensions.plugins import Plugin
from mesh.extensions.rules import PLUGIN, TRACING
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import HttpProxy
from mesh.snapshot.unapplied_extensions import is_unserved, list_used_extensions
from model.go.weak_decode import decode_ignoring_unknown
from model.kinds import CONNECT_PROXY


def report_idle_extensions(draft: Draft) -> None:
    """Add a problem for each setting without effect.

    Whoever sets the protocol `tcp` expects no traces, but may still count on a plugin to refuse calls.
    """
    if not draft.extensions or draft.service.kind != CONNECT_PROXY or not draft.registration.reads_http:
        return
    service = draft.service.proxy.destination_service_name
    listeners = (item for item in draft.listeners if not naming.is_exposed_routes(item.name))
    inbound = [chain.proxy for item in listeners if item.direction == "inbound" for chain in item.chains]
    if not any(isinstance(proxy, HttpProxy) for proxy in inbound):
        for subject in _list_request_readers(draft, (PLUGIN,)) if inbound and not _is_closed(draft) else ():
            draft.add_problem(f'{subject} sees no request to {service}, so all calls pass it: set the protocol "http"')
        for subject in _list_request_readers(draft, (TRACING,)) if not draft.settings.protocol else ():
            draft.add_problem(f'{subject} sees no request to {service}, which has no protocol: set "http" or "tcp"')
    for extension in draft.service.proxy.envoy_extensions or ():
        if extension.name == TRACING and any(item.name == TRACING for item in draft.extensions):
            tracing = decode_ignoring_unknown(Tracing, extension.arguments or {})
            if tracing.zipkin and tracing.service_name not in ("", service):
                draft.add_problem(f"extension {TRACING}: despite ServiceName, Zipkin lists the service as {service}")


def _is_closed(draft: Draft) -> bool:
    """Return whether a sidecar refuses all calls, since a plugin of its service would see none."""
    extensions = list_used_extensions(draft)
    return any(isinstance(plugin, Plugin) and is_unserved(draft, item, plugin) for item, plugin in extensions)


def _list_request_readers(draft: Draft, names: Container[str]) -> Iterator[str]:
    """Yield the descriptions of the extensions with some names that are for the requests to a service."""
    for extension in (item for item in draft.extensions if item.name in names):
        if extension.name != PLUGIN:
            yield f"extension {extension.name}"
        else:
            plugin = decode_ignoring_unknown(Plugin, json.loads(extension.arguments))
            if plugin.reads_inbound_requests:
                yield f"the plugin {plugin.label}"
