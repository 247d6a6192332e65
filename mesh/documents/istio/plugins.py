"""Translates Istio's WasmPlugin and TrafficExtension into the extension lictor/plugin."""

import json

import msgspec

from mesh.documents.document import Document, DocumentRefused, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.extensions import add_extensions, read_choice, read_mode
from mesh.documents.istio.policy_scope import read_scope
from mesh.extensions.plugins import Plugin, PluginMatch, checksum_problem, url_problem
from mesh.extensions.rules import PLUGIN
from mesh.wasm.references import SCHEME
from model.structs.catalog import EnvoyExtension

GROUP = "extensions.istio.io"
_PHASES = {"UNSPECIFIED_PHASE": "", "UNSPECIFIED": "", "AUTHN": "authn", "AUTHZ": "authz", "STATS": "stats"}
_STRATEGIES = {"FAIL_CLOSE": "close", "FAIL_OPEN": "open", "FAIL_RELOAD": "reload"}
_PULL_POLICIES = {"UNSPECIFIED_POLICY": "", "IfNotPresent": "if-not-present", "Always": "always"}
_PROTOCOLS = {"UNSPECIFIED_PLUGIN_TYPE": "http", "HTTP": "http", "NETWORK": "tcp"}


def _translate_plugin(document: Document, draft: Draft) -> None:
    """A plugin may be what protects a service. So one that is in force and cannot run refuses calls, as in Istio."""
    document.mark_restricting()
    spec = document.spec()
    has_targets = "targetRef" in spec or "targetRefs" in spec
    scope = read_scope(document, draft, spec)
    plugin = Plugin()
    try:
        wasm = spec if document.reference.kind == "WasmPlugin" else spec.object("wasm")
        if wasm is not None:
            on_failure = read_choice(wasm, "failStrategy", _STRATEGIES)
            plugin = Plugin(on_failure=on_failure, protocol=read_choice(wasm, "type", _PROTOCOLS))
        match = [_read_match(item) for item in spec.objects("match")]
        if has_targets and not scope.gateways:  # It is for the calls to a Service, not for those of its Pods.
            match = [PluginMatch("inbound", item.ports) for item in match or [PluginMatch()]]
        plugin = msgspec.structs.replace(plugin, match=match or None, phase=read_choice(spec, "phase", _PHASES))
        plugin = _read_code(spec, wasm, plugin)
    except DocumentRefused as refusal:
        if plugin.on_failure == "open":
            raise
        document.deny_instead(refusal, "the calls that the plugin is for are refused")
    extension = EnvoyExtension(name=PLUGIN, arguments=plugin.to_arguments() or None)
    add_extensions(document, draft, scope, [extension], is_code=bool(plugin.url or plugin.lua))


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
    if plugin.is_pulled:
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


KINDS = {(GROUP, "WasmPlugin"): _translate_plugin, (GROUP, "TrafficExtension"): _translate_plugin}
