"""Translates Istio's WasmPlugin and TrafficExtension into the extension lictor/plugin."""

import contextlib
import json
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents.document import DENIES_MORE, Document, Fields
from mesh.documents.draft import Draft, emit_policies
from mesh.documents.istio.extensions import read_choice, read_mode
from mesh.documents.istio.policy_scope import TargetSelector, parse_selector, resolve_selector
from mesh.documents.names import ISTIO_ROOT, Port, Unresolved
from mesh.documents.policies.port_protocols import require_at_undeclared
from mesh.documents.policies.scope import PolicyTargets, ResolvedPolicies
from mesh.documents.stages import Fallback, Stages
from mesh.extensions.plugins import ALL_PORTS, Plugin, PluginMatch, checksum_problem, url_problem
from mesh.extensions.rules import PLUGIN
from mesh.intentions import WILDCARD
from mesh.proxy_code import mark_entry
from mesh.wasm.references import SCHEME
from model.structs.catalog import EnvoyExtension
from model.structs.workload_policy import WorkloadPolicyConfigEntry

GROUP = "extensions.istio.io"
MAY_MISS_REQUESTS = "may miss the requests to"
"""The beginning of the remark about ports without a declared protocol."""
_MAX_NAMED_PORTS = 5
_PHASES = {"UNSPECIFIED_PHASE": "", "UNSPECIFIED": "", "AUTHN": "authn", "AUTHZ": "authz", "STATS": "stats"}
_STRATEGIES = {"FAIL_CLOSE": "close", "FAIL_OPEN": "open", "FAIL_RELOAD": "reload"}
_PULL_POLICIES = {"UNSPECIFIED_POLICY": "", "IfNotPresent": "if-not-present", "Always": "always"}
_PROTOCOLS = {"UNSPECIFIED_PLUGIN_TYPE": "http", "HTTP": "http", "NETWORK": "tcp"}


class _Parsed(NamedTuple):
    """A parsed plugin. One without code refuses the calls that it is for."""

    selector: TargetSelector
    plugin: Plugin = Plugin()


class _ServicePort(NamedTuple):
    """A port of a Kubernetes Service, and its service and port in the mesh."""

    namespace: str
    name: str
    number: int
    service: str
    port: Port


class _Resolved(NamedTuple):
    """The policy of a plugin, and the ports that must speak HTTP for it."""

    policies: ResolvedPolicies
    http_ports: list[_ServicePort]


def _parse(document: Document, fallback: Fallback[_Parsed]) -> _Parsed:
    """A plugin may be what protects a service. So one that is in force and cannot run refuses calls, as in Istio."""
    raw, spec = document.fields.peek("spec"), document.spec()
    selector, plugin = parse_selector(spec), Plugin()
    if any(WILDCARD in target.name for target in selector.targets):
        raise spec.refuse("targetRefs", "must not have patterns")
    written = raw if document.reference.kind == "WasmPlugin" else raw.get("wasm")
    if isinstance(written, dict) and written.get("failStrategy") == "FAIL_OPEN":
        fallback = Fallback(document)  # Calls pass without it.
    fallback.set(_Parsed(selector), "the calls that the plugin is for are refused")
    wasm = spec if document.reference.kind == "WasmPlugin" else spec.object("wasm")
    if wasm is not None:
        on_failure = read_choice(wasm, "failStrategy", _STRATEGIES)
        plugin = Plugin(on_failure=on_failure, protocol=read_choice(wasm, "type", _PROTOCOLS))
        fallback.set(_Parsed(selector, plugin))
    match = [_read_match(item) for item in spec.objects("match")]
    plugin = msgspec.structs.replace(plugin, match=match or None, phase=read_choice(spec, "phase", _PHASES))
    fallback.set(_Parsed(selector, plugin))
    return _Parsed(selector, _read_code(spec, wasm, plugin))


