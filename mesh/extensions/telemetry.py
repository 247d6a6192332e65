"""The extension lictor/telemetry: access logs and traces, with the inheritance of Istio's Telemetry.

A proxy may have several. Each changes the settings of those before it, and of those with a lower `precedence`.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from mesh.extensions.base import DIRECTIONS, Arguments
from mesh.extensions.cel import expression_problem
from model.codec.wire import Wire

FILE, ENVOY_HTTP, ENVOY_TCP = "file", "envoy-http", "envoy-tcp"
OPEN_TELEMETRY, ZIPKIN, DATADOG = "opentelemetry", "zipkin", "datadog"
LOG_TYPES = (FILE, ENVOY_HTTP, ENVOY_TCP, OPEN_TELEMETRY)
TRACE_TYPES = (OPEN_TELEMETRY, ZIPKIN, DATADOG)
STREAMS = ("", "/dev/stdout", "/dev/stderr")
MAX_ITEMS = 32
"""Maximum number of rules of each kind, of a rule's providers, and of its tags."""
_HOST = re.compile(r"[A-Za-z0-9_.:-]{1,253}")
_HEADER = re.compile(r":?[A-Za-z0-9_.-]{1,128}")


class Provider(Wire, frozen=True):
    """Where lines or spans go: a file at `path`, by default standard output, or a collector at `host` and `port`.

    A collector of spans has its URL's `path`; without one, OpenTelemetry uses gRPC. `text_format` and `fields` have the
    variables of Envoy's access logs. With `trace_context`, Zipkin's tracer reads and sets the W3C's header, too.
    """

    fields: dict[str, str] | None = None
    host: str = ""
    log_name: str = ""
    max_tag_length: int = 0
    path: str = ""
    port: int = 0
    text_format: str = ""
    trace_context: bool = False
    type: str = ""

    @property
    def uses_grpc(self) -> bool:
        """Whether its collector is called by gRPC."""
        return self.type in (ENVOY_HTTP, ENVOY_TCP) or (self.type == OPEN_TELEMETRY and not self.path)

    def problems(self, types: tuple[str, ...]) -> Iterator[str]:
        """Yield what is wrong with a provider that must have one of some types."""
        if self.type not in types:
            yield f'Type "{self.type}" is not one of {", ".join(types)}'
        elif self.type != FILE and not (_HOST.fullmatch(self.host) and 0 < self.port < 65536):
            yield "Host and Port must be those of a collector"
        if not 0 <= self.max_tag_length < 1 << 31:
            yield "MaxTagLength is out of range"
        if not self.path.isprintable():
            yield "Path must not have control characters"


class LogRule(Wire, frozen=True):
    """Logs the calls of one direction (`listener`) or both for which the CEL expression `filter` holds.

    Without `providers` it is about the inherited ones, or else about `default_providers`.
    """

    default_providers: list[Provider] | None = None
    disabled: bool = False
    filter: str = ""
    listener: str = ""
    providers: list[Provider] | None = None

    def problems(self) -> Iterator[str]:
        """Yield what is wrong with the rule."""
        providers = (*(self.providers or ()), *(self.default_providers or ()))
        yield from _rule_problems(self.listener, providers, LOG_TYPES)
        if self.filter and (problem := expression_problem(self.filter)):
            yield f"Filter {problem}"


class SpanTag(Wire, frozen=True):
    """A request's `header` or a variable of the proxy's `environment`; `value` if there is none."""

    environment: str = ""
    header: str = ""
    value: str = ""

    @property
    def is_valid(self) -> bool:
        """Whether Envoy accepts it."""
        return _HEADER.fullmatch(self.header) is not None if self.header else bool(self.environment or self.value)


class TraceRule(Wire, frozen=True):
    """Traces a share of the requests of one direction (`listener`) or both. What it does not set is inherited."""

    default_provider: Provider | None = None
    disabled: bool | None = None
    listener: str = ""
    no_propagation: bool | None = None
    percent: float | None = None
    provider: Provider | None = None
    tags: dict[str, SpanTag] | None = None

    def problems(self) -> Iterator[str]:
        """Yield what is wrong with the rule."""
        yield from _rule_problems(
            self.listener, tuple(filter(None, (self.provider, self.default_provider))), TRACE_TYPES
        )
        if not 0 <= (self.percent or 0) <= 100:
            yield "Percent must be between 0 and 100"
        tags = self.tags or {}
        if len(tags) > MAX_ITEMS or not all(name and tag.is_valid for name, tag in tags.items()):
            yield f"Tags must be at most {MAX_ITEMS}, each with a name and a Header, an Environment or a Value"


def _rule_problems(listener: str, providers: tuple[Provider, ...], types: tuple[str, ...]) -> Iterator[str]:
    if listener not in ("", *DIRECTIONS):
        yield f'unexpected Listener "{listener}"'
    if len(providers) > MAX_ITEMS:
        yield f"more than {MAX_ITEMS} providers"
    for provider in providers[:MAX_ITEMS]:
        yield from provider.problems(types)


class Telemetry(Arguments, frozen=True):
    """Rules for access logs and traces. `service_name` is that in spans, by default the service's in the mesh."""

    access_logs: list[LogRule] | None = None
    precedence: int = 0
    service_name: str = ""
    tracing: list[TraceRule] | None = None

    def problems(self) -> list[str]:
        logs, traces = self.access_logs or [], self.tracing or []
        if max(len(logs), len(traces)) > MAX_ITEMS:
            return [f"AccessLogs and Tracing must have at most {MAX_ITEMS} rules"]
        return [
            *(f"AccessLogs[{number}]: {text}" for number, rule in enumerate(logs) for text in rule.problems()),
            *(f"Tracing[{number}]: {text}" for number, rule in enumerate(traces) for text in rule.problems()),
        ]

    @property
    def writes_files(self) -> bool:
        """Whether a log goes to a file other than the standard streams."""
        lists = (items for rule in self.access_logs or () for items in (rule.providers, rule.default_providers))
        return any(item.type == FILE and item.path not in STREAMS for items in lists for item in items or ())


class Log(NamedTuple):
    """An access log that is in force."""

    provider: Provider
    filter: str


def merge_logs(layers: Iterable[Telemetry], direction: str) -> list[Log]:
    """Return the logs of a direction. A layer that names providers replaces the inherited ones."""
    logs: dict[bytes, Log | None] = {}
    inherited: list[Provider] = []
    for layer in layers:
        rules = [rule for rule in layer.access_logs or () if rule.listener in ("", direction)]
        if named := [provider for rule in rules for provider in rule.providers or ()]:
            logs, inherited = {}, named
        for rule in rules:
            for provider in rule.providers or inherited or rule.default_providers or ():
                logs[msgspec.json.encode(provider)] = None if rule.disabled else Log(provider, rule.filter)
    return [log for log in logs.values() if log is not None]


def merge_tracing(layers: Iterable[Telemetry], direction: str) -> TraceRule | None:
    """Return the tracing of a direction, with a provider and a share; None if it has no provider or is disabled."""
    merged = TraceRule(percent=1.0)
    for rule in (rule for layer in layers for rule in layer.tracing or () if rule.listener in ("", direction)):
        changes = {name: value for name, value in msgspec.structs.asdict(rule).items() if value is not None}
        merged = msgspec.structs.replace(merged, **changes)
    provider = merged.provider or merged.default_provider
    return None if provider is None or merged.disabled else msgspec.structs.replace(merged, provider=provider)
