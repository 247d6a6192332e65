"""The extensions lua, wasm, aws/lambda and property-override.

Source: error texts as recorded from Consul 1.16, the rest from its documentation.
"""

import re
from typing import Any

from mesh.extensions.base import DIRECTIONS, Arguments, BackOff
from model.codec.wire import ReadableDuration, Wire
from model.go.weak_decode import decode_ignoring_unknown
from model.kinds import CONNECT_PROXY
from model.structs.catalog import ServiceRef

MAY_RESPOND = re.compile(rb"respond|(?:require|dofile|\bload|loadfile|loadstring)\b")
"""Matches a script that responds, or that runs other code."""
_INVALID_URI = re.compile(
    r"[\x00-\x1f\x7f]"
    r"|^(?![A-Za-z][A-Za-z0-9+.-]*:)[^/?#]*:"  # A colon before the path, but no scheme.
    r"|^[^?]*%(?![0-9A-Fa-f]{2})"
    r"|^[^/?#]*//(?:[^/?#]*@)?+[^/?#\[:]*+:\d*[^\d/?#]"  # A port that is no number.
)


class Lua(Arguments, frozen=True):
    """Runs a script for the requests of one direction."""

    listener: str = ""
    proxy_type: str = ""
    script: str = ""

    def problems(self) -> list[str]:
        result = [] if self.script else ["missing Script value"]
        if self.proxy_type not in ("", CONNECT_PROXY):
            result.append(f'unexpected ProxyType "{self.proxy_type}"')
        if self.listener not in DIRECTIONS:
            result.append(f'unexpected Listener "{self.listener}"')
        return result


class WasmLocal(Wire, frozen=True):
    """Code in a file of the proxy's host."""

    filename: str = ""


class _Timeout(Wire, frozen=True):
    timeout: ReadableDuration = 0


class WasmHttpUri(Wire, frozen=True):
    """The URI of remote code, which is fetched through a service of the mesh."""

    service: ServiceRef = ServiceRef()
    timeout: Any = ""
    """It stays undecoded, since it may be invalid beside local code."""
    uri: str = ""

    def decode_timeout(self) -> int:
        """Return the timeout in nanoseconds; 0 without one. Raises WeakError."""
        return decode_ignoring_unknown(_Timeout, {"Timeout": self.timeout or 0}).timeout


class WasmRetryPolicy(Wire, frozen=True):
    """The retries of a download. Its intervals stay undecoded, since `""` means the default and `"0s"` is invalid."""

    num_retries: int = 0
    retry_back_off: dict[str, Any] | None = None

    @property
    def back_off(self) -> BackOff:
        """The intervals. Raises WeakError."""
        return decode_ignoring_unknown(BackOff, {k: v for k, v in (self.retry_back_off or {}).items() if v != ""})


class WasmRemote(Wire, frozen=True):
    """Code from elsewhere, with its checksum."""

    http_uri: WasmHttpUri = WasmHttpUri()
    retry_policy: WasmRetryPolicy = WasmRetryPolicy()
    sha256: str = ""


class WasmCode(Wire, frozen=True):
    """The source of the code; one of the two."""

    local: WasmLocal | None = None
    remote: WasmRemote | None = None


class WasmEnvironment(Wire, frozen=True):
    """Variables that the code sees."""

    host_env_keys: list[str] | None = None
    key_values: dict[str, str] | None = None


class WasmVm(Wire, frozen=True):
    """The virtual machine that runs the code."""

    code: WasmCode = WasmCode()
    configuration: str = ""
    environment_variables: WasmEnvironment = WasmEnvironment()
    runtime: str = ""
    vm_id: str = ""


class WasmCapabilities(Wire, frozen=True):
    """The functions that the code may call; without any, all."""

    allowed_capabilities: dict[str, Any] | None = None


class WasmPlugin(Wire, frozen=True):
    """A plugin and its settings."""

    capability_restriction_configuration: WasmCapabilities = WasmCapabilities()
    configuration: str = ""
    name: str = ""
    root_id: str = ""
    vm_config: WasmVm = WasmVm()


