"""The controller's permissions and webhooks."""

from collections.abc import Iterator
from typing import Any

from kubernetes_controller.annotation_names import INJECT
from kubernetes_controller.controller import NAME
from kubernetes_controller.documents import linkerd_defaults
from kubernetes_controller.documents.definitions import CONDITION_GROUPS, api_groups
from kubernetes_controller.gateways.objects import GROUP as GATEWAY_API
from kubernetes_controller.manifests import gateways, parts
from kubernetes_controller.manifests.resources import PLURALS
from kubernetes_controller.manifests.values import TemplateValues
from kubernetes_controller.manifests.yaml_text import Conditional, document, documents_if, items_for
from kubernetes_controller.on_demand.plans import SIZES
from kubernetes_controller.other_meshes import switches
from kubernetes_controller.pods.container_names import TOKEN_VOLUME
from kubernetes_controller.secrets import RULES_SECRET, TRUST_SECRET
from kubernetes_controller.services.importer import ROLE as IMPORTER_ROLE
from mesh.documents.consul import GROUP
from mesh.documents.istio import mesh_config

PEERING_ROLE = "lictor-peering"
REVIEWER = "lictor-token-review"
SYSTEM = ("kube-system", "kube-public", "kube-node-lease")
_PORT = 8443
_READ = "get list watch"


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that controllers need."""
    namespace = values.namespace
    yield parts.account("Controllers.", NAME, namespace)
    yield parts.role_with_binding("", NAME, namespace, list(_cluster_rules(values)))
    yield parts.role_with_binding(
        "",
        NAME,
        namespace,
        [
            parts.rule(
                "Only the controller that holds the lease writes.",
                "coordination.k8s.io",
                "leases",
                "create",
            ),
            parts.rule("", "coordination.k8s.io", "leases", "get update", [NAME]),
            parts.rule(
                "The webhook's CA, and the defaults of this installation; copies of the mesh's CA and of manual rules.",
                "core",
                "secrets",
                "get create patch update",
                [NAME, TRUST_SECRET, RULES_SECRET],
            ),
            parts.rule("The sizes that sleeping Deployments had.", "core", "configmaps", "get create patch", [SIZES]),
        ],
        namespace,
    )
    shown = [
        parts.rule("Makes the catalog's other services visible to Pods.", "core", "services", "create patch delete"),
        parts.rule(
            "Lets this role be deleted with the installation.",
            parts.RBAC,
            "roles rolebindings",
            "patch",
            [IMPORTER_ROLE],
        ),
    ]
    yield from documents_if(
        values.shows, [parts.role_with_binding("", IMPORTER_ROLE, namespace, shown, values.show_in, account=NAME)]
    )
    yield from gateways.documents(values)
    tokens = parts.rule(
        "Peering tokens, in the namespaces of their documents.", "core", "secrets", f"{_READ} create patch delete"
    )
    # Without peering the role is empty rather than absent, so that the permission is revoked and uninstalling always
    # removes it.
    yield parts.role_with_binding("", PEERING_ROLE, namespace, Conditional(values.peering, [tokens], []), account=NAME)
    yield from _reviewer(namespace)
    ports = {"webhook": (443, _PORT)}
    yield parts.service("The API server calls the webhook through this Service.", NAME, namespace, "controller", ports)
    budget = parts.budget("One controller at a time may be evicted.", NAME, namespace, "controller")
    yield from documents_if(values.several_controllers, [budget])
    yield _deployment(values)
    yield _injection_webhook(values)
    yield _validating_webhook(values)


def _cluster_rules(values: TemplateValues) -> Iterator[Any]:
    rule = parts.rule
    yield rule("The Services to register, and the Pods behind it.", "core", "services pods", _READ)
    yield rule("", "discovery.k8s.io", "endpointslices", _READ)
    yield rule("Namespace labels are defaults for the annotations of their Pods.", "core", "namespaces", _READ)
    yield rule("The resources of proxies must fit them.", "core", "limitranges", "list watch")
    yield rule(
        "A Pod may be several services of its namespace, if they have service accounts.",
        "core",
        "serviceaccounts",
        _READ,
    )
    yield rule("Stops and starts the Deployments whose Services ask for that.", "apps", "deployments", "list watch")
    yield rule("", "apps", "deployments/scale", "get patch")
    yield rule("Reports invalid annotations as events on Pods.", "core", "events", "create")
    yield rule(
        "Finds out which kinds of documents are installed.", "apiextensions.k8s.io", "customresourcedefinitions", _READ
    )
    yield rule("Documents that generate configuration entries.", " ".join(api_groups()), "*", _READ)
    yield rule("Their status.", " ".join(CONDITION_GROUPS), "*/status", "patch")
    yield rule("", GATEWAY_API, "httproutes/status grpcroutes/status", "patch")
    others = (group for group in api_groups() if group not in (*CONDITION_GROUPS, GATEWAY_API))
    yield rule("The other kinds get an annotation with their problems.", " ".join(others), "*", "patch")
    settings = [mesh_config.CONFIG_MAP, linkerd_defaults.CONFIG_MAP[1]]
    yield rule("The settings of Istio and Linkerd.", "core", "configmaps", "list watch", settings)
    yield rule("Removes the finalizers that consul-k8s has left.", GROUP, " ".join(PLURALS), "patch")
    yield rule("The owner of what it creates in other namespaces.", parts.RBAC, "clusterroles", "get", [NAME])
    configurations = "mutatingwebhookconfigurations validatingwebhookconfigurations"
    needs = "Sets the CA with which the API server verifies the webhooks."
    yield rule(needs, "admissionregistration.k8s.io", configurations, "get update", [NAME])
    needs = "Finds out whether another mesh still injects proxies."
    yield rule(needs, "admissionregistration.k8s.io", "mutatingwebhookconfigurations", "list watch")


def _reviewer(namespace: str) -> Iterator[str]:
    yield parts.account(
        "The servers use this account to verify the tokens of Pods. It may do nothing else.",
        REVIEWER,
        namespace,
    )
    yield document(
        "",
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/service-account-token",
            "metadata": {
                **parts.metadata(REVIEWER, namespace),
                "annotations": {"kubernetes.io/service-account.name": REVIEWER},
            },
        },
    )
    yield parts.binding("", "ClusterRole", "system:auth-delegator", REVIEWER, namespace)
    needs = "An annotation of a service account may override its name."
    yield parts.role_with_binding("", REVIEWER, namespace, [parts.rule(needs, "core", "serviceaccounts", "get")])


def _deployment(values: TemplateValues) -> str:
    labels = parts.labels("controller")
    arguments = [
        "kubernetes",
        "controller",
        f"-servers={values.addresses}",
        f"-datacenter={values.datacenter}",
        f"-image={values.image}",
        values.pull_policy._replace(value=f"-image-pull-policy={values.pull_policy.value}"),
        *items_for(values.pull_secrets, lambda name: f"-image-pull-secret={name}"),
        f"-ca-file={parts.AUTHORITY_FILE}",
        f"-token-file={parts.TOKEN_FILE}",
        "-token-review=/etc/lictor/token-review",
        f"-api-url={values.api_url}",
        f"-auth-method={values.auth_method}",
        f"-proxies={values.proxies}",
        *(f"-proxy-resource={key}={quantity}" for key, quantity in values.proxy_resources.items()),
        Conditional(values.node_redirect, "-node-redirect"),
        Conditional(values.inject_all, "-inject-all"),
        Conditional(values.replaces_istio, f"-replace={switches.ISTIO}"),
        Conditional(values.replaces_linkerd, f"-replace={switches.LINKERD}"),
        Conditional(values.names_transparency, f"-transparent={values.transparent}"),
        Conditional(values.omits_accounts, "-account-identities=false"),
        Conditional(values.names_mirroring, f"-mirror-namespaces={values.mirror_namespaces}"),
        Conditional(values.has_mirror_prefix, f"-mirror-prefix={values.mirror_prefix}"),
        Conditional(values.names_destination, f"-destination-namespace={values.destination_namespace}"),
        Conditional(values.sync, "-sync"),
        Conditional(values.metrics, "-metrics"),
        Conditional(values.shows, f"-show-in={values.show_in}"),
        Conditional(values.gateways, "-gateways"),
        Conditional(values.gateways, values.gateway_pods_flag),
        Conditional(values.peering, "-peering"),
        Conditional(values.own_servers, "-own-servers"),
        Conditional(values.server_metrics, "-server-metrics"),
    ]
    container = {
        "name": "controller",
        **parts.image(values),
        "args": arguments,
        "env": [parts.field_variable("POD_NAME", "metadata.name")],
        "ports": [{"name": "webhook", "containerPort": _PORT}],
        "readinessProbe": {"httpGet": {"scheme": "HTTPS", "path": "/ready", "port": _PORT}, "periodSeconds": 3},
        "resources": values.controller_pods.resources.or_else({"requests": {"cpu": "50m", "memory": "128Mi"}}),
        "securityContext": parts.CONTAINER_SECURITY,
        "volumeMounts": [
            parts.AUTHORITY_MOUNT,
            {"name": "token-review", "mountPath": "/etc/lictor/token-review", "readOnly": True},
            {"name": "tmp", "mountPath": "/tmp"},
        ],
    }
    pod = {
        "serviceAccountName": NAME,
        **parts.pull_secrets(values),
        **parts.placement(values.controller_pods, "controller"),
        "securityContext": parts.POD_SECURITY,
        "containers": [container],
        "volumes": [
            parts.TOKEN_VOLUME,
            {"name": "token-review", "secret": {"secretName": REVIEWER}},
            {"name": "tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}},
        ],
    }
    return document(
        "All controllers serve the webhook; one writes.",
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": parts.metadata(NAME, values.namespace, "controller"),
            "spec": {
                "replicas": values.controllers,
                "selector": {"matchLabels": labels},
                "template": {"metadata": parts.pod_metadata(values.controller_pods, "controller"), "spec": pod},
            },
        },
    )


def _injection_webhook(values: TemplateValues) -> str:
    is_copy = f"has(object.spec.volumes) && object.spec.volumes.exists(item, item.name == '{TOKEN_VOLUME}')"
    annotated_only = {"name": "says-something", "expression": f"{_has_key('annotations', INJECT)} || {is_copy}"}
    # Host-network Pods never get a proxy, and they provide the cluster's own network, which must not wait for a
    # controller.
    own_network = {"name": "own-network", "expression": "!has(object.spec.hostNetwork) || !object.spec.hostNetwork"}
    other_namespaces = {
        "key": "kubernetes.io/metadata.name",
        "operator": "NotIn",
        "values": [*SYSTEM, values.namespace],
    }
    webhook: dict[str, Any] = {
        "name": "inject.lictor.io",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"name": NAME, "namespace": values.namespace, "path": "/inject"}},
        "rules": [
            {
                "apiGroups": [""],
                "apiVersions": ["v1"],
                "resources": ["pods"],
                "operations": ["CREATE"],
                "scope": "Namespaced",
            }
        ],
        "namespaceSelector": {
            "matchExpressions": [other_namespaces, {"key": INJECT, "operator": "NotIn", "values": ["true"]}]
        },
        "matchConditions": [Conditional(values.reviews_all_pods, own_network, annotated_only)],
        "failurePolicy": "Fail",
        "reinvocationPolicy": "IfNeeded",
        "timeoutSeconds": 10,
    }
    by_namespace = {
        **webhook,
        "name": "namespaces.inject.lictor.io",
        "namespaceSelector": {"matchExpressions": [other_namespaces], "matchLabels": {INJECT: "true"}},
        "matchConditions": [own_network],
    }
    of_istio = [Conditional(values.replaces_istio, item) for item in _istio_webhooks(by_namespace, other_namespaces)]
    return document(
        "The API server calls the controller for new Pods that meet the condition below or are in a namespace with\n"
        "the label, and for no others. While no controller responds, these Pods wait and Kubernetes retries.",
        {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "MutatingWebhookConfiguration",
            "metadata": parts.metadata(NAME),
            "webhooks": [webhook, by_namespace, *of_istio],
        },
    )


def _istio_webhooks(webhook: dict[str, Any], namespaces: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield copies of a webhook for the Pods and namespaces that have one of Istio's switches."""
    keys = switches.ISTIO_INJECT, switches.ISTIO_REVISION, switches.ISTIO_MODE
    tests = [*(_has_key("labels", key) for key in keys), _has_key("annotations", switches.ISTIO_INJECT)]
    yield {
        **webhook,
        "name": "pods.istio.inject.lictor.io",
        "namespaceSelector": {"matchExpressions": [namespaces]},
        "matchConditions": [*webhook["matchConditions"], {"name": "has-switch", "expression": " || ".join(tests)}],
    }
    for name, label in (
        ("sidecars", {"key": switches.ISTIO_INJECTION, "operator": "In", "values": ["enabled"]}),
        ("revisions", {"key": switches.ISTIO_REVISION, "operator": "Exists"}),
        ("ambient", {"key": switches.ISTIO_MODE, "operator": "In", "values": [switches.AMBIENT]}),
    ):
        selector = {"matchExpressions": [namespaces, label]}
        yield {**webhook, "name": f"{name}.istio.inject.lictor.io", "namespaceSelector": selector}


def _has_key(field: str, key: str) -> str:
    """Return the condition that a Pod has a label or an annotation."""
    return f"has(object.metadata.{field}) && '{key}' in object.metadata.{field}"


def _validating_webhook(values: TemplateValues) -> str:
    webhook = {
        "name": "judge.lictor.io",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"name": NAME, "namespace": values.namespace, "path": "/judge"}},
        "rules": [
            {"apiGroups": [GROUP], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE", "UPDATE"]},
        ],
        "failurePolicy": "Ignore",
        "timeoutSeconds": 5,
    }
    return document(
        "Documents that could never be configuration entries are refused when they are applied. While no controller\n"
        "responds, they are accepted, and their condition reports the error later.",
        {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingWebhookConfiguration",
            "metadata": parts.metadata(NAME),
            "webhooks": [webhook],
        },
    )
