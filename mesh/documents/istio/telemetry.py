"""Translates Istio's Telemetry into the extensions lictor/istio-metrics and lictor/telemetry."""

import re
from collections.abc import Iterator, Mapping, Sequence

from mesh import naming
from mesh.documents.document import Document, DocumentRefused, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio import mesh_config
from mesh.documents.istio.extensions import read_choice, read_mode
from mesh.documents.istio.policy_scope import parse_selector, resolve_selector
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import ResolvedPolicies, select_namespace
from mesh.extensions import istio_metrics, telemetry
from mesh.extensions.cel import expression_problem
from mesh.extensions.istio_metrics import IstioMetrics, MetricOverride, label_problem
from mesh.extensions.rules import ISTIO_METRICS, TELEMETRY
from mesh.extensions.telemetry import LogRule, Provider, SpanTag, Telemetry, TraceRule
from model.structs.catalog import EnvoyExtension
from model.structs.workload_policy import WorkloadPolicyConfigEntry

GROUP = "telemetry.istio.io"
_METRICS = {
    "ALL_METRICS": "",
    "REQUEST_COUNT": istio_metrics.REQUESTS,
    "REQUEST_DURATION": istio_metrics.DURATION,
    "REQUEST_SIZE": istio_metrics.REQUEST_BYTES,
    "RESPONSE_SIZE": istio_metrics.RESPONSE_BYTES,
    "TCP_OPENED_CONNECTIONS": istio_metrics.OPENED,
    "TCP_CLOSED_CONNECTIONS": istio_metrics.CLOSED,
    "TCP_SENT_BYTES": istio_metrics.SENT_BYTES,
    "TCP_RECEIVED_BYTES": istio_metrics.RECEIVED_BYTES,
}
_LOG_TYPES = {
    "envoyFileAccessLog": telemetry.FILE,
    "envoyHttpAls": telemetry.ENVOY_HTTP,
    "envoyTcpAls": telemetry.ENVOY_TCP,
    "envoyOtelAls": telemetry.OPEN_TELEMETRY,
}
_TRACE_TYPES = {name: name for name in telemetry.TRACE_TYPES}
_TRACE_CONTEXTS = {"USE_B3": False, "USE_B3_WITH_W3C_PROPAGATION": True}
_PROMETHEUS = "prometheus"
_BUILT_IN = {"envoy": "envoyFileAccessLog", _PROMETHEUS: _PROMETHEUS}
"""The types of the providers that need no definition."""
_CONVERSION = re.compile(r"\s*string\(([\w.]+)\)\s*")

_DIFFERENCES = {
    re.compile(r"\b(?:up|down)stream_peer\b"): (
        "reads a peer's workload, which proxies do not tell each other, so it has no value"
    ),
    re.compile(r"\bdestination\.port\b"): (
        "reads destination.port, which for a call from the mesh is the called proxy's port"
    ),
    re.compile(r"PassthroughCluster|BlackHoleCluster|(?:in|out)bound\|"): (
        f"names a cluster of Istio, which no proxy has; calls that leave the mesh use {naming.PASSTHROUGH_CLUSTER}, "
        f"or {naming.PASSTHROUGH_HTTP_CLUSTER}"
    ),
}
"""Patterns in valid expressions, and what these mean otherwise than in Istio."""


def add_mesh_defaults(draft: Draft) -> None:
    """Add the logs and traces that Istio's settings turn on without any Telemetry. Each Telemetry overrides them."""
    if not (settings := draft.definitions.telemetry_defaults):
        return
    document, percent = settings[0][0], next((share for _, share in settings if share is not None), None)
    draft.names, defaults = document.names, Fields({}, "defaultProviders", document)
    try:
        loggers = _default_providers(draft, defaults, "accessLogging", _LOG_TYPES)
        tracer = next(iter(_default_providers(draft, defaults, "tracing", _TRACE_TYPES)), None)
        logs = [LogRule(default_providers=loggers)] if loggers else None
        traces = [TraceRule(default_provider=tracer, percent=percent)] if tracer or percent is not None else None
        if tracer is not None:
            _note_spans(defaults, tracer, expects_tags=True)
        if logs or traces:
            arguments = Telemetry(access_logs=logs, tracing=traces, precedence=-1).to_arguments()
            content = WorkloadPolicyConfigEntry(envoy_extensions=[EnvoyExtension(name=TELEMETRY, arguments=arguments)])
            draft.add_policies(document, ResolvedPolicies([(select_namespace(document, everywhere=True), content)]))
    except DocumentRefused as refusal:  # The document's other settings stay in force.
        document.note(refusal.field, f"{refusal.reason}, so the default providers have no effect")
    else:
        document.fields.report_unread()


