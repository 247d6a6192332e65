"""Translates Istio's WasmPlugin and TrafficExtension into the extension lictor/plugin."""

import json
from typing import NamedTuple

import msgspec

from mesh.documents.document import DENIES_MORE, Document, Fields
from mesh.documents.draft import Draft, emit_policies
from mesh.documents.istio.extensions import read_choice, read_mode
from mesh.documents.istio.policy_scope import TargetSelector, parse_selector, resolve_selector
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import ResolvedPolicies
from mesh.documents.stages import Fallback, Stages
from mesh.extensions.plugins import Plugin, PluginMatch, checksum_problem, url_problem
from mesh.extensions.rules import PLUGIN
from mesh.intentions import WILDCARD
from mesh.proxy_code import mark_entry
from mesh.wasm.references import SCHEME
from model.structs.catalog import EnvoyExtension
from model.structs.workload_policy import WorkloadPolicyConfigEntry

GROUP = "extensions.istio.io"
_PHASES = {"UNSPECIFIED_PHASE": "", "UNSPECIFIED": "", "AUTHN": "authn", "AUTHZ": "authz", "STATS": "stats"}
_STRATEGIES = {"FAIL_CLOSE": "close", "FAIL_OPEN": "open", "FAIL_RELOAD": "reload"}
_PULL_POLICIES = {"UNSPECIFIED_POLICY": "", "IfNotPresent": "if-not-present", "Always": "always"}
_PROTOCOLS = {"UNSPECIFIED_PLUGIN_TYPE": "http", "HTTP": "http", "NETWORK": "tcp"}


class _Parsed(NamedTuple):
    """A parsed plugin. One without code refuses the calls that it is for."""

    selector: TargetSelector
    plugin: Plugin = Plugin()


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


def _resolve(document: Document, draft: Draft, parsed: _Parsed) -> ResolvedPolicies:
    """The controller writes the policy with its own token, so code is marked unless it is from the mesh's root."""
    scope, plugin = resolve_selector(document, draft, parsed.selector), parsed.plugin
    if parsed.selector.targets and not scope.gateways:  # It is for the calls to a Service, not for those of its Pods.
        match = [PluginMatch("inbound", item.ports) for item in plugin.match or [PluginMatch()]]
        plugin = msgspec.structs.replace(plugin, match=match)
        for target in parsed.selector.targets if plugin.guards_requests else ():
            if target.kind == "Service" and _has_only_tcp_ports(document, target.name):
                reason = f"has no port for HTTP, so {target.name} refuses all calls: the plugin would see none"
                document.note(target.field, reason, DENIES_MORE)
    extension = EnvoyExtension(name=PLUGIN, arguments=plugin.to_arguments() or None)
    policy = WorkloadPolicyConfigEntry(envoy_extensions=[extension])
    if (plugin.url or plugin.lua) and document.names.in_kubernetes and document.reference.namespace != ISTIO_ROOT:
        policy = mark_entry(policy)
    return ResolvedPolicies([(scope, policy)])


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


KINDS = {(GROUP, kind): Stages(_parse, _resolve, emit_policies) for kind in ("WasmPlugin", "TrafficExtension")}
