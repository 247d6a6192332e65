"""Pods with the switches and settings of Istio and Linkerd, as the webhook sees them."""

import ipaddress

import msgspec
import pytest

from kubernetes_controller.annotation_names import INJECT, PREFIX
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.other_meshes.annotations import translate_annotations
from kubernetes_controller.other_meshes.switches import running_meshes
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.injection import Injection, admit
from kubernetes_controller.switch_monitor import describe_pod
from kubernetes_controller.webhook import AdmissionRequest, review_pod
from mesh.services.labels import DEFAULTS

PLAIN = Injection(image="lictor", servers="a", defaults=Defaults(proxies="both"))
BOTH = msgspec.structs.replace(PLAIN, replaces=("istio", "linkerd"))
ENABLED, AMBIENT = {"istio-injection": "enabled"}, {"istio.io/dataplane-mode": "ambient"}
LINKERD = {"linkerd.io/inject": "enabled"}


def pod(labels=(), annotations=(), containers=("web",)):
    about = {"labels": dict(labels), "annotations": dict(annotations)}
    return {"metadata": about, "spec": {"containers": [{"name": name} for name in containers]}}


def proxy_of(injected):
    names = {item["name"] for item in injected["spec"]["initContainers"]} if injected else set()
    assert not injected or "lictor-redirect" in names
    return "pod" if "lictor-proxy" in names else "node" if "lictor-join" in names else ""


def events(raw, namespace, injection):
    return [text for _, text in describe_pod(msgspec.convert(raw, Pod), namespace, injection.replacement)]


ASKING = [
    (pod(), Metadata(labels=ENABLED), "pod", "istio-injection=enabled"),
    (pod(), Metadata(labels={"istio.io/rev": "1-24"}), "pod", "istio.io/rev=1-24"),
    (pod({"istio.io/rev": "canary"}), Metadata(), "pod", "istio.io/rev=canary"),
    (pod({"sidecar.istio.io/inject": "true"}), Metadata(), "pod", "sidecar.istio.io/inject=true"),
    (pod((), {"sidecar.istio.io/inject": "true"}), Metadata(), "pod", "sidecar.istio.io/inject=true"),
    (pod(), Metadata(labels=AMBIENT), "node", "istio.io/dataplane-mode=ambient"),
    (pod(AMBIENT), Metadata(), "node", "istio.io/dataplane-mode=ambient"),
    (pod({"sidecar.istio.io/inject": "false"}), Metadata(labels=AMBIENT | ENABLED), "node", "ambient"),
    (pod(), Metadata(labels=AMBIENT | ENABLED), "pod", "istio-injection=enabled"),
    (pod(), Metadata(annotations=LINKERD), "pod", "linkerd.io/inject=enabled"),
    (pod((), LINKERD), Metadata(annotations={"linkerd.io/inject": "disabled"}), "pod", "linkerd.io/inject=enabled"),
]


@pytest.mark.parametrize(("raw", "namespace", "proxy", "switch"), ASKING)
def test_a_switch_gives_a_transparent_proxy_only_with_the_flag(raw, namespace, proxy, switch):
    injected, warnings = admit(raw, BOTH, namespace)
    assert (proxy_of(injected), warnings) == (proxy, [])
    assert injected["metadata"]["labels"][DEFAULTS] == "kubernetes-defaults"
    assert raw["metadata"]["labels"].items() <= injected["metadata"]["labels"].items()
    assert admit(injected, BOTH, namespace) == (None, [])
    assert events(injected, namespace, BOTH) == []
    assert "rollout restart" in events(raw, namespace, BOTH)[0]
    assert admit(raw, PLAIN, namespace)[0] is None
    [event] = events(raw, namespace, PLAIN)
    assert switch in event and "-replace=" in event


@pytest.mark.parametrize(
    ("raw", "namespace"),
    [
        (pod(), Metadata()),
        (pod({"sidecar.istio.io/inject": "false"}), Metadata(labels=ENABLED)),
        (pod((), {"sidecar.istio.io/inject": "false"}), Metadata(labels={INJECT: "true"})),
        (pod({"sidecar.istio.io/inject": "true"}), Metadata(labels={"istio-injection": "disabled"})),
        (pod({"istio.io/dataplane-mode": "none"}), Metadata(labels=AMBIENT)),
        (pod((), {"linkerd.io/inject": "disabled"}), Metadata(annotations=LINKERD)),
        (pod((), {INJECT: "false"}), Metadata(labels=ENABLED)),
        (pod(), Metadata(labels={**ENABLED, INJECT: "false"})),
    ],
)
def test_a_pod_that_opts_out_gets_neither_proxy_nor_event(raw, namespace):
    assert admit(raw, BOTH, namespace) == (None, [])
    assert events(raw, namespace, BOTH) == []