def _translate_telemetry(document: Document, draft: Draft) -> None:
    spec = document.spec()
    scope = resolve_selector(document, draft, parse_selector(spec), reaches_others=False)
    # The entries for gateways all select by name, so none is more specific than another.
    precedence = 2 if scope.selects else int(document.reference.namespace != ISTIO_ROOT)
    extensions = []
    if metrics := [item for item in spec.objects("metrics") if _is_for_prometheus(draft, item)]:
        overrides = [override for item in metrics for override in _read_overrides(item)]
        arguments = IstioMetrics(overrides=overrides or None, precedence=precedence).to_arguments()
        extensions.append(EnvoyExtension(name=ISTIO_METRICS, arguments=arguments or None))
    logs = [rule for item in spec.objects("accessLogging") if (rule := _read_logging(draft, item)) is not None]
    traces = [trace for item in spec.objects("tracing") if (trace := _read_tracing(draft, item)) is not None]
    if logs or traces:
        arguments = Telemetry(access_logs=logs or None, tracing=traces or None, precedence=precedence).to_arguments()
        extensions.append(EnvoyExtension(name=TELEMETRY, arguments=arguments))
    if extensions:
        draft.add_policies(
            document, ResolvedPolicies([(scope, WorkloadPolicyConfigEntry(envoy_extensions=extensions))])
        )


# Providers


def _provider_names(item: Fields) -> list[str]:
    return [reference.required("name") for reference in item.objects("providers")]


def _find_providers(
    draft: Draft, item: Fields, names: Sequence[str], types: Mapping[str, str]
) -> Iterator[tuple[str, Fields]]:
    """Yield the types and settings of providers, and report those that are not defined with one of `types`."""
    document, path = item.document, item.path_of("providers")
    for name in names:
        kind, settings = mesh_config.find_provider(draft, document, name) or (
            _BUILT_IN.get(name, ""),
            Fields({}, path, document),
        )
        if kind in types:
            yield types[kind], settings
            continue
        settings.ignore()
        reason = f"is not one of {', '.join(types)}" if kind else f"is not in {mesh_config.WHERE}"
        document.note(path, f"has {name[:64]!r}, which {reason}")


def _read_providers(draft: Draft, item: Fields, names: Sequence[str], types: Mapping[str, str]) -> list[Provider]:
    providers = []
    for kind, settings in _find_providers(draft, item, names, types):
        provider = _read_provider(kind, settings)
        if problem := next(provider.problems((kind,)), ""):
            settings.report_unsupported(f"has no effect: {problem}")
        else:
            providers.append(provider)
    return providers


def _read_provider(kind: str, settings: Fields) -> Provider:
    empty = Fields({}, "", settings.document)
    lines, http = settings.object("logFormat") or empty, settings.object("http")
    return Provider(
        type=kind,
        host=settings.string("service").rpartition("/")[2],
        port=settings.integer("port") or 0,
        path=http.string("path", "/v1/traces") if http is not None else settings.string("path"),
        trace_context=kind == telemetry.ZIPKIN and read_choice(settings, "traceContextOption", _TRACE_CONTEXTS),
        log_name=settings.string("logName"),
        max_tag_length=settings.integer("maxTagLength") or 0,
        text_format=lines.string("text"),
        fields=lines.mapping("labels") or None,
    )


def _default_providers(draft: Draft, item: Fields, signal: str, types: Mapping[str, str]) -> list[Provider]:
    return _read_providers(draft, item, draft.definitions.default_providers.get(signal, ()), types)


def _optional_flag(item: Fields, name: str) -> bool | None:
    return item.flag(name) if name in item else None


def _read_match(item: Fields) -> str:
    match = item.object("match")
    return read_mode(match) if match is not None else ""


# Metrics


def _is_for_prometheus(draft: Draft, item: Fields) -> bool:
    names = _provider_names(item)
    if names and not list(_find_providers(draft, item, names, {_PROMETHEUS: _PROMETHEUS})):
        item.ignore()
        return False
    item.report_unsupported("has no effect: a connection is counted when it ends", "reportingInterval")
    return True


def _read_overrides(item: Fields) -> Iterator[MetricOverride]:
    for override in item.objects("overrides"):
        match = override.object("match") or Fields({}, "", item.document)
        name, disabled = (
            match.string("customMetric") or match.string("metric", "ALL_METRICS"),
            _optional_flag(override, "disabled"),
        )
        metric, listener = _METRICS.get(name, name.removeprefix("istio_")), read_mode(match)
        if metric in ("", *istio_metrics.METRICS):
            labels, removed = _read_labels(override.object("tagOverrides"))
            yield MetricOverride(disabled, labels or None, listener, metric, removed or None)
        elif disabled:
            override.ignore()
        else:
            override.report_unsupported(f"has no effect: the proxies do not have the metric {name[:64]!r}")


