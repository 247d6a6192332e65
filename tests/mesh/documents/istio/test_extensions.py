"""Istio's Telemetry and plugins become the extensions of workload policies."""

from typing import Any

import pytest

from mesh.extensions.telemetry import Telemetry, merge_logs, merge_tracing
from model.go.weak_decode import decode_ignoring_unknown
from tests.mesh.documents.translations import entries, shown, translated

CHECKSUM = "ab" * 32
SETTINGS = """
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
metadata: {name: mesh}
spec:
  meshConfig:
    extensionProviders:
    - {name: logs, envoyOtelAls: {service: ops/collector.ops.svc, port: 4317, logFormat: {labels: {a: "%DURATION%"}}}}
    - {name: traces, opentelemetry: {service: collector.ops.svc, port: 4318, http: {path: /v1/traces}}}
---
"""


def document(kind: str, spec: str) -> str:
    group = "telemetry" if kind == "Telemetry" else "extensions"
    metadata = "{name: it, namespace: istio-system}"
    return f"{SETTINGS}{{apiVersion: {group}.istio.io/v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}"


def arguments(kind: str, spec: str) -> Any:
    (policy,) = entries(document(kind, spec)).values()
    (extension,) = policy["EnvoyExtensions"]
    return extension["Arguments"]


def with_defaults(text: str, providers: str, others: str = "") -> str:
    return text.replace("  meshConfig:\n", f"  meshConfig:\n    defaultProviders: {providers}\n    {others}\n")


def test_default_providers_need_no_telemetry_and_yield_to_any() -> None:
    sampling = "enableTracing: true\n    defaultConfig: {tracing: {sampling: 10}}"
    settings = with_defaults(SETTINGS.removesuffix("---\n"), "{accessLogging: [envoy], tracing: [traces]}", sampling)
    found = translated(settings)
    (policy,) = shown(found).values()
    assert [problem.field for problem in found.problems] == ["defaultProviders"]
    assert policy["Selector"] == {"AllNamespaces": True}
    defaults = decode_ignoring_unknown(Telemetry, policy["EnvoyExtensions"][0]["Arguments"])
    assert [log.provider.type for log in merge_logs([defaults], "inbound")] == ["file"]
    tracing = merge_tracing([defaults], "outbound")
    assert (tracing.provider.port, tracing.percent) == (4318, 10) and defaults.precedence < Telemetry().precedence


def test_overrides_of_metrics_keep_their_order() -> None:
    tags = "{response_code: {operation: REMOVE}, port: {value: string(source.port)}}"
    overrides = (
        f"[{{match: {{mode: SERVER}}, disabled: true}}, {{match: {{metric: REQUEST_COUNT}}, tagOverrides: {tags}}}]"
    )
    assert arguments("Telemetry", f"metrics: [{{providers: [{{name: prometheus}}], overrides: {overrides}}}]") == {
        "Overrides": [
            {"Disabled": True, "Listener": "inbound"},
            {"Metric": "requests_total", "Labels": {"port": "source.port"}, "RemoveLabels": ["response_code"]},
        ]
    }


def test_providers_come_from_the_settings_of_the_mesh() -> None:
    logging = "accessLogging: [{providers: [{name: envoy}, {name: logs}], filter: {expression: response.code > 499}}]"
    tracing = "tracing: [{randomSamplingPercentage: 0, customTags: {user: {header: {name: x-user}}}}]"
    collector = {"Type": "opentelemetry", "Host": "collector.ops.svc"}
    providers = [{"Type": "file"}, {**collector, "Port": 4317, "Fields": {"a": "%DURATION%"}}]
    default = {**collector, "Port": 4318, "Path": "/v1/traces"}
    found = shown(translated(with_defaults(document("Telemetry", f"{logging}, {tracing}"), "{tracing: [traces]}")))
    assert found["workload-policy/it.istio-system.telemetry"]["EnvoyExtensions"][0]["Arguments"] == {
        "AccessLogs": [{"Providers": providers, "Filter": "response.code > 499"}],
        "Tracing": [{"DefaultProvider": default, "Percent": 0, "Tags": {"user": {"Header": "x-user"}}}],
    }


def test_the_context_of_traces_can_be_kept_from_requests() -> None:
    (rule,) = arguments("Telemetry", "tracing: [{disableContextPropagation: true}]")["Tracing"]
    assert rule["NoPropagation"] is True


