"""The snapshot agent, with a volume of its own: the servers' volumes are what it has to outlive."""

from collections.abc import Iterator
from typing import Any

from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.values import DATA_PORT, TemplateValues
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, document
from mesh import naming

NAME = "lictor-snapshots"
"""Also its component: no gateway can have this name."""
_DIRECTORY, _CONFIG = "/snapshots", "/etc/lictor/snapshot-agent"


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that scheduled backups need."""
    namespace = values.namespace
    yield parts.account("The snapshot agent. It has no permissions in Kubernetes.", NAME, namespace)
    yield parts.service(
        "The snapshot agent registers with one server, and stays with it.",
        NAME,
        namespace,
        "server",
        {"https": (DATA_PORT, DATA_PORT)},
        sessionAffinity="ClientIP",
    )
    config = {"secretName": values.backup_secret, "items": [{"key": values.backup_secret_key, "path": "config.json"}]}
    pod = {
        "serviceAccountName": NAME,
        "automountServiceAccountToken": False,
        **parts.pull_secrets(values),
        **parts.node_choice(values.server_pods),
        "securityContext": parts.POD_SECURITY,
        "containers": [_container(values)],
        "volumes": [
            parts.TOKEN_VOLUME,
            {"name": "tmp", "emptyDir": {}},
            Conditional(values.has_backup_secret, {"name": "config", "secret": config}),
        ],
    }
    labels = parts.labels(NAME)
    spec = {
        "serviceName": NAME,
        "replicas": 1,
        "podManagementPolicy": Commented("A Pod with a wrong setting is replaced without being ready.", "Parallel"),
        **parts.KEEP_CLAIMS,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [parts.claim_template("snapshots", values.backup_storage, values)],
    }
    metadata = parts.metadata(NAME, namespace, NAME)
    yield document("", {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec})


def _container(values: TemplateValues) -> dict[str, Any]:
    environment = {
        "CONSUL_HTTP_ADDR": f"https://{NAME}.{values.namespace}.svc:{DATA_PORT}",
        "CONSUL_CACERT": parts.AUTHORITY_FILE,
        "CONSUL_TLS_SERVER_NAME": naming.servers_name(values.datacenter),
        "CONSUL_HTTP_TOKEN_FILE": parts.TOKEN_FILE,
    }
    return {
        "name": "snapshot-agent",
        **parts.image(values),
        "args": [
            "snapshot",
            "agent",
            f"-interval={values.backup_interval}",
            Commented("The mesh heals after a loss, which may therefore go unnoticed.", "-retain-lost-state"),
            Commented("Its service at a server that it has left does not stay critical.", "-deregister-after=1m"),
            Conditional(values.has_backup_secret, f"-config-file={_CONFIG}/config.json"),
        ],
        "workingDir": Commented("Snapshots are stored here, unless the configuration names a store.", _DIRECTORY),
        "env": [{"name": name, "value": value} for name, value in environment.items()],
        "resources": values.backup_resources.or_else({"requests": {"cpu": "10m", "memory": "96Mi"}}),
        "securityContext": parts.CONTAINER_SECURITY,
        "volumeMounts": [
            {"name": "snapshots", "mountPath": _DIRECTORY},
            parts.AUTHORITY_MOUNT,
            {"name": "tmp", "mountPath": "/tmp"},
            Conditional(values.has_backup_secret, {"name": "config", "mountPath": _CONFIG, "readOnly": True}),
        ],
    }
