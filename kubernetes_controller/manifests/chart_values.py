"""The values of the Helm chart, with the names of consul-k8s's most used ones. Pure."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from kubernetes_controller.manifests.values import (
    BACKUP_STORAGE,
    GATEWAY_NAME,
    INGRESS_PORTS,
    INTERVAL,
    OBJECT_NAME,
    PROXIES,
    PULL_POLICIES,
    RESERVED_NAMES,
    SELINUX_TYPE,
    SERVICE_TYPES,
    WAN_PORT,
)
from kubernetes_controller.pods.resources import DEFAULT_RESOURCES, GATEWAY_RESOURCES, QUANTITY
from kubernetes_controller.services.installed_gateways import DEFAULT_PORT, WAN_SOURCES
from model.kinds import ServiceKind


class Setting(NamedTuple):
    """A value of the chart: its path, default, description, and JSON schema."""

    path: str
    default: Any
    meaning: str
    schema: dict[str, Any]


_TEXT: dict[str, Any] = {"type": "string"}
_BOOL: dict[str, Any] = {"type": "boolean"}
_NAME: dict[str, Any] = {"type": "string", "pattern": "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$"}
_PORT: dict[str, Any] = {"type": "integer", "minimum": 1, "maximum": 65535}
_OPTIONAL_PORT = {**_PORT, "type": ["integer", "null"]}
_REPLICAS: dict[str, Any] = {"type": "integer", "minimum": 0, "maximum": 100}
_SHORT_NAME = {**_TEXT, "pattern": f"^{GATEWAY_NAME}$"}
_OBJECT_NAME = {**_TEXT, "pattern": f"^{OBJECT_NAME}$"}
_SIZE = {**_TEXT, "pattern": r"^[0-9]{1,9}([KMGTP]i?)?$"}
# As in consul-k8s, these may also be strings of YAML.
_MAP: dict[str, Any] = {"type": ["object", "string", "null"]}
_LIST: dict[str, Any] = {"type": ["array", "string", "null"]}
GATEWAY_CLASS = "connectInject.apiGateway.managedGatewayClass"
_GATEWAY_NAME = {**_SHORT_NAME, "not": {"pattern": f"^(lictor-.*|{'|'.join(RESERVED_NAMES)})$"}}


def _list_of(required: list[str], **properties: dict[str, Any]) -> dict[str, Any]:
    return {"type": "array", "items": {"type": "object", "required": required, "properties": properties}}


def _of_nodes(prefix: str) -> Iterator[Setting]:
    yield Setting(f"{prefix}.nodeSelector", None, "Labels of the nodes on which the Pods may run.", _MAP)
    yield Setting(f"{prefix}.tolerations", None, "Tolerations of the Pods.", _LIST)
    yield Setting(f"{prefix}.priorityClassName", "", "PriorityClass of the Pods.", {"type": ["string", "null"]})


def _of_pods(prefix: str) -> Iterator[Setting]:
    yield from _of_nodes(prefix)
    yield Setting(f"{prefix}.affinity", None, "Replaces the affinity that puts the Pods on different nodes.", _MAP)
    meaning = "Replaces the constraint that prefers different zones."
    yield Setting(f"{prefix}.topologySpreadConstraints", None, meaning, _LIST)
    yield Setting(f"{prefix}.annotations", None, "More annotations of the Pods.", _MAP)
    yield Setting(f"{prefix}.extraLabels", None, "More labels of the Pods.", _MAP)


def _resources(prefix: str, subject: str) -> Setting:
    return Setting(f"{prefix}.resources", None, f"Replaces the requests of {subject}, which has no limits.", _MAP)


def _of_gateway(prefix: str) -> Iterator[Setting]:
    yield from _of_pods(prefix)
    yield Setting(f"{prefix}.replicas", 1, "Number of Pods.", _REPLICAS)
    yield Setting(f"{prefix}.resources", GATEWAY_RESOURCES, "Resources of each Pod.", {"type": "object"})


def _of_service(prefix: str, kind: str) -> Iterator[Setting]:
    yield Setting(f"{prefix}.service.type", kind, "Type of the mesh gateway's Service.", {"enum": list(SERVICE_TYPES)})
    meaning = "Annotations of its Service, as a map or a YAML string."
    yield Setting(f"{prefix}.service.annotations", None, meaning, _MAP)


def _with_gateways(section: str, name: str, *defaults: Setting) -> Iterator[Setting]:
    """Yield the settings of a section with several gateways, each of which may differ from the defaults."""
    yield from defaults
    own = [setting._replace(path=setting.path.removeprefix(f"{section}.defaults.")) for setting in defaults]
    schema = _list_of(["name"], name=_GATEWAY_NAME, **object_schema(own)["properties"])
    yield Setting(
        f"{section}.gateways", [{"name": name}], "The gateways' names, and their overrides of `defaults`.", schema
    )


def object_schema(settings: Iterable[Setting]) -> dict[str, Any]:
    """Return the JSON schema of an object with some settings."""
    schema: dict[str, Any] = {"type": "object"}
    for setting in settings:
        *parents, name = setting.path.split(".")
        subschema = schema
        for parent in parents:
            subschema = subschema.setdefault("properties", {}).setdefault(parent, {"type": "object"})
        subschema.setdefault("properties", {})[name] = setting.schema
    return schema


SETTINGS = (
    Setting("global.datacenter", "dc1", "Name of the datacenter.", _NAME),
    Setting(
        "global.enableConsulNamespaces",
        None,
        "Put services into namespaces, as connectInject.consulNamespaces says; false keeps them all in default.\n"
        "If unset: true, unless lictor was first installed as 0.6 or earlier.",
        {"type": ["boolean", "null"]},
    ),
    Setting("global.image", "lictor", "Image of lictor, with Envoy.", {**_TEXT, "pattern": r"^\S+$"}),
    Setting("global.imagePullPolicy", "", "When nodes pull the image.", {"enum": ["", None, *PULL_POLICIES]}),
    Setting(
        "global.imagePullSecrets",
        [],
        "Secrets for pulling the image, each with a name. Namespaces with proxies need Secrets of these names, too.",
        _list_of(["name"], name=_OBJECT_NAME),
    ),
    Setting(
        "global.metrics.enableAgentMetrics",
        False,
        "Let Prometheus read the metrics of the servers, on port 8504 and without a token.",
        _BOOL,
    ),
    Setting("global.metrics.enabled", False, "Let Prometheus read the metrics of all proxies, on port 20200.", _BOOL),
    Setting("global.peering.enabled", False, "Reconcile PeeringAcceptors and PeeringDialers.", _BOOL),
    Setting(
        "server.replicas",
        3,
        "Number of servers, each on its own node.",
        {"type": "integer", "enum": [1, 3, 5, 7]},
    ),
    Setting("server.storage", "10Gi", "Size of each server's disk.", _SIZE),
    Setting(
        "server.storageClass",
        None,
        "Storage class of the servers' disks; by default, the cluster's.",
        {"type": ["string", "null"], "pattern": "^[a-z0-9.-]*$"},
    ),
    _resources("server", "a server"),
    *_of_pods("server"),
    Setting(
        "server.extraConfig",
        None,
        "More configuration of the servers, as a map or a string of JSON. Its keys override the chart's own.",
        _MAP,
    ),
    Setting(
        "server.extraVolumes",
        [],
        "Each has a type (secret or configMap) and a name; its files are in /consul/userconfig/NAME.\n"
        "With load: true, they are configuration files.",
        _list_of(["type", "name"], type={"enum": ["secret", "configMap"]}, name=_SHORT_NAME, load=_BOOL),
    ),
    Setting("server.snapshotAgent.enabled", False, "Save snapshots, and keep the last 30.", _BOOL),
    Setting(
        "server.snapshotAgent.interval",
        "1h",
        "Time between two snapshots.",
        {**_TEXT, "pattern": f"^{INTERVAL}$", "minLength": 2},
    ),
    Setting("server.snapshotAgent.storage", BACKUP_STORAGE, "Size of the volume for snapshots.", _SIZE),
    Setting(
        "server.snapshotAgent.configSecret.secretName",
        None,
        "Secret with a configuration file of `lictor snapshot agent`, as for a bucket in place of the volume.",
        {**_OBJECT_NAME, "type": ["string", "null"]},
    ),
    Setting(
        "server.snapshotAgent.configSecret.secretKey",
        "config.json",
        "The key of that file.",
        {"type": ["string", "null"], "pattern": "^[A-Za-z0-9._-]+$"},
    ),
    _resources("server.snapshotAgent", "the snapshot agent"),
    Setting(
        "networkPolicy.enabled",
        False,
        "Add NetworkPolicies that allow what lictor's own Pods need, and keep others from the servers' internal ports.",
        _BOOL,
    ),
    Setting(
        "networkPolicy.agentNetworks",
        [],
        "Networks of agents and other datacenters outside the cluster, which may use those ports.",
        {"type": "array", "items": {**_TEXT, "pattern": "^[0-9A-Fa-f.:]+/[0-9]{1,3}$"}},
    ),
    Setting(
        "externalServers.enabled",
        False,
        "Whether the servers run elsewhere. Their CA certificate and a token must already be in the Secret `lictor`.",
        _BOOL,
    ),
    Setting(
        "externalServers.hosts",
        [],
        "Addresses of the servers.",
        {"type": "array", "items": {**_TEXT, "pattern": "^[A-Za-z0-9.:-]+$"}},
    ),
    Setting(
        "externalServers.k8sAuthMethodHost",
        None,
        "Where they reach the API server, such as https://10.0.0.7:6443.",
        {"type": ["string", "null"], "pattern": r"^(https://[A-Za-z0-9.:\[\]-]+)?$"},
    ),
    Setting("connectInject.replicas", 2, "Number of controllers.", {"type": "integer", "minimum": 1, "maximum": 10}),
    _resources("connectInject", "a controller"),
    *_of_pods("connectInject"),
    Setting("connectInject.default", False, "Add a proxy to every Pod that does not opt out.", _BOOL),
    Setting(
        "connectInject.transparentProxy.defaultEnabled",
        None,
        "Redirect all connections of Pods through their proxies, which needs NET_ADMIN or cni.enabled.\n"
        "If unset: wherever that is possible, unless lictor was first installed as 0.4 or earlier.",
        {"type": ["boolean", "null"]},
    ),
    Setting(
        "connectInject.cni.enabled",
        False,
        "Let a DaemonSet redirect the connections of Pods, which then need no NET_ADMIN. It installs no CNI plugin.\n"
        "The release's namespace must allow privileged Pods.",
        _BOOL,
    ),
    _resources("connectInject.cni", "a redirector"),
    _resources("connectInject.nodes", "a node's proxy"),
    Setting(
        "connectInject.nodes.seLinuxType",
        "",
        "SELinux type of the DaemonSets' containers, such as spc_t.",
        {**_TEXT, "pattern": f"^{SELINUX_TYPE}$"},
    ),
    Setting("connectInject.nodes.appArmor", True, "false: AppArmor does not confine the DaemonSets.", _BOOL),
    Setting(
        "connectInject.accountIdentities",
        True,
        "Name the service account in the certificates of Pods, which HTTP services of Consul peers do not expect.",
        _BOOL,
    ),
    Setting(
        "connectInject.consulNamespaces.mirroringK8S",
        True,
        "Give each Kubernetes namespace a namespace of the same name.",
        _BOOL,
    ),
    Setting(
        "connectInject.consulNamespaces.mirroringK8SPrefix",
        "",
        "Prefix for the names of mirrored namespaces.",
        {**_TEXT, "pattern": "^([a-z0-9][a-z0-9-]{0,61})?$"},
    ),
    Setting(
        "connectInject.consulNamespaces.consulDestinationNamespace",
        "default",
        "Namespace for all services without mirroringK8S.",
        _NAME,
    ),
    Setting(
        "connectInject.replace",
        "",
        "Follow the switches and defaults of istio, linkerd, or both (separated by a comma).",
        {**_TEXT, "pattern": "^((istio|linkerd)(,(istio|linkerd))?)?$"},
    ),
    Setting(
        "connectInject.proxies",
        "pod",
        "Where proxies run: pod, node, or both. Node proxies need a namespace that allows privileged Pods.",
        {"type": "string", "enum": list(PROXIES)},
    ),
    *(
        Setting(
            f"connectInject.sidecarProxy.resources.{key}",
            quantity,
            "Default for each sidecar; null removes it.",
            {"type": ["string", "number", "null"], "pattern": f"^({QUANTITY})?$", "minimum": 0},
        )
        for key, quantity in DEFAULT_RESOURCES.items()
    ),
    Setting(
        "connectInject.overrideAuthMethodName",
        "kubernetes",
        "Auth method with which Pods log in; Kubernetes clusters that share their servers each need their own.",
        {"anyOf": [_NAME, {"const": ""}]},
    ),
    Setting("apiGateway.enabled", False, "Serve the Gateways and Ingresses that have lictor's class.", _BOOL),
    Setting(
        f"{GATEWAY_CLASS}.deployment.defaultInstances",
        2,
        "Number of Pods of each Gateway and IngressClass, unless its Deployment has been scaled to another.",
        {**_REPLICAS, "minimum": 1},
    ),
    _resources(GATEWAY_CLASS, "such a Pod"),
    *_of_nodes(GATEWAY_CLASS),
    Setting("syncCatalog.enabled", False, "Sync Services that are not in the mesh.", _BOOL),
    Setting("syncCatalog.default", True, "Sync all Services that do not opt out; otherwise they must opt in.", _BOOL),
    Setting("syncCatalog.toConsul", True, "Register Services in the catalog.", _BOOL),
    Setting(
        "syncCatalog.toK8S",
        True,
        "Create Services for the catalog's other services, in the release's namespace.",
        _BOOL,
    ),
    Setting("meshGateway.enabled", False, "Run a mesh gateway, through which other clusters call this one.", _BOOL),
    Setting("meshGateway.consulServiceName", ServiceKind.MESH_GATEWAY, "Its name in the catalog.", _GATEWAY_NAME),
    *_of_gateway("meshGateway"),
    Setting("meshGateway.containerPort", DEFAULT_PORT, "Port on which its Pods listen.", _PORT),
    Setting("meshGateway.hostPort", None, "Host port that forwards to it.", _OPTIONAL_PORT),
    *_of_service("meshGateway", "LoadBalancer"),
    Setting("meshGateway.service.port", WAN_PORT, "Port of its Service.", _PORT),
    Setting("meshGateway.service.nodePort", None, "Port of its Service on all nodes.", _OPTIONAL_PORT),
    Setting(
        "meshGateway.wanAddress.source",
        "Service",
        f"Where other clusters reach it: {', '.join(WAN_SOURCES)}.",
        {"enum": list(WAN_SOURCES)},
    ),
    Setting("meshGateway.wanAddress.port", WAN_PORT, "The port at that address; by default, the Service's.", _PORT),
    Setting("meshGateway.wanAddress.static", "", "The address for Static.", {**_TEXT, "pattern": "^[A-Za-z0-9.:-]*$"}),
    Setting("ingressGateways.enabled", False, "Run ingress gateways, which carry traffic into the mesh.", _BOOL),
    *_with_gateways(
        "ingressGateways",
        ServiceKind.INGRESS_GATEWAY,
        *_of_gateway("ingressGateways.defaults"),
        *_of_service("ingressGateways.defaults", "ClusterIP"),
        Setting(
            "ingressGateways.defaults.service.ports",
            [{"port": port} for port in INGRESS_PORTS],
            "Ports of its Service, each with an optional nodePort.",
            {**_list_of(["port"], port=_PORT, nodePort=_OPTIONAL_PORT), "minItems": 1},
        ),
    ),
    Setting(
        "terminatingGateways.enabled", False, "Run terminating gateways, which carry traffic out of the mesh.", _BOOL
    ),
    *_with_gateways(
        "terminatingGateways",
        ServiceKind.TERMINATING_GATEWAY,
        *_of_gateway("terminatingGateways.defaults"),
        Setting(
            "terminatingGateways.defaults.extraVolumes",
            [],
            "Each has a type (secret or configMap) and a name; its files are in /consul/userconfig/NAME.",
            _list_of(["type", "name"], type={"enum": ["secret", "configMap"]}, name=_SHORT_NAME),
        ),
    ),
)


def values_tree(leaf: Callable[[Setting], Any]) -> dict[str, Any]:
    """Return the tree of all settings, with `leaf` applied to each."""
    tree: dict[str, Any] = {}
    for setting in SETTINGS:
        *parents, name = setting.path.split(".")
        subtree = tree
        for parent in parents:
            subtree = subtree.setdefault(parent, {})
        subtree[name] = leaf(setting)
    return tree


def values_schema() -> dict[str, Any]:
    """Return the JSON schema of the values: Helm rejects invalid ones, and names them."""
    schema: dict[str, Any] = {"$schema": "http://json-schema.org/draft-07/schema#", **object_schema(SETTINGS)}
    is_enabled = {"properties": {"enabled": {"const": True}}}
    schema["properties"]["externalServers"] |= {"if": is_enabled, "then": {"properties": {"hosts": {"minItems": 1}}}}
    schema["properties"]["meshGateway"]["properties"]["wanAddress"] |= {
        "if": {"properties": {"source": {"const": "Static"}}, "required": ["source"]},
        "then": {"properties": {"static": {"minLength": 1}}},
    }
    return schema


def known_values(schema: dict[str, Any]) -> Any:
    """Return the names that a schema defines, as a tree; those of a list are the names in its items."""
    properties = schema.get("items", schema).get("properties")
    return {name: known_values(inner) for name, inner in properties.items()} if properties else True
