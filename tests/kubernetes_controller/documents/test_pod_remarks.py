"""Documents name the Pods at which they cannot have their effect."""

import pytest
import yaml

from agent.cli.commands.migrate.findings import MUST
from agent.cli.commands.migrate.mesh_findings import review_objects

SIDECAR, NODE = "istio-injection: enabled", "istio.io/dataplane-mode: ambient"
SERVICE = "{selector: {app: web}, ports: [{name: http, port: 80, targetPort: main}]}"


def document(version, kind, path, spec):
    namespace, _, name = path.partition("/")
    metadata = {"namespace": namespace, "name": name}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": yaml.safe_load(spec)}


def list_required_changes(mode, *documents, ports="", annotations=""):
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": yaml.safe_load(mode)}}
    container = f"{{name: web, ports: [{{name: main, containerPort: 4000}}, {ports}]}}"
    template = (
        f"{{metadata: {{labels: {{app: web}}, annotations: {{{annotations}}}}}, spec: {{containers: [{container}]}}}}"
    )
    workload = document("apps/v1", "Deployment", "shop/web", f"template: {template}")
    findings = review_objects(
        [namespace, workload, document("v1", "Service", "shop/web", SERVICE), *documents]
    ).findings
    return [(finding.subject, finding.text) for finding in findings if finding.level == MUST]


def plugin(namespace, spec=""):
    return document("extensions.istio.io/v1alpha1", "WasmPlugin", f"{namespace}/a", f"{{url: 'file:///a', {spec}}}")


@pytest.mark.parametrize(
    "spec", ["", "selector: {matchLabels: {app: web}}", "targetRefs: [{kind: Service, name: web}]"]
)
def test_a_tenants_plugin_names_the_pods_that_lose_their_nodes_proxy(spec):
    ((subject, text),) = list_required_changes(NODE, plugin("shop", spec))
    assert subject == "WasmPlugin shop/a" and text.startswith("stops all calls to and from shop/web,")
    assert not list_required_changes(NODE, plugin("shop", spec), annotations="lictor.io/proxy: pod")
    assert not list_required_changes(SIDECAR, plugin("shop", spec))


def test_other_plugins_leave_the_nodes_proxy_alone():
    assert not list_required_changes(NODE, plugin("istio-system"), plugin("shop", "selector: {matchLabels: {app: db}}"))


def test_service_defaults_with_code_name_those_pods_too():
    lua = "{name: builtin/lua, arguments: {proxyType: connect-proxy, listener: inbound, script: x}}"
    defaults = document("consul.hashicorp.com/v1alpha1", "ServiceDefaults", "shop/web", f"envoyExtensions: [{lua}]")
    assert ["stops all calls" in text for _, text in list_required_changes(NODE, defaults)] == [True]


@pytest.mark.parametrize("namespace", ["shop", "istio-system"])
def test_a_wide_plugin_names_the_containers_ports_at_which_it_does_not_run(namespace):
    ports = "{containerPort: 5000}, {containerPort: 9090}, {name: redis, containerPort: 6379}"
    ((_, text),) = list_required_changes(SIDECAR, plugin(namespace), ports=ports)
    assert text.startswith("may miss the requests to the Pods shop/web:5000:")
    for spec in (
        "selector: {matchLabels: {app: web}}",
        "failStrategy: FAIL_OPEN",
        "match: [{ports: [{number: 4000}]}]",
    ):
        assert not list_required_changes(SIDECAR, plugin(namespace, spec), ports=ports)


@pytest.mark.parametrize(("exports", "is_named"), [("['*']", True), ("[., other]", False)])
def test_a_rule_names_the_pods_that_do_not_get_its_tls(exports, is_named):
    ports = "[{number: 80, name: http, protocol: HTTP, targetPort: 443}]"
    entry = f"{{hosts: [api.example], resolution: DNS, ports: {ports}}}"
    rule = f"{{host: api.example, exportTo: {exports}, trafficPolicy: {{tls: {{mode: SIMPLE}}}}}}"
    documents = [
        document("networking.istio.io/v1", kind, "team/api", spec)
        for kind, spec in (("ServiceEntry", entry), ("DestinationRule", rule))
    ]
    assert not list_required_changes(SIDECAR, *documents)
    annotations = "consul.hashicorp.com/connect-service-port: main"
    changes = list_required_changes(SIDECAR, *documents, annotations=annotations)
    named = [subject for subject, text in changes if "plain text the calls to api.example from shop/web," in text]
    assert named == ["DestinationRule team/api"] * is_named
    copies = [{**item, "metadata": {"namespace": "shop", "name": "api"}} for item in documents]
    assert not list_required_changes(SIDECAR, *documents, *copies, annotations=annotations)