class Wasm(Arguments, frozen=True):
    """Runs a WebAssembly plugin for the connections or requests of one direction."""

    listener_type: str = ""
    plugin_config: WasmPlugin = WasmPlugin()
    protocol: str = ""
    proxy_type: str = ""

    def problems(self) -> list[str]:
        result = []
        if self.protocol not in ("tcp", "http"):
            result.append(f'unsupported Protocol "{self.protocol}", expected "tcp" or "http"')
        if self.proxy_type not in ("", CONNECT_PROXY):
            result.append(f'unsupported ProxyType "{self.proxy_type}", expected "{CONNECT_PROXY}"')
        if self.listener_type not in DIRECTIONS:
            result.append(f'unsupported ListenerType "{self.listener_type}", expected "inbound" or "outbound"')
        vm = self.plugin_config.vm_config
        if vm.runtime not in ("", "v8", "wamr", "wavm", "wasmtime"):
            result.append(f'unsupported runtime "{vm.runtime}"')
        return [*result, *_code_problems(vm.code)]


def _code_problems(code: WasmCode) -> list[str]:
    result = []
    is_local = code.local not in (None, WasmLocal())
    remote = code.remote or WasmRemote()
    if is_local == bool(remote.http_uri.service.name or remote.http_uri.uri):
        result.append("VmConfig.Code must provide exactly one of Local or Remote data source")
    if is_local:
        return result
    if not remote.http_uri.service.name or not remote.http_uri.uri:
        result.append("both Service and URI are required for Remote data sources")
    if not remote.sha256:
        result.append("SHA256 checksum is required for Remote data sources")
    if _INVALID_URI.search(remote.http_uri.uri):
        result.append(f'invalid HttpURI.URI: "{remote.http_uri.uri[:200]}" is not a URL')
    remote.http_uri.decode_timeout()
    if remote.retry_policy.num_retries < 0:
        result.append("RetryPolicy.NumRetries must be greater than or equal to 0")
    back_off = remote.retry_policy.back_off
    if back_off.base_interval is not None and back_off.base_interval <= 0:
        result.append("RetryBackOff.BaseInterval must be greater than zero")
    if back_off.max_interval is not None and back_off.max_interval < (back_off.base_interval or 0):
        result.append("RetryBackOff.MaxInterval must be greater than or equal to RetryBackOff.BaseInterval")
    return result


class Lambda(Arguments, frozen=True):
    """Calls to this service invoke a function of AWS Lambda."""

    upstream = True
    arn: str = ""
    invocation_mode: str = ""
    payload_passthrough: bool = False

    def problems(self) -> list[str]:
        return [] if self.arn else ["ARN is required"]


class PatchedService(Wire, frozen=True):
    """An upstream that a patch is for."""

    name: str = ""
    namespace: str = ""
    partition: str = ""


class ResourceFilter(Wire, frozen=True):
    """The resources that a patch is for."""

    resource_type: str = ""
    services: list[PatchedService] | None = None
    traffic_direction: str = ""


class Patch(Wire, frozen=True):
    """A change to one field: `op` is "add" (set it) or "remove"."""

    op: str = ""
    path: str = ""
    resource_filter: ResourceFilter = ResourceFilter()
    value: Any = None


ASSIGNMENT = "cluster-load-assignment"
RESOURCE_TYPES = ("cluster", ASSIGNMENT, "listener", "route")


class PropertyOverride(Arguments, frozen=True):
    """Sets and removes single fields of Envoy's resources."""

    debug: bool = False
    patches: list[Patch] | None = None
    proxy_type: str = ""

    def problems(self) -> list[str]:
        result = []
        if self.proxy_type not in ("", CONNECT_PROXY):
            result.append(f'invalid ProxyType "{self.proxy_type}": expected "{CONNECT_PROXY}"')
        if not self.patches:
            result.append("at least one patch is required")
        for number, patch in enumerate(self.patches or ()):
            result += [f"invalid Patches[{number}]: {problem}" for problem in _patch_problems(patch)]
        return result


def _patch_problems(patch: Patch) -> list[str]:
    result, resource_filter = [], patch.resource_filter
    if resource_filter.resource_type not in RESOURCE_TYPES:
        expected = ", ".join(f'"{resource_type}"' for resource_type in RESOURCE_TYPES)
        result.append(f'invalid ResourceType "{resource_filter.resource_type}": expected one of {expected}')
    if resource_filter.traffic_direction not in DIRECTIONS:
        result.append(
            f'invalid TrafficDirection "{resource_filter.traffic_direction}": expected "inbound" or "outbound"'
        )
    if resource_filter.services and resource_filter.traffic_direction == "inbound":
        result.append("Services cannot be set for inbound traffic")
    if patch.op not in ("add", "remove"):
        result.append(f'invalid Op "{patch.op}": expected "add" or "remove"')
    if (patch.value is None) == (patch.op == "add"):
        result.append("Value is required for add, and not supported for remove")
    if not patch.path.strip("/"):
        result.append("Path is required and names a field")
    return result
