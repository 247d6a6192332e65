"""`migrate check` on manifests that were written for Istio and Linkerd."""

import json

import pytest
import yaml

from agent.cli.commands.migrate.findings import DIFFERS, MUST, UNKNOWN
from agent.cli.commands.migrate.manifests import are_manifests, read_manifests
from agent.cli.commands.migrate.mesh_findings import review_objects
from kubernetes_controller.client.objects import Metadata
from kubernetes_controller.documents.offline import compile_offline
from kubernetes_controller.pods.injection import Injection, admit
from mesh.policies.selection import Workload, mutual_tls_mode, select
from mesh.services.labels import metadata_key

SHOP = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": {"istio-injection": "enabled"}}}
EGRESS = "{selector: {istio: egressgateway}, servers: [{hosts: ['*'], port: {number: 80, protocol: HTTP}}]}"


def document(kind, spec, version="v1", name="web"):
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name, "namespace": "shop"},
        "spec": yaml.safe_load(spec),
    }


def deployment(container="", metadata=""):
    template = f"{{metadata: {{labels: {{app: web}}, {metadata}}}, spec: {{containers: [{{name: web, {container}}}]}}}}"
    return document("Deployment", f"template: {template}", "apps/v1")


@pytest.mark.parametrize(("command", "count"), [("until nc -w2 -z db 5432; do sleep 1; done", 1), ("pg_isready", 0)])
def test_an_init_container_that_waits_for_a_port_is_named(command, count):
    workload = deployment()
    workload["spec"]["template"]["spec"]["initContainers"] = [{"name": "wait", "command": ["sh", "-c", command]}]
    assert sum("accepts every connection" in item.text for item in review_objects([SHOP, workload]).findings) == count


def test_an_ordinary_application_needs_only_the_flag():
    review = review_objects([SHOP, deployment("ports: [{containerPort: 80}], env: null")])
    assert (review.flags, len(review.workloads), review.findings) == (["-replace=istio"], 1, [])


@pytest.mark.parametrize(("port", "count"), [("{port: 80}", 1), ("{port: 80, appProtocol: http}", 0)])
def test_linkerds_identity_header_needs_a_declared_protocol(port, count):
    workload = deployment(metadata="annotations: {linkerd.io/inject: enabled}")
    review = review_objects([workload, document("Service", f"ports: [{port}]")])
    assert sum("l5d-client-id" in finding.text for finding in review.findings) == count


@pytest.mark.parametrize(
    ("item", "level", "words"),
    [
        (document("Service", "sessionAffinity: ClientIP"), DIFFERS, "hash of the caller's address"),
        (document("Service", "externalIPs: [192.0.2.1]"), DIFFERS, "go around the mesh"),
        (deployment(metadata="annotations: {sidecar.istio.io/userVolume: x}"), DIFFERS, "userVolume has no effect"),
        (deployment(metadata="annotations: {prometheus.io/port: '80'}"), DIFFERS, "not merged"),
        (deployment(metadata="annotations: {prometheus.io/scrape: 'True'}"), DIFFERS, "not merged"),
        (deployment("ports: [{containerPort: 20000}]"), MUST, "port 20000"),
        (deployment("securityContext: {runAsUser: 5995}"), MUST, "bypass the mesh"),
        (deployment("args: ['curl -X POST localhost:15020/quitquitquit']"), MUST, "localhost:15020"),
        (deployment("image: a}, {name: istio-proxy"), MUST, "in its template"),
        (deployment("ports: 5"), UNKNOWN, "no valid Pod"),
        (document("NetworkPolicy", "ingress: [{ports: [{port: 80}]}]", "networking.k8s.io/v1"), MUST, "port 20000"),
        (document("EnvoyFilter", "configPatches: []", "networking.istio.io/v1alpha3"), MUST, "counterpart"),
        (document("EgressNetwork", "trafficPolicy: Deny", "policy.linkerd.io/v1alpha1"), MUST, "refuses all calls"),
        (document("Gateway", EGRESS, "networking.istio.io/v1"), MUST, "is not run"),
        (deployment(metadata="annotations: {linkerd.io/inject: ingress}"), DIFFERS, "l5d-dst-override"),
        (document("Link", "targetClusterName: a", "multicluster.linkerd.io/v1alpha1"), DIFFERS, "does not read"),
    ],
)
def test_what_would_behave_otherwise_is_listed(item, level, words):
    [finding] = (found for found in review_objects([SHOP, item, deployment()]).findings if "CONNECT" not in found.text)
    assert finding.level == level and words in finding.text and finding.subject == f"{item['kind']} shop/web"


