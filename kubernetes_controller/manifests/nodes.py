"""The DaemonSets: one Envoy for all Pods of a node, and the redirector."""

from collections.abc import Iterator

from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.values import DATA_PORT, XDS_PORT, TemplateValues
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, document
from kubernetes_controller.pods.injection import METRICS_FLAG, METRICS_PORT, READY_PORT, REDIRECTOR, SCRAPE_ANNOTATIONS
from kubernetes_controller.pods.placement import LINUX

NAME = "lictor-node"
_NETWORKS, _STATE = "/var/run/netns", "/run/lictor-proxy"
_NETWORKS_MOUNT = {"name": "networks", "mountPath": _NETWORKS, "readOnly": True, "mountPropagation": "HostToContainer"}
_NETWORKS_VOLUME = {"name": "networks", "hostPath": {"path": _NETWORKS, "type": "DirectoryOrCreate"}}
_PRIORITY = "system-node-critical"
_RIGHTS = (
    "Sockets in the Pods' network namespaces need SYS_ADMIN. The others are dropped once the process has switched user."
)


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that the proxies of nodes need."""
    namespace, labels = values.namespace, parts.labels("node")
    yield parts.account("Node proxies run as this account. It has no permissions in Kubernetes.", NAME, namespace)
    yield _quota(NAME, namespace, "node")
    container = {
        "name": "proxy",
        **parts.image(values),
        "args": [
            "kubernetes",
            "node-proxy",
            f"-servers={values.addresses}",
            f"-http-port={DATA_PORT}",
            f"-grpc-port={XDS_PORT}",
            f"-datacenter={values.datacenter}",
            f"-ca-file={parts.AUTHORITY_FILE}",
            f"-networks={_NETWORKS}",
            f"-state={_STATE}",
            Conditional(values.metrics, METRICS_FLAG),
        ],
        "env": [parts.field_variable("NODE_NAME", "spec.nodeName")],
        "ports": [{"name": "ready", "containerPort": READY_PORT}, {"name": "metrics", "containerPort": METRICS_PORT}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": READY_PORT}, "periodSeconds": 3},
        "resources": values.node_resources.or_else({"requests": {"cpu": "100m", "memory": "128Mi"}}),
        "securityContext": {
            "runAsUser": 0,
            "runAsGroup": 0,
            "readOnlyRootFilesystem": True,
            "capabilities": Commented(_RIGHTS, {"drop": ["ALL"], "add": ["CHOWN", "SETGID", "SETUID", "SYS_ADMIN"]}),
            **_confinement(values),
        },
        "volumeMounts": [
            _NETWORKS_MOUNT,
            {"name": "state", "mountPath": _STATE},
            parts.AUTHORITY_MOUNT,
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    pod = {
        "serviceAccountName": NAME,
        "automountServiceAccountToken": False,
        "priorityClassName": Commented(
            "A node that is low on memory must not evict the proxy of all its Pods first.", _PRIORITY
        ),
        **parts.pull_secrets(values),
        "nodeSelector": LINUX,
        "tolerations": Commented("Wherever Pods may run, their proxy must run too.", [{"operator": "Exists"}]),
        "containers": [container],
        "volumes": [
            _NETWORKS_VOLUME,
            Commented(
                "In memory: the tokens of the node's Pods, for the next proxy.",
                {"name": "state", "hostPath": {"path": _STATE, "type": "DirectoryOrCreate"}},
            ),
            parts.AUTHORITY_VOLUME,
            {"name": "tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}},
        ],
    }
    yield document(
        "One Envoy for all Pods of a node. A new one takes over before the old one ends.",
        {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": parts.metadata(NAME, namespace, "node"),
            "spec": {
                "selector": {"matchLabels": labels},
                "updateStrategy": {
                    "type": "RollingUpdate",
                    "rollingUpdate": {"maxSurge": "10%", "maxUnavailable": 0},
                },
                "template": {
                    "metadata": {"labels": labels, "annotations": Conditional(values.metrics, SCRAPE_ANNOTATIONS)},
                    "spec": pod,
                },
            },
        },
    )


def redirector_documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that the redirectors need."""
    namespace, labels = values.namespace, parts.labels(REDIRECTOR)  # No gateway can have this name.
    yield parts.account("Redirectors run as this account. It has no permissions in Kubernetes.", REDIRECTOR, namespace)
    yield _quota(REDIRECTOR, namespace, REDIRECTOR)
    container = {
        "name": "redirector",
        **parts.image(values),
        "args": ["kubernetes", "redirector", f"-networks={_NETWORKS}"],
        "env": [parts.field_variable("NODE_NAME", "spec.nodeName")],
        "resources": values.redirector_resources.or_else({"requests": {"cpu": "10m", "memory": "48Mi"}}),
        "securityContext": {
            "runAsUser": 0,
            "runAsGroup": 0,
            "readOnlyRootFilesystem": True,
            "capabilities": Commented(
                "To enter the Pods' network namespaces, and load rules there.",
                {"drop": ["ALL"], "add": ["NET_ADMIN", "SYS_ADMIN"]},
            ),
            **_confinement(values),
        },
        "volumeMounts": [_NETWORKS_MOUNT],
    }
    pod = {
        "serviceAccountName": REDIRECTOR,
        "automountServiceAccountToken": False,
        "hostNetwork": Commented("By this it recognizes the node's network, to leave it alone. It has no port.", True),
        "priorityClassName": _PRIORITY,
        **parts.pull_secrets(values),
        "nodeSelector": LINUX,
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
        "volumes": [_NETWORKS_VOLUME],
    }
    yield document(
        "Redirects the connections of new Pods to their proxies. Running Pods do not depend on it.",
        {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": parts.metadata(REDIRECTOR, namespace, REDIRECTOR),
            "spec": {
                "selector": {"matchLabels": labels},
                "minReadySeconds": Commented("One that cannot work exits at once, which stops a rollout.", 5),
                "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "10%"}},
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        },
    )


def _confinement(values: TemplateValues) -> dict[str, object]:
    return {
        "seccompProfile": {"type": "RuntimeDefault"},
        "seLinuxOptions": Conditional(values.names_selinux_type, {"type": values.selinux_type}),
        "appArmorProfile": Conditional(values.skips_apparmor, {"type": "Unconfined"}),
    }


def _quota(name: str, namespace: str, component: str) -> str:
    allowed = {"scopeName": "PriorityClass", "operator": "In", "values": [_PRIORITY]}
    return document(
        "Some clusters allow Pods that must not be evicted only where a quota names them.",
        {
            "apiVersion": "v1",
            "kind": "ResourceQuota",
            "metadata": parts.metadata(name, namespace, component),
            "spec": {"hard": {"pods": "100000"}, "scopeSelector": {"matchExpressions": [allowed]}},
        },
    )