def _read_labels(tags: Fields | None) -> tuple[dict[str, str], list[str]]:
    """Return the expressions of the labels that are set, and the names of those that are removed."""
    labels, removed = {}, []
    for name in tags.names() if tags is not None else ():
        assert tags is not None
        tag = tags.object(name) or Fields({}, tags.path_of(name), tags.document)
        if read_choice(tag, "operation", {"UPSERT": False, "REMOVE": True}):
            removed.append(name)
            continue
        expression = tag.required("value")
        if conversion := _CONVERSION.fullmatch(expression):  # Envoy lacks the function, and converts any result.
            expression = conversion[1]
        if problem := label_problem(name, expression):
            tag.report_unsupported(f"has no effect: it {problem}")
        else:
            labels[name] = expression
            _note_differences(tag, "value", expression)
    return labels, removed


def _note_differences(fields: Fields, name: str, expression: str) -> None:
    for pattern, reason in _DIFFERENCES.items():
        if pattern.search(expression):
            fields.document.note(fields.path_of(name), reason)


# Access logs and traces


def _read_logging(draft: Draft, item: Fields) -> LogRule | None:
    names, condition = _provider_names(item), item.object("filter")
    providers = _read_providers(draft, item, names, _LOG_TYPES)
    expression = condition.string("expression") if condition is not None else ""
    if expression and (problem := expression_problem(expression)):
        item.document.note(item.path_of("filter.expression"), f"{problem}, so all calls are logged")
        expression = ""
    _note_differences(item, "filter.expression", expression)
    rule = LogRule(
        listener=_read_match(item),
        providers=providers or None,
        default_providers=None if names else _default_providers(draft, item, "accessLogging", _LOG_TYPES) or None,
        disabled=item.flag("disabled"),
        filter=expression,
    )
    return rule if providers or not names else None


def _read_tracing(draft: Draft, item: Fields) -> TraceRule | None:
    names, percent = _provider_names(item), item.number("randomSamplingPercentage")
    if len(names) > 1:
        item.document.note(item.path_of("providers"), "has more than one provider: only the first has an effect")
    if not 0 <= (percent or 0) <= 100:
        raise item.refuse("randomSamplingPercentage", "must be between 0 and 100")
    provider = next(iter(_read_providers(draft, item, names[:1], _TRACE_TYPES)), None)
    if provider is not None:
        _note_spans(item, provider, expects_tags="enableIstioTags" not in item)
    for name, usual in (("useRequestIdForTraceSampling", True), ("enableIstioTags", False)):
        if item.peek(name) is usual:
            item.ignore(name)
    rule = TraceRule(
        listener=_read_match(item),
        provider=provider,
        default_provider=None if names else next(iter(_default_providers(draft, item, "tracing", _TRACE_TYPES)), None),
        percent=percent,
        disabled=_optional_flag(item, "disableSpanReporting"),
        no_propagation=_optional_flag(item, "disableContextPropagation"),
        tags=dict(_read_tags(tags)) or None if (tags := item.object("customTags")) is not None else None,
    )
    return rule if provider is not None or not names else None


def _note_spans(item: Fields, provider: Provider, expects_tags: bool) -> None:
    """Report what someone who searches for Istio's spans would miss."""
    if expects_tags:
        item.document.note(item.path, "gives spans the names of services, and none of the tags istio.*")
    if provider.type == telemetry.ZIPKIN:
        item.document.note(item.path, "lists the services in Zipkin without their namespaces")


def _read_tags(tags: Fields) -> Iterator[tuple[str, SpanTag]]:
    for name in tags.names():
        item = tags.object(name) or Fields({}, tags.path_of(name), tags.document)
        if (literal := item.object("literal")) is not None:
            tag = SpanTag(value=literal.required("value"))
        elif (header := item.object("header")) is not None:
            tag = SpanTag(header=header.required("name"), value=header.string("defaultValue"))
        elif (variable := item.object("environment")) is not None:
            tag = SpanTag(environment=variable.required("name"), value=variable.string("defaultValue"))
        else:
            tag = SpanTag()
        if name and tag.is_valid:
            yield name, tag
        else:
            item.report_unsupported("has no effect: it must be a literal, a header or an environment variable")


KINDS = {(GROUP, "Telemetry"): _translate_telemetry}
