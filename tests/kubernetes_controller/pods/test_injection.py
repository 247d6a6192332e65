"""How a Pod is changed when a proxy is injected."""

from __future__ import annotations

import copy
import json
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from agent.cli.commands.kubernetes import pod_wait
from agent.cli.flags import Flags
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.container_names import JOIN, SIDECAR, WAIT
from kubernetes_controller.pods.injection import Injection, inject, json_patch, read_pod_settings
from kubernetes_controller.pods.offline_injection import InjectError, inject_documents
from tests.kubernetes_controller.pods.samples import INJECTION, pod


def changed(injection: Injection = INJECTION, **annotations: str) -> dict[str, Any]:
    found = inject(pod(connect_inject="true", **annotations), injection)
    assert found is not None
    return found


@pytest.mark.parametrize("notes", [{}, {"connect_inject": "false"}, {"connect_inject": "perhaps"}])
def test_a_pod_that_does_not_opt_in_is_unchanged(notes: dict[str, str]) -> None:
    assert inject(pod(**notes), INJECTION) is None


def test_a_proxy_is_injected_only_once() -> None:
    assert inject(changed(), INJECTION) is None


def test_the_proxy_starts_first_and_nothing_else_is_lost() -> None:
    spec = changed()["spec"]
    proxy, wait, first = spec["initContainers"]
    assert (proxy["name"], proxy["restartPolicy"], first["name"]) == (SIDECAR, "Always", "first")
    assert (wait["name"], wait["args"]) == (WAIT, ["kubernetes", "await-proxy", "-number=0"])
    assert "lifecycle" not in proxy  # A hook would keep the kubelet from reporting the Pod's address.
    assert "-servers=10.0.0.1,10.0.0.2" in proxy["args"] and "-auth-method=kubernetes" in proxy["args"]
    assert spec["containers"][0]["unknownField"] == 1
    assert spec["containers"][0]["readinessProbe"]["httpGet"]["port"] == "http"


def test_a_pod_that_uses_the_node_proxy_gets_no_long_running_container() -> None:
    shared = msgspec.structs.replace(INJECTION, defaults=Defaults(proxies="node"), minor=28)
    found = changed(shared, connect_service_upstreams="db:5000", enable_metrics="true")
    join, first = found["spec"]["initContainers"]
    assert (join["name"], first["name"], join.get("restartPolicy")) == (JOIN, "first", None)
    assert join["args"] == ["kubernetes", "join-node", "-auth-method=kubernetes"]
    (container,) = found["spec"]["containers"]
    assert container["env"][0] == {"name": "DB_CONNECT_SERVICE_HOST", "value": "127.0.0.1"}
    assert "prometheus.io/scrape" not in found["metadata"]["annotations"]


def test_upstreams_become_variables_if_their_names_are_valid() -> None:
    spec = changed(connect_service_upstreams="my-db:5000,2048:5001,prepared_query:a b:5002")["spec"]
    assert spec["containers"][0]["env"] == [
        {"name": "MY_DB_CONNECT_SERVICE_HOST", "value": "127.0.0.1"},
        {"name": "MY_DB_CONNECT_SERVICE_PORT", "value": "5000"},
    ]


def test_older_clusters_get_only_features_that_they_support() -> None:
    spec = changed(Injection(image="lictor", servers="a", minor=28))["spec"]
    assert [one["name"] for one in spec["containers"]] == ["web", SIDECAR]
    assert all("preStop" not in one.get("lifecycle", {}) for one in spec["containers"])


def test_only_probes_bypass_a_transparent_proxy() -> None:
    found = changed(transparent_proxy="true")
    redirect = found["spec"]["initContainers"][0]
    port = found["spec"]["containers"][0]["readinessProbe"]["httpGet"]["port"]
    assert f"-exclude-inbound-port={port}" in redirect["args"] and "-exclude-inbound-port=8080" not in redirect["args"]
    assert (
        f'"ListenerPort":{port},"LocalPathPort":8080,"Path":"/ready"'
        in found["metadata"]["annotations"]["lictor.io/exposed-paths"]
    )


