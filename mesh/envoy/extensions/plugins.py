"""The extension lictor/plugin.

A plugin's configuration is a resource of its own. Envoy rejects one whose code it cannot load; as a part of a listener,
that would keep the earlier listener in use, without the plugin. This way the filter refuses calls until it has loaded.

A module that the agent has pulled is inside that resource. Envoy could download it from the agent instead, but that
request has no token, may reach another server than the stream, and is not repeated once it has failed. For the
last reason, Envoy downloads a module from its origin only until the agent has it.
"""

import functools
import hashlib
import json
from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import urlsplit

from envoy.config.core.v3 import extension_pb2
from envoy.extensions.filters.http.lua.v3 import lua_pb2
from envoy.extensions.filters.http.wasm.v3 import wasm_pb2 as http_wasm_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2
from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as network_wasm_pb2
from envoy.extensions.wasm.v3 import wasm_pb2
from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf import any_pb2, wrappers_pb2

from mesh import naming
from mesh.envoy.extensions.external_services import remote_cluster, retry_policy
from mesh.envoy.extensions.filters import FindPosition, change_chain_proxies, insert_filter, speaks_http
from mesh.envoy.messages import ADS, Message, duration, encode_resource, extension_config, named_config, pack
from mesh.envoy.resource import Resource
from mesh.envoy.versions import WASM_RUNTIME, Release, describe_requirement
from mesh.extensions.base import BackOff, RetryPolicy
from mesh.extensions.plugins import PHASES, Plugin
from mesh.extensions.rules import PLUGIN
from mesh.snapshot.parts import Cluster, Extension, Snapshot
from mesh.wasm.references import Module, ModuleState
from model.codec.protobuf import begin_field
from model.go.durations import SECOND
from model.go.weak_decode import decode_ignoring_unknown

