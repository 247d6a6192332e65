"""Code for proxies: Lua, Wasm and raw Envoy configuration, which can read and use every key that its Envoy holds.

Access logs to files count as code, and so do formats that read the Envoy's environment, files or secrets.

Writing it needs `mesh:write` while the feature gate `restrict-proxy-code` is enabled, and always for gateways that hold
other services' keys. Which sidecars share an Envoy is not known when code is written. So code that is accepted without
that permission is marked, and no Envoy that holds other services' keys serves a marked proxy.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, TypeVar

import msgspec

from model.acl.authorizer import Authorizer
from model.errors import RpcError
from model.kinds import ServiceKind
from model.structs.catalog import AccessLogsConfig, ConnectProxyConfig, EnvoyExtension, NodeService
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry

UNPRIVILEGED = "lictor_unprivileged_code"
"""The mark: a key of a registration's `Proxy.Config`, or of the `Meta` of an entry. Its value has no effect."""
KEY_HOLDING_KINDS = (ServiceKind.TERMINATING_GATEWAY, ServiceKind.API_GATEWAY)
"""The gateways that hold the keys of other services, or those of certificate entries."""
NOT_SERVED = (
    "the proxy's configuration has code that was written without mesh:write; "
    "an Envoy with the keys of others does not serve it"
)
_CODE_EXTENSIONS = ("builtin/lua", "builtin/wasm", "builtin/property-override", "lictor/plugin")
_READING_VARIABLE = re.compile("%(ENVIRONMENT|FILE_CONTENT|SECRET)")
"""The variables of Envoy's formats that read more than the traffic."""

Markable = TypeVar("Markable", bound=ServiceConfigEntry | WorkloadPolicyConfigEntry)


class Code(NamedTuple):
    """One piece of code: the name of its setting or extension in lower case, and its content as JSON."""

    name: str
    content: str


def code_of_proxy(proxy: ConnectProxyConfig) -> frozenset[Code]:
    """Return the code in a registration, including that for its upstreams."""
    configs = (proxy.config, *(upstream.config for upstream in proxy.upstreams or ()))
    return frozenset((*_in_extensions(proxy.envoy_extensions), *_in_configs(configs), *_in_logs(proxy.access_logs)))


def code_of_entry(entry: object) -> frozenset[Code]:
    """Return the code in a configuration entry of any kind."""
    if isinstance(entry, ProxyConfigEntry):
        logs = _in_logs(entry.access_logs)
        return frozenset((*_in_extensions(entry.envoy_extensions), *_in_configs([entry.config]), *logs))
    if isinstance(entry, WorkloadPolicyConfigEntry):
        custom = entry.authorization.extension if entry.authorization is not None else None
        return frozenset(_in_extensions((*(entry.envoy_extensions or ()), *filter(None, [custom]))))
    if not isinstance(entry, ServiceConfigEntry):
        return frozenset()
    section = entry.upstream_config
    upstreams = (section.defaults, *(section.overrides or ())) if section is not None else ()
    configs = (
        {"envoy_listener_json": upstream.envoy_listener_json, "envoy_cluster_json": upstream.envoy_cluster_json}
        for upstream in upstreams
        if upstream is not None
    )
    return frozenset((*_in_extensions(entry.envoy_extensions), *_in_configs(configs)))


def is_raw_setting(key: str) -> bool:
    """Return whether a key sets raw Envoy configuration, in any spelling that a proxy or its launcher accepts."""
    folded = key.casefold().replace("_", "")
    return folded.startswith("envoy") and folded.endswith(("json", "jsontpl"))


def _in_configs(configs: Iterable[Mapping[str, Any] | None]) -> Iterator[Code]:
    for config in filter(None, configs):
        for key, value in config.items():
            if value not in ("", None) and is_raw_setting(str(key)):
                yield Code(key.casefold(), _encode(value))


def _in_extensions(extensions: Iterable[EnvoyExtension] | None) -> Iterator[Code]:
    for extension in extensions or ():
        name, arguments = extension.name.casefold(), _encode(extension.arguments)
        if name in _CODE_EXTENSIONS or _READING_VARIABLE.search(arguments) or _writes_files(extension):
            yield Code(name, arguments)


def _writes_files(extension: EnvoyExtension) -> bool:
    if extension.name != "lictor/telemetry":
        return False
    from mesh.extensions.telemetry import Telemetry  # The command line does not need it.
    from model.go.weak_decode import WeakError, decode_ignoring_unknown

    try:
        return decode_ignoring_unknown(Telemetry, extension.arguments).writes_files
    except WeakError:
        return False  # No proxy applies it.


def _in_logs(logs: AccessLogsConfig) -> Iterator[Code]:
    """Yield the file and the format apart, enabled or not: each may be merged with the central settings."""
    if logs.path:
        yield Code("accesslogs", _encode(logs.path))
    if _READING_VARIABLE.search(_decode_formats(logs)):
        yield Code("accesslogs", _encode([logs.text_format, logs.json_format]))


def _decode_formats(logs: AccessLogsConfig) -> str:
    """Return the text of a log's formats, without the escapes by which JSON can spell any ASCII character."""
    return logs.text_format + re.sub(r"\\u00([0-7][0-9a-fA-F])", lambda match: chr(int(match[1], 16)), logs.json_format)


def _encode(value: object) -> str:
    return json.dumps(value, sort_keys=True, default=repr)


def require_mesh_write(authz: Authorizer, code: Iterable[Code]) -> None:
    """Raise RpcError, which names the settings with code, unless a token has `mesh:write`."""
    try:
        authz.require("mesh", "write")
    except RpcError as error:
        names = ", ".join(sorted({piece.name[:100] for piece in code})[:10])
        raise error.reworded(f"{error.text}, which code for a proxy needs: {names}") from None


def is_marked(settings: Mapping[str, Any] | None) -> bool:
    """Return whether a `Config` or a `Meta` has the mark."""
    return settings is not None and UNPRIVILEGED in settings


def mark_service(service: NodeService) -> NodeService:
    """Return a registration with the mark."""
    config = {**(service.proxy.config or {}), UNPRIVILEGED: True}
    return msgspec.structs.replace(service, proxy=msgspec.structs.replace(service.proxy, config=config))


def mark_entry(entry: Markable) -> Markable:
    """Return an entry with the mark."""
    return msgspec.structs.replace(entry, meta={**(entry.meta or {}), UNPRIVILEGED: "true"})


def unmark_entry(entry: Any) -> Any:
    """Return an entry of any kind without the mark."""
    if not isinstance(entry, ServiceConfigEntry | WorkloadPolicyConfigEntry) or not is_marked(entry.meta):
        return entry
    meta = {key: value for key, value in (entry.meta or {}).items() if key != UNPRIVILEGED}
    return msgspec.structs.replace(entry, meta=meta or None)