def test_grpc_and_native_sidecar_probes_bypass_the_proxy_too() -> None:
    asked = pod(connect_inject="true", transparent_proxy="true")
    asked["spec"]["containers"][0]["livenessProbe"] = {"grpc": {"port": 8080}}
    cache = {"name": "cache", "restartPolicy": "Always", "startupProbe": {"httpGet": {"port": 9000}}}
    asked["spec"]["initContainers"] = [{"name": "once", "startupProbe": {"httpGet": {"port": 1}}}, cache]
    found = inject(asked, INJECTION)
    assert found is not None
    exposed = {
        one["ListenerPort"]: one for one in json.loads(found["metadata"]["annotations"]["lictor.io/exposed-paths"])
    }
    grpc = exposed[found["spec"]["containers"][0]["livenessProbe"]["grpc"]["port"]]
    assert (grpc["LocalPathPort"], grpc["Protocol"]) == (8080, "http2")
    containers = {one["name"]: one for one in found["spec"]["initContainers"]}
    assert exposed[containers["cache"]["startupProbe"]["httpGet"]["port"]]["LocalPathPort"] == 9000
    assert containers["once"]["startupProbe"]["httpGet"]["port"] == 1


def test_every_probe_and_hook_gets_a_port_unless_it_does_not_meet_the_proxy() -> None:
    asked = pod(connect_inject="true", transparent_proxy="true", transparent_proxy_exclude_inbound_ports="9")
    asked["spec"]["containers"][0] |= {
        "livenessProbe": {"tcpSocket": {"port": "http"}},
        "readinessProbe": {"httpGet": {"port": 8443, "scheme": "HTTPS", "path": "is up?x=1"}},
        "startupProbe": {"httpGet": {"port": 80, "host": "db"}},
        "lifecycle": {"postStart": {"httpGet": {"port": 9}}, "preStop": {"httpGet": {"port": 8080}}},
    }
    found = inject(asked, INJECTION)
    assert found is not None
    program = found["spec"]["containers"][0]
    assert program["livenessProbe"] == {"tcpSocket": {"port": 20300}}
    assert program["readinessProbe"] == {"httpGet": {"port": 20301, "scheme": "HTTP", "path": "is up?x=1"}}
    assert program["startupProbe"] == {"httpGet": {"port": 80, "host": "db"}}
    assert program["lifecycle"] == {"postStart": {"httpGet": {"port": 9}}, "preStop": {"httpGet": {"port": 20302}}}
    assert json.loads(found["metadata"]["annotations"]["lictor.io/exposed-paths"]) == [
        {"ListenerPort": 20301, "LocalPathPort": 8443, "Path": "/is%20up", "Protocol": "probe-https"},
        {"ListenerPort": 20302, "LocalPathPort": 8080, "Path": "/", "Protocol": "probe"},
    ]
    arguments = found["spec"]["initContainers"][0]["args"]
    assert "-tcp-probe=20300:8080" in arguments and "-exclude-inbound-port=20300" not in arguments


@pytest.mark.parametrize(("grace", "pause"), [(None, 5), (3, 2), (1, None), (0, None)])
def test_a_pod_gets_a_pre_stop_pause_if_its_grace_period_allows(grace: int | None, pause: int | None) -> None:
    asked = pod(connect_inject="true")
    if grace is not None:
        asked["spec"]["terminationGracePeriodSeconds"] = grace
    found = inject(asked, INJECTION)
    assert found is not None
    lifecycle = found["spec"]["containers"][0].get("lifecycle", {})
    assert lifecycle.get("preStop", {}).get("sleep", {}).get("seconds") == pause


def test_each_service_of_a_pod_has_a_proxy() -> None:
    notes = {"connect_service": "web,admin", "connect_service_port": "http,9000", "enable_metrics": "true"}
    spec = changed(**notes, enable_metrics_merging="true", service_metrics_path="/own", transparent_proxy="true")[
        "spec"
    ]
    web, admin, wait, _ = spec["initContainers"]
    assert {"-service=web", "-number=0", "-service-metrics=8080/own"} <= set(web["args"])
    assert {"-service=admin", "-number=1"} <= set(admin["args"]) and admin["name"] == f"{SIDECAR}-1"
    assert wait["args"][-1] == "-number=1"


def test_applying_the_patch_yields_the_injected_pod() -> None:
    before = pod(connect_inject="true")
    after, built = changed(), copy.deepcopy(before)
    for step in json_patch(before, after):
        _, part, name = step["path"].split("/")
        assert (step["op"] == "add") == (name not in built[part])
        built[part][name] = step["value"]
    assert built == after