def _resolve(document: Document, draft: Draft, parsed: _Parsed) -> _Resolved:
    """The controller writes the policy with its own token, so code is marked unless it is from the mesh's root."""
    scope, plugin = resolve_selector(document, draft, parsed.selector), parsed.plugin
    if parsed.selector.targets and not scope.gateways:  # It is for the calls to a Service, not for those of its Pods.
        match = [PluginMatch("inbound", item.ports) for item in plugin.match or [PluginMatch()]]
        plugin = msgspec.structs.replace(plugin, match=match)
        if document.names.is_applied() and not document.is_earlier:
            names = _name_service_ports(document, parsed, scope, plugin.inbound_ports)
            plugin = msgspec.structs.replace(plugin, service_ports=names)
        for target in parsed.selector.targets if plugin.guards_requests else ():
            if target.kind == "Service" and _has_only_tcp_ports(document, target.name):
                reason = f"has no port for HTTP, so {target.name} refuses all calls: the plugin would see none"
                document.note(target.field, reason, DENIES_MORE)
    if parsed.selector.labels and plugin.guards_requests and document.names.is_applied() and not document.is_earlier:
        plugin = msgspec.structs.replace(plugin, reads_other_ports=True)
    elif plugin.guards_requests and scope.services and not parsed.selector.targets and document.names.is_applied():
        document.note("", "does not run at a port that no Service lists, unless the Pod's manifest suggests HTTP there")
    if plugin.protocol == "http" and any(item.listener == "outbound" for item in plugin.match or ()):
        document.note(
            "spec.match", "sees the calls of its Pods only to ports that declare HTTP, or that a route makes HTTP"
        )
    extension = EnvoyExtension(name=PLUGIN, arguments=plugin.to_arguments() or None)
    policy = WorkloadPolicyConfigEntry(envoy_extensions=[extension])
    if (plugin.url or plugin.lua) and document.names.in_kubernetes and document.reference.namespace != ISTIO_ROOT:
        policy = mark_entry(policy)
        if scope.gateways:
            _note_gateways(document, plugin)
    return _Resolved(ResolvedPolicies([(scope, policy)]), _choose_http_ports(document, scope, plugin))


def _note_gateways(document: Document, plugin: Plugin) -> None:
    """Report what a tenant's plugin does to the gateways that it selects."""
    reason = f"cannot run in gateways, which run only the code of {ISTIO_ROOT}"
    if plugin.on_failure == "open":
        document.note("", f"{reason}, so their calls pass without it")
    else:
        document.note("", f"{reason}, so they refuse the calls that it is for", DENIES_MORE)


def _emit(document: Document, draft: Draft, resolved: _Resolved) -> None:
    emit_policies(document, draft, resolved.policies)
    for item in resolved.http_ports:
        protocol = _find_request_protocol(document, item) or "http"
        require_at_undeclared(document, draft, item.service, item.port, protocol)


def _find_request_protocol(document: Document, item: _ServicePort) -> str:
    """Return the protocol that entries give a port, if it has requests; else ""."""
    protocol = document.names.protocol(item.service, item.port.name)
    return protocol if protocol in L7_PROTOCOLS else ""


def _select_ports(
    document: Document, scope: PolicyTargets, ports: Iterable[tuple[str, str, int]]
) -> Iterator[_ServicePort]:
    """Yield those of some Services' ports that exist, and that a document applies to."""
    names, services = document.names, set(scope.services)
    for namespace, name, number in ports:
        service = names.service(namespace, name)
        if service in services or WILDCARD in services:
            with contextlib.suppress(Unresolved):
                yield _ServicePort(namespace, name, number, service, names.port(namespace, name, number) or Port())


def _name_service_ports(
    document: Document, parsed: _Parsed, scope: PolicyTargets, numbers: list[int] | None
) -> list[str]:
    """Return the `service_ports` of a plugin for Services. As at a waypoint, its `numbers` may be the Services' own."""
    if numbers is None:
        return [ALL_PORTS]
    namespace = document.reference.namespace
    named = ((namespace, target.name) for target in parsed.selector.targets if target.kind == "Service")
    services = sorted({*named, *document.names.services(namespace)})
    ports = ((*service, number) for service in services for number in numbers)
    return sorted({item.port.name for item in _select_ports(document, scope, ports)})


def _choose_http_ports(document: Document, scope: PolicyTargets, plugin: Plugin) -> list[_ServicePort]:
    """Return the undeclared ports that a plugin makes speak HTTP, or else report them.

    Istio would recognize the requests there. But a plugin for a whole namespace or mesh must not break its databases.
    """
    if not plugin.guards_requests:
        return []
    reach = "" if document.reference.namespace == ISTIO_ROOT else document.reference.namespace
    undeclared = document.names.undeclared_ports(reach)
    ports = [item for item in _select_ports(document, scope, undeclared) if _is_matched(document, item, plugin)]
    if scope.selects and not document.is_earlier:
        if ports:
            advice = "give those that carry another protocol the appProtocol tcp"
            document.note("", f"makes the undeclared ports {_describe_ports(ports)} speak HTTP: {advice}")
        return ports
    in_mesh = set(document.names.services(reach))
    unread = (item for item in ports if (item.namespace, item.name) in in_mesh)
    if places := _describe_ports([item for item in unread if not _find_request_protocol(document, item)]):
        advice = "give each of these ports the appProtocol http or tcp"
        document.note("", f"{MAY_MISS_REQUESTS} {places}, or make other protocols fail there: {advice}")
    return []


