"""Envoy's bootstrap configuration, including operators' overrides. Needs no Envoy."""

import json
from typing import Any

import pytest

from mesh.envoy.bootstrap.config import Address, Bootstrap, BootstrapError, compose_bootstrap
from tests.mesh.snapshot.world import World, listener

TEMPLATE = """{
  {{- /* As Consul's own is written. */ -}}
  "admin": {
    {{- if (not .AdminAccessLogConfig) }}
    "access_log_path": "{{ .AdminAccessLogPath }}",
    {{- end}}
    "address": {"socket_address": {"address": "{{ .AdminBindAddress }}", "port_value": {{ .AdminBindPort }}}}
  },
  "node": {"id": "{{ .ProxyID }}", "cluster": "{{ .ProxyCluster }}",
    "metadata": {"is": "{{ if and .NodeName (ne .NodeName "a") }}{{ .NodeName }}
      {{- else if .AgentTLS }}tls{{ else }}plain{{ end }}"}},
  "static_resources": {"clusters": [
    {"name": "{{ .LocalAgentClusterName }}", "at": "{{ .GRPC.AgentAddress }}:{{ .AgentPort }}"}
    {{- if .StaticClustersJSON }}, {{ .StaticClustersJSON }}{{ end }}]},
  "logs": [{{ range $number, $one := .AdminAccessLogConfig }}{{ if $number }},{{ end }}{{ $one }}{{ end }}],
  "stats_config": {{ .StatsConfigJSON }}
}"""


def made(**settings: Any) -> dict[str, Any]:
    agent, admin = Address("127.0.0.1", 8502), Address("127.0.0.1", 19000)
    return compose_bootstrap(Bootstrap("web-sidecar-proxy", "web", "dc1", agent, admin, settings))


def test_an_operators_own_template_is_rendered() -> None:
    usual = made(envoy_prometheus_bind_addr="0.0.0.0:9102")
    own = made(envoy_prometheus_bind_addr="0.0.0.0:9102", envoy_bootstrap_json_tpl=TEMPLATE)
    assert own["admin"] == {"access_log_path": "/dev/null", **usual["admin"]}
    assert own["node"] == {"id": "web-sidecar-proxy", "cluster": "web", "metadata": {"is": "plain"}}
    first, *others = own["static_resources"]["clusters"]
    assert first == {"name": "local_agent", "at": "127.0.0.1:8502"}
    assert others == usual["static_resources"]["clusters"][1:] != []
    assert (own["logs"], own["stats_config"]) == ([], usual["stats_config"])


@pytest.mark.parametrize(
    ("template", "reason"),
    [
        ("{{ .Nope }}", "can't evaluate field Nope"),
        ("{{ if .Token }}", "if without end"),
        ("{{ end }}", "end without if or range"),
        ("{{ .Token | js }}", 'function "js" not defined'),
        ("{{ template }}", '"template" is not supported'),
        ("{{ .GRPC }}", "only strings and numbers"),
        ("{{ not }}", "wrong arguments for not"),
        ("{{ ", "unclosed template"),
        ("{ ", "not valid JSON"),
        ("{{ if true }}" * 30, "too deep"),
    ],
)
def test_an_invalid_template_is_rejected_with_the_reason(template: str, reason: str) -> None:
    with pytest.raises(BootstrapError) as caught:
        made(envoy_bootstrap_json_tpl=template)
    assert "envoy_bootstrap_json_tpl: " in str(caught.value) and reason in str(caught.value)


def test_requests_to_the_admin_interface_are_logged_as_all_others() -> None:
    logs = {"Enabled": True, "Type": "file", "Path": "/tmp/log", "TextFormat": "%START_TIME%"}
    agent, admin = Address("127.0.0.1", 8502), Address("127.0.0.1", 19000)
    found = compose_bootstrap(Bootstrap("p", "web", "dc1", agent, admin, access_logs=logs))["admin"]
    assert "access_log_path" not in found
    (log,) = found["access_log"]
    assert log["typedConfig"]["path"] == "/tmp/log"
    assert log["typedConfig"]["logFormat"] == {"textFormatSource": {"inlineString": "%START_TIME%\n"}}


def test_envoy_is_started_without_deprecated_logs() -> None:
    """Envoy warns of `access_log_path`, which Consul's form has."""
    options = Bootstrap("p", "web", "dc1", Address("127.0.0.1", 8502), Address("127.0.0.1", 19000))
    assert compose_bootstrap(options)["admin"].keys() == {"address"}
    (log,) = compose_bootstrap(options._replace(admin_log="/tmp/admin.log"))["admin"]["access_log"]
    assert log["typedConfig"]["path"] == "/tmp/admin.log" and "format" not in log["typedConfig"]
    assert compose_bootstrap(options._replace(for_others=True))["admin"]["access_log_path"] == "/dev/null"


async def test_metrics_go_to_a_collector_through_the_mesh() -> None:
    folder = {"envoy_telemetry_collector_bind_socket_dir": "/run/envoy"}
    bootstrap = made(**folder)
    assert bootstrap["stats_sinks"][0]["name"] == "envoy.stat_sinks.metrics_service"
    world = World()
    found = await world.compose(await world.sidecar("web", Config=folder))
    way = listener(found, "consul-telemetry-collector:")
    assert way.address == "/run/envoy/gqmuzdHCUPAEY5mbF8vgkZCNI14.sock", "as Consul has it"
    assert way.address in json.dumps(bootstrap["static_resources"]["clusters"])
    assert not found.problems


def test_our_own_envoys_get_no_deprecated_fields() -> None:
    agent, admin = Address("127.0.0.1", 8502), Address("127.0.0.1", 19000)
    settings = {"envoy_prometheus_bind_addr": "0.0.0.0:9102", "envoy_telemetry_collector_bind_socket_dir": "/run"}
    wanted = Bootstrap("p", "web", "dc1", agent, admin, settings, metrics_backend=20100)
    old = {"http_protocol_options", "http2_protocol_options"}
    clusters = compose_bootstrap(wanted)["static_resources"]["clusters"]
    assert len(clusters) > 2 and not any(old & cluster.keys() for cluster in clusters)
    # The printed form matches Consul's, which users compare and edit with their own programs.
    others = compose_bootstrap(wanted._replace(for_others=True))["static_resources"]["clusters"]
    assert all(old & cluster.keys() for cluster in others)


@pytest.mark.parametrize(("release", "interval"), [((1, 37), "3s"), ((1, 23), None), (None, None)])
def test_an_envoy_that_can_reconnects_within_seconds(release, interval):
    options = Bootstrap("p", "web", "dc1", Address("127.0.0.1", 8502), Address("127.0.0.1", 19000), release=release)
    client = compose_bootstrap(options)["dynamic_resources"]["ads_config"]["grpc_services"]["envoy_grpc"]
    assert client.get("retry_policy", {}).get("retry_back_off", {}).get("max_interval") == interval


@pytest.mark.parametrize(("for_others", "expected"), [(False, True), (True, None)])
def test_envoy_describes_itself_once_unless_the_document_is_for_other_tools(for_others, expected) -> None:
    agent = Address("127.0.0.1", 8502)
    document = compose_bootstrap(Bootstrap("p", "web", "dc1", agent, agent, for_others=for_others))
    assert document["dynamic_resources"]["ads_config"].get("set_node_on_first_message_only") is expected