def test_a_plugin_keeps_its_settings() -> None:
    wasm = f"url: 'https://a.example/b.wasm', sha256: {CHECKSUM}, pluginConfig: {{a: 1}}, failStrategy: FAIL_OPEN"
    wasm += ", vmConfig: {env: [{name: A, value: b}, {name: POD_NAME, valueFrom: HOST}]}"
    place = "phase: AUTHZ, priority: -3, match: [{mode: SERVER, ports: [{number: 80}]}]"
    expected = {
        "Name": "istio-system.it",
        "URL": "https://a.example/b.wasm",
        "SHA256": CHECKSUM,
        "Configuration": '{"a": 1}',
        "Environment": {"A": "b"},
        "HostEnvironment": ["POD_NAME"],
        "OnFailure": "open",
        "Phase": "authz",
        "Priority": -3,
        "Match": [{"Listener": "inbound", "Ports": [80]}],
    }
    assert arguments("WasmPlugin", f"{wasm}, {place}") == expected
    assert arguments("TrafficExtension", f"wasm: {{{wasm}}}, {place}") == expected


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ("url: 'a.example:5000/b:1'", {"URL": "oci://a.example:5000/b:1"}),
        (f"url: 'oci://a.example/b', sha256: {CHECKSUM}", {"URL": "oci://a.example/b", "SHA256": CHECKSUM}),
        ("url: 'https://a.example/b', imagePullPolicy: Always", {"URL": "https://a.example/b", "PullPolicy": "always"}),
    ],
)
def test_images_and_urls_without_a_checksum_are_translated(spec: str, expected: dict[str, str]) -> None:
    assert arguments("WasmPlugin", spec) == {"Name": "istio-system.it", **expected}


@pytest.mark.parametrize(
    ("kind", "spec", "problem", "has_entry"),
    [
        ("Telemetry", "accessLogging: [{providers: [{name: x}]}]", "providers has 'x', which is not in mesh", False),
        ("Telemetry", "tracing: [{providers: [{name: logs}]}]", "has 'logs', which is not one of", False),
        ("Telemetry", "accessLogging: [{filter: {expression: 'a b'}}]", "so all calls are logged", True),
        ("Telemetry", "metrics: [{overrides: [{tagOverrides: {a: {value: upstream_peer.app}}}]}]", "reads upst", True),
        ("Telemetry", "metrics: [{overrides: [{tagOverrides: {a: {value: destination.port}}}]}]", "proxy's port", True),
        ("Telemetry", "accessLogging: [{filter: {expression: has(filter_state.upstream_peer)}}]", "no value", True),
        (
            "Telemetry",
            "accessLogging: [{filter: {expression: xds.cluster_name=='BlackHoleCluster'}}]",
            "no proxy",
            True,
        ),
        ("Telemetry", "tracing: [{providers: [{name: traces}]}]", "none of the tags istio.*", True),
        ("Telemetry", "tracing: [{enableIstioTags: true}]", "enableIstioTags has no counterpart", True),
        ("WasmPlugin", "url: 'oci://a.example/B'", "spec.url must name an image", False),
        ("WasmPlugin", "url: 'ftp://a.example/b'", "spec.url must be a URL", False),
        ("WasmPlugin", "url: 'https://a.example/b', sha256: ab", "spec.sha256 must be 64", False),
        ("WasmPlugin", f"url: 'a.example/b@sha256:{'0' * 64}', sha256: {CHECKSUM}", "must be the digest in", False),
        ("WasmPlugin", "url: a.example/b, imagePullPolicy: Never", "imagePullPolicy must be one of", False),
        ("WasmPlugin", "url: a.example/b, imagePullSecret: c", "needs them, the plugin's calls are refused", True),
        ("WasmPlugin", "url: a.example/b, imagePullSecret: c, failStrategy: FAIL_OPEN", "plugin is skipped", True),
    ],
)
def test_what_has_no_effect_is_reported(kind: str, spec: str, problem: str, has_entry: bool) -> None:
    result = translated(document(kind, spec))
    assert [problem in str(item) for item in result.problems] == [True]
    assert bool(shown(result)) == has_entry


def test_a_selector_takes_precedence() -> None:
    assert arguments("Telemetry", "selector: {matchLabels: {app: web}}, metrics: [{}]") == {"Precedence": 2}