def _describe_ports(ports: Sequence[_ServicePort]) -> str:
    text = ", ".join(f"{item.namespace}/{item.name}:{item.number}" for item in ports[:_MAX_NAMED_PORTS])
    return text if len(ports) <= _MAX_NAMED_PORTS else f"{text} and {len(ports) - _MAX_NAMED_PORTS} more"


def _is_matched(document: Document, item: _ServicePort, plugin: Plugin) -> bool:
    """Return whether a plugin is for a Service's port, by that port's own number or by that of its Pods."""
    numbers = plugin.inbound_ports
    if numbers is None or item.port.name in (plugin.service_ports or ()):
        return True
    served = (document.names.served_ports(item.namespace, {}, (), str(number)) for number in numbers)
    return any((item.service, item.port) in ports for ports in served)


def _has_only_tcp_ports(document: Document, service: str) -> bool:
    names, namespace = document.names, document.reference.namespace
    numbers = names.port_numbers(namespace, service)
    return bool(numbers) and all(names.is_tcp_port(namespace, service, number) for number in numbers)


def _read_match(item: Fields) -> PluginMatch:
    ports = [port.integer("number") or 0 for port in item.objects("ports")]
    if not all(0 < port < 65536 for port in ports):
        raise item.refuse("ports", "must have the numbers of ports")
    return PluginMatch(read_mode(item), ports or None)


def _read_code(spec: Fields, wasm: Fields | None, plugin: Plugin) -> Plugin:
    priority, reference = spec.number("priority") or 0, spec.document.reference
    plugin = msgspec.structs.replace(plugin, priority=int(priority), name=f"{reference.namespace}.{reference.name}")
    if wasm is not None:
        return _read_wasm(wasm, plugin)
    if (lua := spec.object("lua")) is None:
        raise spec.refuse("", "must have wasm or lua")
    return msgspec.structs.replace(plugin, lua=lua.required("inlineCode"))


def _read_wasm(wasm: Fields, plugin: Plugin) -> Plugin:
    url, checksum = wasm.required("url"), wasm.string("sha256")
    url = url if "://" in url else SCHEME + url
    if problem := url_problem(url):
        raise wasm.refuse("url", problem)
    if problem := checksum_problem(url, checksum):
        raise wasm.refuse("sha256", problem)
    checksum = "" if url.startswith("file:") else checksum  # Istio verifies no files.
    plugin = msgspec.structs.replace(plugin, url=url, sha256=checksum)
    if plugin.is_pulled and not plugin.is_remote:
        plugin = msgspec.structs.replace(plugin, pull_policy=read_choice(wasm, "imagePullPolicy", _PULL_POLICIES))
    if url.startswith(SCHEME):
        effect = "the plugin is skipped" if plugin.on_failure == "open" else "the plugin's calls are refused"
        reason = f"is not read: the image is pulled without credentials, and if the registry needs them, {effect}"
        wasm.report_unsupported(reason, "imagePullSecret")
    wasm.ignore("imagePullPolicy", "imagePullSecret")  # In Istio, too, they have no effect for the other URLs.
    settings = wasm.raw("pluginConfig")
    try:
        configuration = "" if settings is None else json.dumps(settings)
    except (TypeError, ValueError):
        raise wasm.refuse("pluginConfig", "must be JSON") from None
    machine = wasm.object("vmConfig")
    variables: dict[str, str | None] = {}
    for item in machine.objects("env") if machine is not None else ():
        name, value = item.required("name"), item.string("value")
        variables[name] = None if read_choice(item, "valueFrom", {"INLINE": False, "HOST": True}) else value
    return msgspec.structs.replace(
        plugin,
        root_id=wasm.string("pluginName"),
        configuration=configuration,
        environment={name: value for name, value in variables.items() if value is not None} or None,
        host_environment=[name for name, value in variables.items() if value is None] or None,
    )


KINDS = {(GROUP, kind): Stages(_parse, _resolve, _emit) for kind in ("WasmPlugin", "TrafficExtension")}
