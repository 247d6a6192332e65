"""Later extensions lictor/telemetry inherit from earlier ones, as Istio's Telemetry resources do."""

from mesh.extensions.telemetry import Log, LogRule, Provider, Telemetry, TraceRule, merge_logs, merge_tracing

A, B = Provider(type="file"), Provider(type="opentelemetry", host="collector", port=4317)


def logs(direction: str, *rules: LogRule) -> list[Log]:
    return merge_logs([Telemetry(access_logs=[rule]) for rule in rules], direction)


def test_a_log_rule_without_providers_changes_the_inherited_ones() -> None:
    assert logs("inbound", LogRule(providers=[A]), LogRule(filter="true", default_providers=[B])) == [Log(A, "true")]
    assert logs("inbound", LogRule(default_providers=[B])) == [Log(B, "")]
    assert logs("inbound", LogRule(providers=[A]), LogRule(providers=[B])) == [Log(B, "")]


def test_logs_can_be_disabled_for_one_direction() -> None:
    rules = LogRule(providers=[A]), LogRule(listener="outbound", disabled=True)
    assert (logs("inbound", *rules), logs("outbound", *rules)) == ([Log(A, "")], [])


def test_tracing_inherits_what_it_does_not_set() -> None:
    rules = TraceRule(provider=B, percent=10), TraceRule(percent=0), TraceRule(listener="inbound", disabled=True)
    layers = [Telemetry(tracing=[rule]) for rule in rules]
    assert merge_tracing(layers, "outbound") == TraceRule(provider=B, percent=0)
    assert merge_tracing(layers, "inbound") is None
    assert merge_tracing(layers[1:], "outbound") is None