@pytest.mark.parametrize(
    ("path", "data", "words"),
    [
        ("linkerd/linkerd-config", {"values": "proxy: {defaultInboundPolicy: deny}"}, "inbound-policy=deny"),
        ("istio-config/istio", {"mesh": "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"}, "is not read"),
        ("istio-system/istio-1-24", {"mesh": "rootNamespace: istio-config"}, "root namespace"),
    ],
)
def test_settings_of_a_mesh_that_would_be_lost_need_a_change(path, data, words):
    metadata = dict(zip(("namespace", "name"), path.split("/"), strict=True))
    [finding] = review_objects([{"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}]).findings
    assert finding.level == MUST and words in finding.text + finding.advice


@pytest.mark.parametrize(
    ("kind", "name", "labels", "words"),
    [
        ("Secret", "cacerts", {}, "a root of its own"),
        ("ConfigMap", "patches", {"gateway.istio.io/defaults-for-class": "istio"}, "does not patch"),
    ],
)
def test_other_inputs_of_istios_control_plane_are_named(kind, name, labels, words):
    metadata = {"namespace": "istio-system", "name": name, "labels": labels}
    [finding] = review_objects([{"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"a": ""}}]).findings
    assert finding.level == DIFFERS and words in finding.text


@pytest.mark.parametrize(
    ("kind", "group", "spec", "words"),
    [
        ("RequestAuthentication", "security.istio.io", "{}", "30 seconds"),
        ("PeerAuthentication", "security.istio.io", "mtls: {mode: STRICT}", "two URIs"),
        ("AuthorizationPolicy", "security.istio.io", "action: CUSTOM", "source.principal"),
        ("AuthorizationPolicy", "security.istio.io", "action: AUDIT", "other names"),
        ("Telemetry", "telemetry.istio.io", "metrics: [{}]", "only when it ends"),
        ("Kiali", "kiali.io", "{}", "istiod"),
        ("ServiceProfile", "linkerd.io", "routes: [{isRetryable: true}, 5]", "64 KiB"),
        ("HTTPRoute", "policy.linkerd.io", "parentRefs: [{kind: Server, name: web}]", "403, not 404"),
    ],
)
def test_a_known_difference_is_named_once(kind, group, spec, words):
    items = [document(kind, spec, f"{group}/v1", name) for name in ("web", "db")]
    [finding] = (found for found in review_objects([SHOP, *items]).findings if words in found.text)
    assert (finding.level, finding.subject) == (DIFFERS, f"{kind} shop/web and 1 more")
    assert not any(words in found.text for found in review_objects([SHOP, deployment()]).findings)


def test_the_port_of_a_breaker_is_not_balanced_by_connection():
    service = document("Service", "ports: [{port: 80}]")
    service["metadata"]["annotations"] = {"balancer.linkerd.io/failure-accrual": "consecutive"}
    assert not any("balanced" in found.text for found in review_objects([SHOP, deployment(), service]).findings)


def test_a_plugin_that_may_miss_requests_needs_a_change():
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "shop", "name": "web"}}
    service["spec"] = {"selector": {"app": "web"}, "ports": [{"port": 5000}]}
    plugin = document("WasmPlugin", "{url: 'file:///a.wasm'}", "extensions.istio.io/v1alpha1")
    findings = review_objects([SHOP, deployment(), service, plugin]).findings
    assert [finding.level for finding in findings if "may miss the requests to shop/web:5000" in finding.text] == [MUST]


def test_a_pod_that_requires_identities_at_some_ports_is_closed_to_plain_callers():
    annotations = "annotations: {config.linkerd.io/proxy-require-identity-inbound-ports: '80'}"
    review = review_objects([SHOP, deployment(metadata=annotations)])
    assert ["at all ports" in finding.text for finding in review.findings] == [True]
    pod, _ = admit(
        review.workloads[0].raw,
        Injection(image="", servers="", replaces=("istio", "linkerd")),
        review.workloads[0].namespace,
    )
    meta = {metadata_key(key): value for key, value in pod["metadata"]["labels"].items()}
    policies = select(compile_offline([]).entries.values(), Workload("web", "shop", {**meta, "k8s-namespace": "shop"}))
    assert mutual_tls_mode(policies, 80) == "strict"


def test_pods_outside_the_mesh_are_not_checked():
    plain = {**SHOP, "metadata": {"name": "shop"}}
    assert review_objects([plain, deployment("ports: [{containerPort: 20000}]")]).findings == []


def test_a_pod_that_has_moved_still_needs_its_nodes_proxy():
    metadata = {"name": "job", "namespace": "shop", "labels": {"istio.io/dataplane-mode": "none"}}
    spec = {"initContainers": [{"name": "lictor-join"}], "containers": [{"name": "app"}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    assert "-proxies=both" in review_objects([SHOP, pod]).flags


def test_a_restricted_ambient_namespace_needs_redirectors_and_node_proxies():
    labels = {"istio.io/dataplane-mode": "ambient", "pod-security.kubernetes.io/enforce": "restricted"}
    review = review_objects([{**SHOP, "metadata": {"name": "shop", "labels": labels}}, deployment()])
    assert review.flags == ["-replace=istio", "-proxies=both", "-node-redirect"]
    assert review.findings == []


def test_files_are_named_for_objects_without_a_name_or_with_two_versions(tmp_path):
    service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: %d}]}}"
    for name, text in {
        "a": service % 1,
        "b": service % 1,
        "c": service % 2,
        "d": "{apiVersion: v1, kind: Pod}",
    }.items():
        (tmp_path / f"{name}.yaml").write_text(f"---\n{text}")
    [found], (twice, nameless) = read_manifests([str(tmp_path)], "shop")
    assert (found["metadata"]["namespace"], found["spec"]["ports"]) == ("shop", [{"port": 2}])
    assert twice.subject == "Service shop/web" and "b.yaml and" in twice.text and nameless.subject.endswith("d.yaml")


def test_a_job_with_a_generated_name_is_checked(tmp_path):
    job = {**deployment("ports: [{containerPort: 20000}]"), "apiVersion": "batch/v1", "kind": "Job"}
    (tmp_path / "hook.yaml").write_text(json.dumps({**job, "metadata": {"generateName": "schema-"}}))
    objects, unread = read_manifests([str(tmp_path)], "shop")
    [finding] = review_objects([SHOP, *objects]).findings
    assert (unread, finding.level, finding.subject) == ([], MUST, "Job shop/schema-")


def test_an_unreadable_file_does_not_hide_the_others(tmp_path):
    (tmp_path / "consul.json").write_text("{}")
    assert not are_manifests([str(tmp_path)])
    (tmp_path / "apps").mkdir()
    (tmp_path / "apps" / "shop.yaml").write_text(json.dumps(SHOP))
    (tmp_path / "apps" / "template.yaml").write_text("kind: {{ .Values.kind }\n")
    assert are_manifests([str(tmp_path)])
    objects, [finding] = read_manifests([str(tmp_path)])
    assert objects == [SHOP] and finding.level == UNKNOWN and finding.subject.endswith("template.yaml")


def test_lictors_own_containers_are_not_the_application():
    pod = document("Pod", "containers: [{name: web}]")
    injection = Injection(image="lictor", servers="a", replaces=("istio",))
    injected, _ = admit(pod, injection, Metadata("shop", labels=SHOP["metadata"]["labels"]))
    review = review_objects([SHOP, injected])
    assert (len(review.workloads), review.findings) == (1, [])


SIZED = "resources: {requests: {cpu: 10m}, limits: {cpu: 500m}}"
TARGET = "scaleTargetRef: {kind: Deployment, name: web}"
ANNOTATED = "annotations: {sidecar.istio.io/proxyCPULimit: '3'}"


@pytest.mark.parametrize(
    ("kind", "spec", "metadata", "expected"),
    [
        ("HorizontalPodAutoscaler", TARGET, "", (DIFFERS, "cpu of lictor's proxy, which requests 100m")),
        (
            "HorizontalPodAutoscaler",
            f"{{{TARGET}, metrics: [{{type: Resource, resource: {{name: memory}}}}]}}",
            "",
            (DIFFERS, "requests 128Mi"),
        ),
        ("HorizontalPodAutoscaler", f"{{{TARGET}, metrics: [{{type: ContainerResource}}]}}", "", None),
        ("HorizontalPodAutoscaler", TARGET, "annotations: {lictor.io/proxy: node}", None),
        ("HorizontalPodAutoscaler", "scaleTargetRef: {kind: Deployment, name: other}", "", None),
        ("ResourceQuota", "hard: {limits.cpu: 5, cpu: 220m, pods: 1}", "", None),
        ("ResourceQuota", "hard: {limits.cpu: 4}", "", (MUST, "need 5: Deployment shop/web")),
        ("ResourceQuota", "hard: {cpu: 200m}", "", (MUST, "need 220m")),
        ("ResourceQuota", "hard: {cpu: much}", "", (UNKNOWN, "'much' is not an amount")),
        ("LimitRange", "limits: [{type: Container, max: {cpu: 1}, maxLimitRequestRatio: {cpu: 50}}]", "", None),
        ("LimitRange", "limits: [{type: Container, max: {cpu: 1}}]", ANNOTATED, (MUST, "lictor-proxy requests 100m")),
        ("LimitRange", "limits: [{type: Pod, max: {cpu: 2}}]", "", (MUST, "max.cpu refuses its Pods")),
    ],
)
def test_what_the_resources_of_proxies_affect_is_listed(kind, spec, metadata, expected):
    workload = deployment(SIZED, metadata)
    workload["spec"]["replicas"] = 2
    findings = review_objects([SHOP, workload, document(kind, spec)]).findings
    assert [(item.level, expected[1] in item.text) for item in findings] == ([(expected[0], True)] if expected else [])


def test_what_only_linkerd_carries_is_named():
    [finding] = review_objects([deployment(metadata="annotations: {linkerd.io/inject: enabled}")]).findings
    assert finding.level == DIFFERS and "CONNECT" in finding.text
