"""All extensions by name, and the validation of lists of them."""

import contextlib
import re
from collections.abc import Sequence

from mesh.extensions import own
from mesh.extensions.access_logging import AccessLogging
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.base import Arguments
from mesh.extensions.builtin import Lambda, Lua, PropertyOverride, Wasm
from mesh.extensions.istio_metrics import IstioMetrics
from mesh.extensions.plugins import Plugin
from mesh.extensions.telemetry import Telemetry
from model.errors import RpcError
from model.go.weak_decode import WeakError, decode_ignoring_unknown, format_errors
from model.structs.catalog import EnvoyExtension

JWT, PLAIN_CALLERS_EXTENSION, TRACING = "lictor/jwt", "lictor/plain-callers", "lictor/tracing"
EXT_AUTHZ, LAMBDA = "builtin/ext-authz", "builtin/aws/lambda"
CONNECTIONS, LIMITS, STICKY = "lictor/connections", "lictor/limits", "lictor/sticky"
ISTIO_METRICS, PLUGIN, TELEMETRY = "lictor/istio-metrics", "lictor/plugin", "lictor/telemetry"
LINKERD_IDENTITY = "lictor/linkerd-identity"
COMBINED = (ISTIO_METRICS, LINKERD_IDENTITY, PLUGIN, TELEMETRY, TRACING)
"""The extensions that change only listeners, where all of one name are applied together."""
KINDS: dict[str, type[Arguments]] = {
    LAMBDA: Lambda,
    EXT_AUTHZ: ExtAuthz,
    "builtin/lua": Lua,
    "builtin/otel-access-logging": AccessLogging,
    "builtin/property-override": PropertyOverride,
    "builtin/wasm": Wasm,
    CONNECTIONS: own.Connections,
    "lictor/cors": own.Cors,
    "lictor/ejection": own.Ejection,
    "lictor/fault": own.Fault,
    ISTIO_METRICS: IstioMetrics,
    JWT: own.Jwt,
    LIMITS: own.Limits,
    LINKERD_IDENTITY: own.LinkerdIdentity,
    "lictor/load-balancer": own.Balancer,
    "lictor/mirror": own.Mirror,
    PLAIN_CALLERS_EXTENSION: own.PlainCallers,
    PLUGIN: Plugin,
    "lictor/rate-limit": own.RateLimit,
    "lictor/retry-budget": own.RetryBudget,
    "lictor/slow-start": own.SlowStart,
    STICKY: own.Sticky,
    TELEMETRY: Telemetry,
    TRACING: own.Tracing,
}
CALL_EXTENSIONS = frozenset(name for name, kind in KINDS.items() if kind.upstream and kind is not Lambda)
"""The extensions that every proxy applies to its calls to a service, whether that is a declared upstream or not."""
_CONSTRAINT = re.compile(
    r"\s*+(=|!=|>|<|>=|<=|~>)?\s*v?(\d+(?:\.\d+)*)(?:[A-Za-z~-][0-9A-Za-z.~-]*)?(?:\+[0-9A-Za-z.~-]+)?\s*"
)


def decode_arguments(extension: EnvoyExtension) -> Arguments:
    """Decode the arguments of a known extension. Raises WeakError for values of a wrong type."""
    return decode_ignoring_unknown(KINDS[extension.name], extension.arguments)


def may_refuse_calls(arguments: Arguments, direction: str) -> bool:
    """Return whether an extension asks a service or runs code for "inbound" or "outbound" calls."""
    match arguments:
        case Lua():
            return arguments.listener == direction
        case ExtAuthz():
            return arguments.direction == direction
        case Wasm():
            return (arguments.listener_type or "inbound") == direction
        case Plugin():
            return not arguments.match or any(item.listener in ("", direction) for item in arguments.match)
    return False


def validated_providers(extensions: Sequence[EnvoyExtension] | None) -> list[str]:
    """Return the providers that the extensions lictor/jwt name."""
    names: list[str] = []
    for extension in extensions or ():
        if extension.name == JWT:
            with contextlib.suppress(WeakError):  # From a registration; its proxy reports it.
                names += decode_ignoring_unknown(own.Jwt, extension.arguments).providers or ()
    return names


def checks_plain_callers(*extensions: Sequence[EnvoyExtension] | None) -> bool:
    """Return whether any of some lists has the extension by which intentions apply to callers without TLS."""
    return any(item.name == PLAIN_CALLERS_EXTENSION for items in extensions for item in items or ())


def check_extensions(extensions: Sequence[EnvoyExtension]) -> None:
    """Raise RpcError with all problems of the given extensions."""
    problems: list[str] = []
    for number, extension in enumerate(extensions):
        problems += [f"invalid EnvoyExtensions[{number}]{problem}" for problem in _problems(extension)]
    if problems:
        raise RpcError(format_errors(problems))


def _problems(extension: EnvoyExtension) -> list[str]:
    if not extension.name:
        return [": Name is required"]
    if extension.name not in KINDS:
        return [f'[{extension.name}]: name "{extension.name}" is not a built-in extension']
    result = []
    for field, text in (("EnvoyVersion", extension.envoy_version), ("ConsulVersion", extension.consul_version)):
        try:
            version_matches(text, "1")
        except ValueError as error:
            result.append(f".{field}: {error}")
    try:
        inner = decode_arguments(extension).problems()
    except WeakError as error:
        inner = [str(error)]
    return [*result, f"[{extension.name}]: {format_errors(inner)}"] if inner else result


def version_matches(constraints: str, version: str) -> bool:
    """Return whether a version meets constraints such as `>= 1.16.0, < 2`; without any, every version does.

    Raises ValueError for invalid constraints.
    """
    actual = _numbers(version)
    result = True
    for constraint in constraints.split(",") if constraints else ():
        match = _CONSTRAINT.fullmatch(constraint)
        if match is None:
            raise ValueError(f"Malformed constraint: {constraint}")
        operator, bound = match[1] or "=", _numbers(match[2])
        result = result and _holds(operator, actual, bound, len(match[2].split(".")))
    return result


def _numbers(version: str) -> tuple[int, ...]:
    numbers = [int(part) for part in re.findall(r"\d+", version.partition("-")[0])]
    return tuple((*numbers, 0, 0, 0)[:3])


def _holds(operator: str, actual: tuple[int, ...], bound: tuple[int, ...], precision: int) -> bool:
    if operator == "~>":  # At least this version; only the last given number may differ.
        same = precision - 1
        return actual >= bound and actual[:same] == bound[:same]
    return {
        "=": actual == bound,
        "!=": actual != bound,
        ">": actual > bound,
        "<": actual < bound,
        ">=": actual >= bound,
        "<=": actual <= bound,
    }[operator]
