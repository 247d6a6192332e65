"""Helm renders the chart to what `lictor kubernetes manifests` prints."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from kubernetes_controller.manifests import manifests
from kubernetes_controller.manifests.chart import compose_chart
from kubernetes_controller.manifests.values import Values
from kubernetes_controller.settings import GatewayPods
from tests.support.tools import need_program


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("chart") / "lictor"
    for name, text in compose_chart("1.2.3").items():
        (made / name).parent.mkdir(parents=True, exist_ok=True)
        (made / name).write_text(text)
    return made


def rendered(folder: Path, values: dict[str, Any], flags=("--no-hooks",)) -> subprocess.CompletedProcess[str]:
    helm = need_program("helm")
    words = [helm, "template", "lictor", str(folder), "--namespace=lictor", "--values=-", *flags]
    return subprocess.run(words, input=yaml.safe_dump(values), capture_output=True, text=True, check=False)


def by_name(text: str) -> dict[tuple[str, str], Any]:
    found = [one for one in yaml.safe_load_all(text) if one is not None]
    for template in (one["spec"]["template"] for one in found if "template" in one.get("spec", ())):
        template["metadata"]["annotations"] = template["metadata"].get("annotations") or {}  # The same to Kubernetes.
    return {(one["kind"], one["metadata"]["name"]): one for one in found if one["kind"] != "Namespace"}


EVERYTHING: dict[str, Any] = {
    "global": {"datacenter": "east", "image": "registry/lictor:1", "metrics": {"enabled": True}},
    "server": {"replicas": 5, "storage": "1Ti", "storageClass": "fast"},
    "connectInject": {"default": True, "proxies": "node", "replicas": 1, "transparentProxy": {"defaultEnabled": True}},
    "syncCatalog": {"enabled": True},
}
GATEWAYS: dict[str, Any] = {
    "global": {"peering": {"enabled": True}},
    "meshGateway": {"enabled": True, "replicas": 2, "wanAddress": {"source": "Static", "static": "::2", "port": 9}},
    "ingressGateways": {
        "enabled": True,
        "defaults": {"replicas": 2, "service": {"type": "NodePort", "ports": [{"port": 80}]}},
        "gateways": [{"name": "a"}, {"name": "1"}],
    },
    "terminatingGateways": {
        "enabled": True,
        "gateways": [{"name": "out", "replicas": 2, "extraVolumes": [{"type": "secret", "name": "ca"}]}],
    },
}


@pytest.mark.parametrize(
    ("given", "values"),
    [
        ({}, Values()),
        (
            {"connectInject": {"proxies": "both", "nodes": {"seLinuxType": "spc_t", "appArmor": False}}},
            Values(proxies="both", node_selinux_type="spc_t", node_apparmor=False),
        ),
        (
            {"connectInject": {"sidecarProxy": {"resources": {"limits": {"cpu": None}, "requests": {"cpu": 0.5}}}}},
            Values(proxy_resources=("limits.cpu=", "requests.cpu=0.5")),
        ),
        (
            {"connectInject": {"sidecarProxy": {"resources": None}}},
            Values(proxy_resources=("limits.cpu=", "limits.memory=", "requests.cpu=", "requests.memory=")),
        ),
        (
            {
                "global": {
                    "imagePullPolicy": "Always",
                    "imagePullSecrets": [{"name": "a"}, {"name": "b"}],
                    "metrics": {"enableAgentMetrics": True},
                },
                "server": {"snapshotAgent": {"enabled": True, "interval": "30m"}},
                "networkPolicy": {"enabled": True},
                "apiGateway": {"enabled": True},
                "connectInject": {"apiGateway": {"managedGatewayClass": {"deployment": {"defaultInstances": 3}}}},
            },
            Values(
                image_pull_policy="Always",
                image_pull_secrets=("a", "b"),
                server_metrics=True,
                backup_interval="30m",
                network_policies=True,
                gateways=True,
                api_gateway_replicas=3,
            ),
        ),
        ({"connectInject": {"cni": {"enabled": True}}}, Values(node_redirect=True)),
        (
            {"connectInject": {"transparentProxy": {"defaultEnabled": False}}, "ingressGateways": {"enabled": True}},
            Values(transparent=False, ingress_gateways=("ingress-gateway",)),
        ),
        (
            {
                "global": {"enableConsulNamespaces": True},
                "connectInject": {"consulNamespaces": {"mirroringK8SPrefix": "k8s-"}, "accountIdentities": False},
            },
            Values(mirror_namespaces=True, mirror_prefix="k8s-", account_identities=False),
        ),
        (
            {"connectInject": {"consulNamespaces": {"mirroringK8S": False, "consulDestinationNamespace": "pods"}}},
            Values(mirror_namespaces=False, destination_namespace="pods"),
        ),
        ({"syncCatalog": {"enabled": True, "default": False, "toK8S": False}}, Values()),
        (
            GATEWAYS,
            Values(
                peering=True,
                gateway_replicas=2,
                mesh_gateway=True,
                mesh_gateway_address="[::2]:9",
                ingress_gateways=("a", "1"),
                ingress_service="NodePort",
                ingress_ports=("80",),
                terminating_gateways=("out",),
                terminating_secrets=("ca",),
            ),
        ),
        (
            EVERYTHING,
            Values(
                datacenter="east",
                image="registry/lictor:1",
                metrics=True,
                servers=5,
                storage="1Ti",
                storage_class="fast",
                inject_all=True,
                proxies="node",
                controllers=1,
                transparent=True,
                sync=True,
                show_in="lictor",
            ),
        ),
        (
            {
                "externalServers": {"enabled": True, "hosts": ["a", "b"], "k8sAuthMethodHost": "https://c:6443"},
                "connectInject": {"overrideAuthMethodName": "k2"},
            },
            Values(servers=0, server_addresses=("a", "b"), api_url="https://c:6443", auth_method="k2"),
        ),
    ],
)
def test_helm_renders_the_same_documents(folder: Path, given: dict[str, Any], values: Values) -> None:
    done = rendered(folder, given)
    assert not done.returncode, done.stderr
    assert by_name(done.stdout) == by_name(manifests(values))


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"server": {"replicas": 2}}, "replicas"),
        ({"connectInject": {"sidecarProxy": {"resources": {"limits": {"memory": "1GB"}}}}}, "memory"),
        ({"externalServers": {"enabled": True}}, "hosts"),
        ({"server": {"tolerations": "- key: ["}}, "server.tolerations is not valid YAML"),
        ({"server": {"nodeSelector": "fast"}}, "server.nodeSelector must be a map"),
        ({"server": {"snapshotAgent": {"interval": "0"}}}, "interval"),
        ({"global": {"imagePullSecrets": ["a"]}}, "imagePullSecrets"),
        ({"global": {"datacenter": "East 1"}}, "datacenter"),
        ({"meshGateway": {"wanAddress": {"source": "Static"}}}, "static"),
        ({"ingressGateways": {"gateways": [{"name": "server"}]}}, "name"),
    ],
)
def test_helm_reports_invalid_values(folder: Path, given: dict[str, Any], named: str) -> None:
    done = rendered(folder, given)
    assert done.returncode and named in done.stderr


def pod_templates(text: str) -> dict[str, Any]:
    return {
        name: one["spec"]["template"] for (_, name), one in by_name(text).items() if "template" in one.get("spec", ())
    }


def test_every_pod_pulls_the_image_as_the_values_say(folder: Path) -> None:
    given = {
        **GATEWAYS,
        "global": {"imagePullPolicy": "Never", "imagePullSecrets": [{"name": "registry"}]},
        "connectInject": {"proxies": "both", "cni": {"enabled": True}},
        "server": {"snapshotAgent": {"enabled": True}},
    }
    pods = {name: template["spec"] for name, template in pod_templates(rendered(folder, given, ()).stdout).items()}
    assert len(pods) == 10
    for pod in pods.values():
        assert pod["imagePullSecrets"] == [{"name": "registry"}] and pod["containers"][0]["imagePullPolicy"] == "Never"
    assert {"-image-pull-policy=Never", "-image-pull-secret=registry"} < {
        *pods["lictor-controller"]["containers"][0]["args"]
    }
    assert pods["lictor-protect"]["containers"][0]["args"][:2] == ["kubernetes", "protect"]
    assert pods["lictor-server"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1] == "stop-server"


@pytest.mark.parametrize("form", [lambda value: value, yaml.safe_dump], ids=["structured", "as in consul-k8s"])
def test_the_values_place_the_pods(folder: Path, form: Any) -> None:
    fields = {
        "tolerations": [{"key": "mesh", "operator": "Exists"}],
        "affinity": {"nodeAffinity": {}},
        "topologySpreadConstraints": [{"maxSkew": 2, "topologyKey": "rack"}],
    }
    maps = {"nodeSelector": {"pool": "mesh"}, "annotations": {"port": 80}, "extraLabels": {"team": "a: b"}}
    resources = {"requests": {"cpu": "100m", "memory": "100Mi"}, "limits": {"memory": "1Gi"}}
    section = {name: form(value) for name, value in (fields | maps).items()}
    section |= {"priorityClassName": "high", "resources": resources}
    given = {
        "server": section,
        "connectInject": {**section, "apiGateway": {"managedGatewayClass": section}},
        "apiGateway": {"enabled": True},
        "meshGateway": {**section, "enabled": True},
        "ingressGateways": {"enabled": True, "defaults": section},
        "terminatingGateways": {"enabled": True, "gateways": [{"name": "out", **section}]},
    }
    done = rendered(folder, given)
    templates = pod_templates(done.stdout)
    assert len(templates) == 5, done.stderr
    for template in templates.values():
        about, spec = template["metadata"], template["spec"]
        assert fields.items() <= spec.items() and spec["priorityClassName"] == "high"
        assert spec["nodeSelector"] == {"kubernetes.io/os": "linux", "pool": "mesh"}
        assert (about["annotations"]["port"], about["labels"]["team"]) == ("80", "a: b")
        assert spec["containers"][0]["resources"] == resources
    arguments = templates["lictor-controller"]["spec"]["containers"][0]["args"]
    (flag,) = (word.removeprefix("-gateway-pods=") for word in arguments if word.startswith("-gateway-pods="))
    expected = GatewayPods(2, resources, maps["nodeSelector"], fields["tolerations"], "high")
    assert msgspec.json.decode(flag, type=GatewayPods) == expected


@pytest.mark.parametrize("config", [{"log_level": "debug"}, '{\n  "log_level": "debug"\n}\n'])
def test_servers_get_more_configuration(folder: Path, config: Any) -> None:
    volumes = [{"type": "secret", "name": "vault", "load": True}, {"type": "configMap", "name": "ca"}]
    done = rendered(folder, {"server": {"extraConfig": config, "extraVolumes": volumes}})
    (container,) = pod_templates(done.stdout)["lictor-server"]["spec"]["containers"]
    assert container["env"][-1] == {"name": "LICTOR_EXTRA_CONFIG", "value": '{"log_level":"debug"}'}
    assert container["args"][-2:] == ["--", "-config-dir=/consul/userconfig/vault"]
    assert container["volumeMounts"][-1]["mountPath"] == "/consul/userconfig/ca"


def test_a_gateway_may_differ_from_the_defaults(folder: Path) -> None:
    own = {"name": "b", "service": {"annotations": {"c": "d"}, "ports": [{"port": 81, "nodePort": 30081}]}}
    ingress = {
        "enabled": True,
        "defaults": {"service": {"annotations": '"a": "b"\n'}},
        "gateways": [own, {"name": "c"}],
    }
    out = {"enabled": True, "defaults": {"extraVolumes": [{"type": "configMap", "name": "ca"}]}}
    done = rendered(folder, {"ingressGateways": ingress, "terminatingGateways": out})
    assert not done.returncode, done.stderr
    found = by_name(done.stdout)
    first, second = found["Service", "lictor-b"], found["Service", "lictor-c"]
    assert (first["metadata"]["annotations"], second["metadata"]["annotations"]) == ({"c": "d"}, {"a": "b"})
    assert first["spec"]["ports"] == [{"name": "port-81", "port": 81, "targetPort": 81, "nodePort": 30081}]
    assert [port["port"] for port in second["spec"]["ports"]] == [8080, 8443]
    volumes = found["Deployment", "lictor-terminating-gateway"]["spec"]["template"]["spec"]["volumes"]
    assert volumes[-1] == {"name": "files-ca", "configMap": {"name": "ca"}}


def test_values_that_an_earlier_chart_lacked_have_their_defaults(folder: Path, tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` does not read the new chart's values.yaml."""
    bare = shutil.copytree(folder, tmp_path / "lictor")
    (bare / "values.yaml").unlink()
    done = rendered(bare, {"server": {"replicas": 1}})
    assert not done.returncode, done.stderr
    assert by_name(done.stdout) == by_name(manifests(Values(servers=1)))


def test_helm_reports_values_that_have_no_effect(folder: Path, tmp_path: Path) -> None:
    """Without a cluster Helm shows no notes, so they are rendered into a document here."""
    noted = shutil.copytree(folder, tmp_path / "lictor")
    (noted / "templates/notes.yaml").write_text(
        'kind: Notes\nmetadata: {name: x}\ntext: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}\n'
    )

    def notes(given: dict[str, Any]) -> str:
        done = rendered(noted, given)
        assert not done.returncode, done.stderr
        text: str = by_name(done.stdout)["Notes", "x"]["text"]
        return text

    assert "rollout status" in notes(EVERYTHING) and "WARNING" not in notes(EVERYTHING) + notes(GATEWAYS)
    ingress = {"gateways": [{"name": "a", "consulNamespace": "b", "resources": {"limits": {"cpu": 1}}}]}
    told = notes({"cni": {"enabled": True}, "ingressGateways": ingress, "server": {"replicas": 3, "connect": True}})
    assert told.partition("):")[2].split() == ["cni", "ingressGateways.gateways.consulNamespace", "server.connect"], (
        told
    )