_NETWORK_DISCOVERY: Release = (1, 27)
_RELOAD: Release = (1, 33)
_RETRIES = RetryPolicy(5, BackOff(SECOND // 4, 2 * SECOND))
"""Few: the earlier listener, which lacks the plugin, is in use until the last one has failed."""
_REFUSE = 'function envoy_on_request(request) request:respond({[":status"] = "503"}, "a plugin is missing") end'
_LATER_FILTERS = {"authn": (".jwt_authn", ".rbac"), "authz": (".rbac",)}
"""The ends of the names of the filters that follow a phase."""


@functools.lru_cache(1024)
def _decode(arguments: str) -> tuple[str, Plugin]:
    """Return a plugin and the name of its filter. A changed plugin is another one, so the old code never remains."""
    plugin = decode_ignoring_unknown(Plugin, json.loads(arguments))
    return naming.plugin_filter(hashlib.sha256(arguments.encode()).hexdigest()[:16], plugin.is_pulled), plugin


def _plugins(extensions: Sequence[Extension]) -> list[tuple[str, Plugin]]:
    """Return the plugins that have an effect, by name and in the order of their filters."""
    plugins = dict(_decode(item.arguments) for item in extensions if item.name == PLUGIN)
    effective = ((name, item) for name, item in plugins.items() if item.url or item.lua or item.on_failure != "open")
    return sorted(effective, key=lambda pair: (PHASES.index(pair[1].phase), -pair[1].priority))


def select_request_plugins(extensions: Sequence[Extension]) -> tuple[Extension, ...]:
    """Return the plugins that read requests, not connections."""
    return tuple(item for item in extensions if item.name == PLUGIN and _decode(item.arguments)[1].protocol == "http")


def plugin_clusters(extensions: Sequence[Extension]) -> Iterator[Cluster]:
    """Yield the clusters from which modules are downloaded."""
    return (_store(plugin) for _, plugin in _plugins(extensions) if plugin.is_remote)


def _store(plugin: Plugin) -> Cluster:
    url = urlsplit(plugin.url)
    has_tls = url.scheme == "https"
    return remote_cluster(url.hostname or "", url.port or (443 if has_tls else 80), "http", has_tls)


def plugin_resources(extensions: Sequence[Extension], snapshot: Snapshot, release: Release) -> Iterator[Resource]:
    """Yield the configurations of the plugins' filters, with the modules of a snapshot."""
    pulled = {_decode(arguments)[0]: module for arguments, module in snapshot.modules.items()}
    missing = {_decode(arguments)[0]: state for arguments, state in snapshot.missing_modules.items()}
    for name, plugin in _plugins(extensions):
        failure = f"{plugin.describe_failure()}: Envoy cannot load it"
        if name in pulled:
            yield _encode_with_module(name, _config(plugin, release), pulled[name])._replace(failure=failure)
        elif plugin.is_pulled:
            yield _encode_placeholder(name, plugin, missing.get(name, ModuleState(problem="is missing")), release)
        elif plugin.url or plugin.lua:
            resource = encode_resource(name, extension_config(name, _config(plugin, release)))
            yield resource._replace(comes_alone=True, failure=failure)


def _encode_placeholder(name: str, plugin: Plugin, state: ModuleState, release: Release) -> Resource:
    """Encode what Envoy gets while the agent lacks a module: the order to download it, or else the `_substitute`."""
    is_certain = state.has_response or not plugin.is_remote
    failure = f"{plugin.describe_failure(is_certain)}: its module {state.problem}"
    config = _config(plugin, release, downloads=True) if plugin.is_remote else _substitute(plugin)
    resource = encode_resource(name, extension_config(name, config))
    return resource._replace(comes_alone=True, comes_first=plugin.is_remote, is_placeholder=True, failure=failure)


def _encode_with_module(name: str, config: Message, module: Module) -> Resource:
    """Encode a resource so that the module is its last bytes, which all proxies then share."""
    size, packed, head = len(module.code), pack(config), b""
    version = hashlib.blake2b(packed.value + module.digest.encode(), digest_size=8).hexdigest()
    for number in (2, 1, 3, 3, 1):  # config.vm_config.code.local.inline_bytes, from the inside.
        head = begin_field(number, head, size)
    head = packed.value + head  # A parser merges the two occurrences of `config`.
    wrapper = extension_pb2.TypedExtensionConfig(name=name)
    for outer in (
        any_pb2.Any(type_url=packed.type_url),
        wrapper,
        any_pb2.Any(type_url=pack(wrapper).type_url),
        discovery_pb2.Resource(name=name, version=version),
    ):
        head = outer.SerializeToString() + begin_field(2, head, size)  # Each has its content in field 2.
    return Resource(name, version, head, comes_alone=True, tail=module.code)


def _substitute(plugin: Plugin) -> Message:
    """Return the filter in place of a plugin without code: it refuses calls, unless the plugin fails open."""
    is_open = plugin.on_failure == "open"
    if plugin.protocol == "http":
        return lua_pb2.Lua(default_source_code=None if is_open else {"inline_string": _REFUSE})
    return rbac_pb2.RBAC(stat_prefix="plugin", rules=None if is_open else {})


def _config(plugin: Plugin, release: Release, downloads: bool = False) -> Message:
    if plugin.lua:
        return lua_pb2.Lua(default_source_code={"inline_string": plugin.lua})
    code: dict[str, Any] = {} if plugin.is_pulled else {"local": {"filename": plugin.url.removeprefix("file://")}}
    if downloads:
        uri = {"uri": plugin.url, "cluster": _store(plugin).name, "timeout": duration(30)}
        code = {"remote": {"http_uri": uri, "sha256": plugin.sha256, "retry_policy": retry_policy(_RETRIES)}}
    variables = {"key_values": plugin.environment or {}, "host_env_keys": plugin.host_environment or ()}
    config = wasm_pb2.PluginConfig(
        name=plugin.name,
        root_id=plugin.root_id,
        vm_config={"runtime": WASM_RUNTIME, "code": code, "environment_variables": variables},
        configuration=pack(wrappers_pb2.StringValue(value=plugin.configuration)),
    )
    if plugin.on_failure == "open" and release < _RELOAD:
        config.fail_open = True
    elif plugin.on_failure != "close" and release >= _RELOAD:
        config.failure_policy = wasm_pb2.FAIL_OPEN if plugin.on_failure == "open" else wasm_pb2.FAIL_RELOAD
    return (http_wasm_pb2 if plugin.protocol == "http" else network_wasm_pb2).Wasm(config=config)


def _filter(name: str, plugin: Plugin, release: Release) -> dict[str, Any]:
    is_http = plugin.protocol == "http"
    if not (plugin.url or plugin.lua):
        return named_config(name, _substitute(plugin))
    if not is_http and release < _NETWORK_DISCOVERY:
        raise ValueError(describe_requirement("a plugin for connections", _NETWORK_DISCOVERY))
    source: dict[str, Any] = {"config_source": ADS, "type_urls": [pack(_config(plugin, release)).type_url]}
    substitute = pack(_substitute(plugin))
    if plugin.on_failure == "open":
        source["default_config"] = substitute
    if plugin.on_failure == "open" or plugin.is_pulled:
        source["type_urls"].append(substitute.type_url)
    return {"name": name, "config_discovery": source}


def add_plugins(listener: Message, direction: str, extensions: Sequence[Extension], release: Release) -> None:
    """Insert the filters of all plugins. Raises ValueError if the Envoy is too old for one."""
    plugins = [(plugin, _filter(name, plugin, release)) for name, plugin in _plugins(extensions)]
    pending: list[tuple[Message, dict[str, Any], FindPosition]] = []

    def add_filters(chain: Message, proxy: Message) -> None:
        for plugin, filter_ in plugins:
            if not plugin.matches(direction, _port(listener, chain, proxy, plugin, direction)):
                continue
            if plugin.protocol == "tcp":
                pending.append((chain, filter_, _position(plugin.phase)))
            elif speaks_http(proxy):
                insert_filter(proxy.http_filters, filter_, _position(plugin.phase))

    if plugins:
        change_chain_proxies(listener, add_filters)
    for chain, filter_, position in pending:
        insert_filter(chain.filters, filter_, position)


def _position(phase: str) -> FindPosition:
    later = _LATER_FILTERS.get(phase, ())
    return lambda names: next((index for index, name in enumerate(names) if name.endswith(later)), len(names) - 1)


def _port(listener: Message, chain: Message, proxy: Message, plugin: Plugin, direction: str) -> int:
    """Return the port that the calls of a chain go to; 0 if that is unknown."""
    if direction == "inbound":
        return (plugin.local_ports or {}).get(proxy.rds.route_config_name if speaks_http(proxy) else proxy.cluster, 0)
    is_redirected = any(item.name.endswith(".original_dst") for item in listener.listener_filters)
    own_port = 0 if is_redirected else listener.address.socket_address.port_value
    return int(chain.filter_chain_match.destination_port.value or own_port)
