"""Reports the tracing and the plugins of a sidecar that can have no effect."""

import json
from collections.abc import Container, Iterator

from mesh import naming
from mesh.extensions.own import Tracing
from mesh.extensions.plugins import Plugin
from mesh.extensions.rules import PLUGIN, TRACING
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import HttpProxy, TcpProxy
from model.go.weak_decode import decode_ignoring_unknown
from model.kinds import CONNECT_PROXY


def report_idle_extensions(draft: Draft) -> None:
    """Add a problem for each setting without effect.

    Whoever sets the protocol `tcp` expects no traces, but may still count on a plugin to refuse calls.
    """
    if not draft.extensions or draft.service.kind != CONNECT_PROXY or not draft.registration.reads_http:
        return
    service = draft.service.proxy.destination_service_name
    inbound = [chain.proxy for item in draft.listeners if item.direction == "inbound" for chain in item.chains]
    shares = (share for proxy in inbound if isinstance(proxy, TcpProxy) for share in proxy.clusters)
    if any(naming.is_detection(share.cluster) for share in shares):
        for subject in _list_request_readers(draft, (PLUGIN,)):
            draft.add_problem(f"{subject} misses the requests to {service} that are not recognized: declare its ports")
    elif not any(isinstance(proxy, HttpProxy) for proxy in inbound):
        for subject in _list_request_readers(draft, (PLUGIN,)) if inbound else ():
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
            is_inbound = not plugin.match or any(item.listener != "outbound" for item in plugin.match)
            if is_inbound and plugin.protocol == "http":
                yield f"the plugin {plugin.label}"
