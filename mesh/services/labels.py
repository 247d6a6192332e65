"""What the metadata of an instance says about its Pod: labels, namespace and account."""

import functools
import hashlib
import re

KUBERNETES_NAMESPACE = "k8s-namespace"
ACCOUNT = "k8s-service-account"
POD_UID = "pod-uid"
SYNTHETIC = "synthetic-node"
"""Marks the nodes that stand for Kubernetes' nodes, where no agent runs, and the instances of their Pods."""
WORKLOAD = "k8s-workload"
"""The name of what runs the Pod, such as its Deployment."""
MAIN_SERVICE = "k8s-main-service"
"""Has the value "true" on the one proxy of a Pod as whose service the Pod calls others."""
DEFAULT_INBOUND_POLICY = "config.linkerd.io/default-inbound-policy"
"""The one annotation of a Pod that policies see, as if it were a label."""
DEFAULTS = "lictor.io/defaults"
"""Written by the injection: a label with the name of the entry that has the replaced mesh's defaults."""
REQUIRES_IDENTITY = "lictor.io/requires-identity"
"""Written by the injection: a label of the Pods that ask Linkerd for mutual TLS at some ports."""
CONTAINER_PORTS = "k8s-ports"
"""The named ports of a Pod's containers, such as `grpc=8080,admin=9990`."""
APP_LABELS = ("app.kubernetes.io/name", "app", "k8s-app")
"""The labels that name an application."""
CANONICAL_NAME, CANONICAL_REVISION = "service.istio.io/canonical-name", "service.istio.io/canonical-revision"
"""Istio's labels for a Pod's application and its version."""
_KEY = re.compile(r"(?!consul-)[A-Za-z0-9_-]{1,128}")


@functools.lru_cache(4096)
def metadata_key(label: str) -> str:
    """Return the metadata key of a label: `app.kubernetes.io/name` becomes `app_kubernetes_io__name`."""
    key = label.replace(".", "_").replace("/", "__")
    if _KEY.fullmatch(key):
        return key
    digest = hashlib.sha256(label.encode(errors="replace")).hexdigest()[:16]
    return f"label-{digest}"


def shadow_key(key: str) -> str:
    """Return the key for a Pod's label whose own `key` is taken by other metadata, such as `managed-by`."""
    return metadata_key(f"_label-{key}")  # No label starts with an underscore.


def pod_key(uid: str, proxy_port: int) -> str:
    """Return what the proxy registrations that share one Envoy have in common; a Pod may have several Envoys."""
    return f"{uid}:{proxy_port}"