def test_proxies_can_be_injected_into_documents_offline() -> None:
    text = """
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {annotations: {consul.hashicorp.com/connect-service-port: nobody}}
    spec: {containers: [{name: web, image: web}]}
---
kind: List
items: [{kind: CronJob, spec: {jobTemplate: {spec: {template: {spec: {containers: []}}}}}}, {kind: Service}]
"""
    everybody = Injection(image="lictor", servers="a", defaults=Defaults(inject=True))
    found, notes = inject_documents([text], everybody)
    assert [one["kind"] for one in found] == ["Deployment", "CronJob", "Service"]
    assert found[0]["spec"]["template"]["spec"]["initContainers"][0]["name"] == SIDECAR
    assert found[1]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["initContainers"][0]["name"] == SIDECAR
    assert len(notes) == 1 and notes[0].startswith("Deployment web: ") and "connect-service-port" in notes[0]


@pytest.mark.parametrize(
    "text",
    ["a: [", "- 1", "just text", "kind: Deployment", "kind: Pod\nspec: 5", "kind: Deployment\nspec: {template: 7}"],
)
def test_unreadable_input_is_reported(text: str) -> None:
    with pytest.raises(InjectError):
        inject_documents([text], Injection(image="lictor", servers="a", defaults=Defaults(inject=True)))


@pytest.mark.parametrize("minor", [28, 34])
def test_each_proxy_of_a_pod_has_a_readiness_probe(minor: int) -> None:
    injection = msgspec.structs.replace(INJECTION, minor=minor)
    spec = changed(injection, connect_service="web,admin", connect_service_port="8080,9090")["spec"]
    proxies = [item for item in (*spec["initContainers"], *spec["containers"]) if item["name"].startswith(SIDECAR)]
    assert [item["readinessProbe"]["httpGet"]["port"] for item in proxies] == [21000, 21001]


@pytest.mark.parametrize("proxies", ["pod", "node"])
def test_every_added_container_has_the_resources_that_a_quota_requires(proxies: str) -> None:
    injection = msgspec.structs.replace(INJECTION, defaults=Defaults(proxies=proxies))
    spec = changed(injection, transparent_proxy="true", sidecar_proxy_cpu_limit="100m")["spec"]
    added = [item for item in spec["initContainers"] if item["name"] != "first"]
    assert len(added) > 1
    assert all(item["resources"]["limits"] == {"cpu": "100m", "memory": "1024Mi"} for item in added)


def test_containers_wait_for_their_proxy_without_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    seconds = 0

    def sleep(duration: float) -> None:
        nonlocal seconds
        seconds += 60

    monkeypatch.setattr(pod_wait, "time", SimpleNamespace(sleep=sleep, monotonic=lambda: seconds))
    monkeypatch.setattr(pod_wait, "_is_ready", lambda address: address == "[::1]:21000" and seconds >= 3600)
    assert pod_wait.await_proxy(cast(Flags, {"number": 0})) == 0
    assert seconds == 3600


def test_a_grpc_program_gets_its_files_and_neither_envoy_nor_redirection() -> None:
    document = pod(connect_inject="true", transparent_proxy="true", connect_service_upstreams="db:5000")
    document["metadata"]["annotations"]["inject.istio.io/templates"] = "grpc-agent"
    document["spec"]["containers"][0]["env"] = [{"name": "GRPC_XDS_BOOTSTRAP", "value": "/etc/istio/proxy/grpc.json"}]

    found = inject(document, msgspec.structs.replace(INJECTION, defaults=Defaults(proxies="node")))

    sidecar, _, _ = found["spec"]["initContainers"]
    (container,) = found["spec"]["containers"]
    directory = container["volumeMounts"][0]["mountPath"]
    assert f"-grpc-dir={directory}" in sidecar["args"]
    values = [item["value"] for item in container["env"] if item["name"] == "GRPC_XDS_BOOTSTRAP"]
    assert values == [f"{directory}/bootstrap.json"]
    assert "connect-service-upstreams has no effect" in read_pod_settings(found, INJECTION).problems[0]
    del found["metadata"]["annotations"]["lictor.io/grpc-status"]  # A Pod of an earlier release has Envoy.
    assert not read_pod_settings(found, INJECTION).is_grpc