def test_a_mesh_that_still_injects_keeps_its_namespaces_until_they_get_our_label():
    running = running_meshes(["linkerd-proxy-injector-webhook-config", "lictor-controller"])
    beside = msgspec.structs.replace(BOTH, running=running)
    injected, [warning] = admit(pod(), beside, Metadata(annotations=LINKERD))
    assert injected is None and f"{INJECT}=true" in warning
    assert proxy_of(admit(pod(), beside, Metadata(labels=ENABLED))[0]) == "pod"
    moved, _ = admit(pod((), LINKERD), beside, Metadata(labels={**AMBIENT, INJECT: "true"}))
    assert moved["metadata"]["annotations"]["linkerd.io/inject"] == "disabled"
    assert moved["metadata"]["labels"]["istio.io/dataplane-mode"] == "none"


@pytest.mark.parametrize("injection", [PLAIN, BOTH])
@pytest.mark.parametrize("container", ["istio-proxy", "linkerd-proxy"])
def test_two_meshes_never_inject_into_one_pod(injection, container):
    namespace = Metadata(labels={INJECT: "true"})
    injected, [warning] = admit(pod(containers=("web", container)), injection, namespace)
    assert injected is None and "has a proxy of" in warning
    injected, _ = admit(pod(), injection, namespace)
    injected["spec"]["initContainers"].append({"name": container})
    response = review_pod(AdmissionRequest("u", object=injected), injection, namespace)
    assert not response["allowed"] and "both lictor and" in response["status"]["message"]


def test_a_path_for_prometheus_alone_offers_only_the_metrics_of_the_proxy():
    namespace = Metadata(labels=ENABLED)
    injected, [warning] = admit(pod((), {"prometheus.io/path": "/stats/prometheus"}), BOTH, namespace)
    annotations = injected["metadata"]["annotations"]
    assert (annotations["prometheus.io/port"], annotations["prometheus.io/path"]) == ("20200", "/metrics")
    assert "-service-metrics" not in str(injected["spec"])
    assert 'without prometheus.io/scrape: "true"' in warning


def test_settings_of_other_meshes_reach_the_containers_or_are_reported():
    annotations = {
        "traffic.sidecar.istio.io/excludeOutboundPorts": "5432",
        "sidecar.istio.io/proxyMemoryLimit": "2Gi",
        "sidecar.istio.io/userVolume": "{}",
        "proxy.istio.io/config": "holdApplicationUntilProxyStarts: true\nconcurrency: 3\ntracing: {}",
        "prometheus.io/scrape": "true",
        "prometheus.io/port": "9080",
    }
    namespace = Metadata(labels=ENABLED, annotations={"config.linkerd.io/skip-inbound-ports": "25,4567-4568"})
    injected, warnings = admit(pod((), annotations), BOTH, namespace)
    redirect, proxy, _ = injected["spec"]["initContainers"]
    assert {"-exclude-outbound-port=5432", "-exclude-inbound-port=4568"} <= set(redirect["args"])
    assert proxy["resources"]["limits"]["memory"] == "2048Mi"
    assert proxy["args"][-2:] == ["--concurrency", "3"] and "-service-metrics=9080/metrics" in proxy["args"]
    assert injected["metadata"]["annotations"]["prometheus.io/port"] == "20200"
    assert warnings == ["sidecar.istio.io/userVolume has no effect", "proxy.istio.io/config tracing has no effect"]
    assert events(injected, namespace, BOTH) == warnings


def test_included_networks_exclude_all_others():
    result, _ = translate_annotations("istio", {"traffic.sidecar.istio.io/includeOutboundIPRanges": "10.96.0.0/12"})
    excluded = [
        ipaddress.ip_network(text) for text in result[f"{PREFIX}transparent-proxy-exclude-outbound-cidrs"].split(",")
    ]
    assert sum(item.num_addresses for item in excluded if item.version == 4) == 2**32 - 2**20
    assert not any(ipaddress.ip_address("10.100.0.1") in item for item in excluded)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("config.linkerd.io/skip-outbound-ports", "1-65535"),
        ("config.linkerd.io/skip-outbound-ports", "smtp"),
        ("traffic.sidecar.istio.io/includeOutboundIPRanges", "10.0.0.0/99"),
        ("sidecar.istio.io/logLevel", "debug --config-path /etc/passwd"),
        ("proxy.istio.io/config", "{"),
        ("proxy.istio.io/config", "terminationDrainDuration: soon"),
    ],
)
def test_an_invalid_setting_is_reported(key, value):
    result, [problem] = translate_annotations("linkerd" if "linkerd" in key else "istio", {key: value})
    assert not result and problem.startswith(f"{key} is ignored: ")
