"""The servers: their permissions, their disks, and their Services."""

from collections.abc import Iterator
from typing import Any

from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.values import DATA_PORT, SECRET, SERVER, XDS_PORT, TemplateValues
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, document, documents_if, items_for
from kubernetes_controller.secrets import TRUST_SECRET
from model.scrapes import METRICS_PORT

HEADLESS_SERVICE = "lictor-servers"
"""The headless Service by which servers find each other."""
EXTRA_CONFIG = "LICTOR_EXTRA_CONFIG"
"""The variable with more configuration for a server, as JSON."""
RPC_PORT, SERF_PORT, WAN_SERF_PORT, DNS_PORT = 8300, 8301, 8302, 8600
_SCRAPE_ANNOTATIONS = {"prometheus.io/scrape": "true", "prometheus.io/port": str(METRICS_PORT)}


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that servers in the cluster need."""
    namespace = values.namespace
    yield parts.account("Servers.", SERVER, namespace)
    needs = "The server that starts first creates the CA, the gossip key and the first token."
    rules = [
        parts.rule(needs, "core", "secrets", "get create patch update", [SECRET]),
        parts.rule(
            "Servers that have lost their data continue the same mesh.", "core", "secrets", "get", [TRUST_SECRET]
        ),
        parts.rule("Only the server with the oldest volume may create keys.", "core", "persistentvolumeclaims", "list"),
        parts.rule("The number of servers, and those that must leave.", "apps", "statefulsets", "get", [SERVER]),
        parts.rule("", "core", "pods", "list"),
    ]
    yield parts.role_with_binding("", SERVER, namespace, rules, namespace)
    yield parts.service(
        "Where Pods reach the servers (https), and where their proxies are configured (grpc-tls).",
        SERVER,
        namespace,
        "server",
        {"https": (DATA_PORT, DATA_PORT), "grpc-tls": (XDS_PORT, XDS_PORT)},
    )
    yield parts.service(
        "Where servers find each other, before they are ready.",
        HEADLESS_SERVICE,
        namespace,
        "server",
        {"serf": (SERF_PORT, SERF_PORT), "rpc": (RPC_PORT, RPC_PORT)},
        clusterIP="None",
        publishNotReadyAddresses=True,
    )
    yield parts.service(
        "Names below .consul: let your cluster's DNS forward them here.",
        "lictor-dns",
        namespace,
        "server",
        {"dns-udp": (53, DNS_PORT), "dns-tcp": (53, DNS_PORT)},
    )
    budget = parts.budget("One server at a time may be evicted.", SERVER, namespace, "server")
    yield from documents_if(values.several_servers, [budget])
    yield _stateful_set(values)


def _container(values: TemplateValues) -> dict[str, Any]:
    def probe(path: str, **timing: int) -> dict[str, Any]:
        return {"httpGet": {"scheme": "HTTPS", "path": path, "port": DATA_PORT}, **timing}

    loaded = items_for(
        values.server_volumes, lambda item: Conditional(item.is_loaded, f"-config-dir={parts.USER_FILES}/{item.name}")
    )
    metrics = Conditional(values.server_metrics, f"-hcl=ports {{ metrics = {METRICS_PORT} }}")
    return {
        "name": "server",
        **parts.image(values),
        "args": ["kubernetes", "server", f"-datacenter={values.datacenter}", "--", metrics, *loaded],
        "env": [
            parts.field_variable("POD_NAME", "metadata.name"),
            parts.field_variable("POD_NAMESPACE", "metadata.namespace"),
            parts.field_variable("POD_IP", "status.podIP"),
            values.extra_config._replace(value={"name": EXTRA_CONFIG, "value": values.extra_config.value}),
        ],
        "ports": [
            {"name": "https", "containerPort": DATA_PORT},
            {"name": "grpc-tls", "containerPort": XDS_PORT},
            {"name": "rpc", "containerPort": RPC_PORT},
            {"name": "serf", "containerPort": SERF_PORT},
            {"name": "dns-udp", "containerPort": DNS_PORT, "protocol": "UDP"},
            {"name": "dns-tcp", "containerPort": DNS_PORT},
            Conditional(values.server_metrics, {"name": "metrics", "containerPort": METRICS_PORT}),
        ],
        "readinessProbe": Commented(
            "It votes and has caught up, so the next server may go.",
            probe("/v1/status/ready", periodSeconds=3, timeoutSeconds=5),
        ),
        "startupProbe": Commented(
            "This path responds without a leader, too. A large state may take an hour to load.",
            probe("/v1/status/leader", periodSeconds=2, timeoutSeconds=5, failureThreshold=1800),
        ),
        "livenessProbe": probe("/v1/status/leader", periodSeconds=10, timeoutSeconds=10, failureThreshold=12),
        "lifecycle": {"preStop": {"exec": {"command": ["lictor", "kubernetes", "stop-server"]}}},
        "resources": values.server_pods.resources.or_else({"requests": {"cpu": "100m", "memory": "256Mi"}}),
        "securityContext": parts.CONTAINER_SECURITY,
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "tmp", "mountPath": "/tmp"},
            *parts.user_mounts(values.server_volumes),
        ],
    }


def _stateful_set(values: TemplateValues) -> str:
    pod = {
        "serviceAccountName": SERVER,
        "terminationGracePeriodSeconds": 60,
        **parts.pull_secrets(values),
        **parts.placement(values.server_pods, "server", needs_own_node=True),
        "securityContext": parts.POD_SECURITY,
        "containers": [_container(values)],
        "volumes": [
            {"name": "tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "64Mi"}},  # Keys are written there.
            *parts.user_volumes(values.server_volumes),
        ],
    }
    scraped = {name: Conditional(values.server_metrics, value) for name, value in _SCRAPE_ANNOTATIONS.items()}
    return document(
        "The servers. Each keeps its disk when it moves, and the disks outlive the StatefulSet.",
        {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": parts.metadata(SERVER, values.namespace, "server"),
            "spec": {
                "serviceName": HEADLESS_SERVICE,
                "replicas": values.servers,
                "podManagementPolicy": "Parallel",
                **parts.KEEP_CLAIMS,
                "selector": {"matchLabels": parts.labels("server")},
                "template": {"metadata": parts.pod_metadata(values.server_pods, "server", scraped), "spec": pod},
                "volumeClaimTemplates": [parts.claim_template("data", values.storage, values)],
            },
        },
    )
