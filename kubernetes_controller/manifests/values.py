"""The settings of an installation."""

import itertools
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from kubernetes_controller.manifests.yaml_text import UNSET, Condition, Conditional, Expression, Loop
from kubernetes_controller.other_meshes.switches import ISTIO, LINKERD, MESHES
from kubernetes_controller.pods.resources import DEFAULT_RESOURCES, GATEWAY_RESOURCES, parse_resources
from kubernetes_controller.services.installed_gateways import DEFAULT_PORT
from kubernetes_controller.settings import GatewayPods
from model.kinds import ServiceKind

DATA_PORT = 8501
XDS_PORT = 8503
SECRET = "lictor"
"""The Secret with the servers' CA and the initial token."""
SERVER = "lictor-server"
"""The Service at which Pods reach servers that run in the cluster."""
OWN_API = "https://kubernetes.default.svc"
PROXIES = ("pod", "node", "both")
PULL_POLICIES = ("Always", "IfNotPresent", "Never")
OBJECT_NAME = "[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?"
INTERVAL = "([1-9][0-9]{0,5}h)?([1-9][0-9]{0,5}m)?([1-9][0-9]{0,5}s)?"
BACKUP_STORAGE = "10Gi"
SERVICE_TYPES = ("ClusterIP", "NodePort", "LoadBalancer")
GATEWAY_NAME = "[a-z0-9]([a-z0-9-]{0,54}[a-z0-9])?"
"""Shorter than other names, since the names of its objects are prefixed with `lictor-`."""
SELINUX_TYPE = "[A-Za-z0-9_.]{0,128}"
RESERVED_NAMES = ("controller", "default", "dns", "gateway", "node", "server", "servers")
"""Gateways with these names would collide with other objects."""
INGRESS_PORTS = (8080, 8443)
WAN_PORT = 443
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class InvalidValue(ValueError):
    """A value is invalid; the message names it."""


class Values(msgspec.Struct, frozen=True, kw_only=True):
    """The installation's values, each with a working default."""

    image: str = "lictor"
    image_pull_policy: str = ""
    image_pull_secrets: tuple[str, ...] = ()
    namespace: str = "lictor"
    datacenter: str = "dc1"
    servers: int = 3
    """How many servers run in the cluster; 0: they run elsewhere, at `server_addresses`."""
    server_addresses: tuple[str, ...] = ()
    storage: str = "10Gi"
    storage_class: str = ""
    backup_interval: str = ""
    """The time between two snapshots; "" for none."""
    server_metrics: bool = False
    network_policies: bool = False
    controllers: int = 2
    inject_all: bool = False
    """Whether Pods get a proxy unless they opt out; otherwise they must opt in."""
    replaces: tuple[str, ...] = ()
    """The meshes whose switches and defaults apply."""
    transparent: bool | None = None
    """None: the controller decides."""
    mirror_namespaces: bool | None = None
    """None: the controller decides."""
    mirror_prefix: str = ""
    account_identities: bool = True
    destination_namespace: str = "default"
    proxies: str = "pod"
    """The proxy mode: `pod`, `node`, or `both`."""
    proxy_resources: tuple[str, ...] = ()
    """Changes of the sidecars' default resources, such as `limits.cpu=1`."""
    node_redirect: bool = False
    """Whether a DaemonSet redirects the connections of Pods, which then need no NET_ADMIN."""
    node_selinux_type: str = ""
    node_apparmor: bool = True
    """Whether the container runtime's AppArmor profile confines the DaemonSets."""
    sync: bool = False
    """Whether Services that are not in the mesh go into the catalog."""
    metrics: bool = False
    auth_method: str = "kubernetes"
    """The auth method with which Pods log in; Kubernetes clusters that share servers need one each."""
    api_url: str = ""
    """Where servers that run elsewhere reach the API server; needed for access control."""
    gateways: bool = False
    """Whether lictor runs the Gateways of the Gateway API."""
    api_gateway_replicas: int = 2
    show_in: str = ""
    """The namespace into which the cluster's other services are imported as Services; "" disables this."""
    peering: bool = False
    mesh_gateway: bool = False
    mesh_gateway_service: str = "LoadBalancer"
    mesh_gateway_address: str = ""
    """HOST:PORT at which other clusters reach it, if not at its Service."""
    ingress_gateways: tuple[str, ...] = ()
    ingress_ports: tuple[str, ...] = ()
    ingress_service: str = "ClusterIP"
    terminating_gateways: tuple[str, ...] = ()
    terminating_secrets: tuple[str, ...] = ()
    gateway_replicas: int = 1

    def validate(self) -> None:
        """Raise InvalidValue if a value is invalid."""
        names = {
            "namespace": self.namespace,
            "datacenter": self.datacenter,
            "show-in": self.show_in or "default",
            "auth-method": self.auth_method,
        }
        for name, value in names.items():
            if _NAME.fullmatch(value) is None:
                raise InvalidValue(f"-{name}: {value!r} must consist of a-z, 0-9 and '-'")
        if not self.image or re.search(r"\s", self.image):
            raise InvalidValue(f"-image: {self.image!r} is not the name of an image")
        if re.fullmatch(r"\d{1,9}([KMGTP]i?)?", self.storage) is None:
            raise InvalidValue(f"-storage: {self.storage!r} is not an amount such as 10Gi")
        if self.servers == 0 and not self.server_addresses:
            raise InvalidValue("-servers=0 needs -server-address: the address of the external servers")
        if self.server_addresses and self.servers:
            raise InvalidValue("-server-address is for external servers and needs -servers=0")
        for address in self.server_addresses:
            if re.fullmatch(r"[A-Za-z0-9.:-]+", address) is None:
                raise InvalidValue(f"-server-address: {address!r} is neither an address nor a name")
        if self.api_url and re.fullmatch(r"https://[A-Za-z0-9.:\[\]-]+", self.api_url) is None:
            raise InvalidValue(f"-api-url: {self.api_url!r} is not a URL such as https://10.0.0.1:6443")
        if self.servers not in (0, 1, 3, 5, 7):
            raise InvalidValue("-servers: must be 1, 3, 5 or 7, so that a majority is left when one is lost; or 0")
        if self.proxies not in PROXIES:
            raise InvalidValue(f"-proxies: must be {', '.join(PROXIES[:-1])} or {PROXIES[-1]}, not {self.proxies!r}")
        try:
            parse_resources(self.proxy_resources)
        except ValueError as error:
            raise InvalidValue(f"-proxy-resource: {error}") from None
        if re.fullmatch(SELINUX_TYPE, self.node_selinux_type) is None:
            raise InvalidValue(f"-node-selinux-type: {self.node_selinux_type!r} is not a type such as spc_t")
        if unknown := [mesh for mesh in self.replaces if mesh not in MESHES]:
            raise InvalidValue(f"-replace: must be {' or '.join(MESHES)}, not {unknown[0]!r}")
        if self.replaces and self.transparent is False:
            raise InvalidValue("-replace needs transparent proxies: remove -transparent=false")
        if not 1 <= self.controllers <= 10:
            raise InvalidValue("-controllers: must be from 1 to 10")
        if problem := next(itertools.chain(self._operation_problems(), self._gateway_problems()), ""):
            raise InvalidValue(problem)
        if problem := mirroring_problem(self.mirror_prefix, self.destination_namespace):
            raise InvalidValue(problem)

    def _operation_problems(self) -> Iterator[str]:
        if self.image_pull_policy not in ("", *PULL_POLICIES):
            yield f"-image-pull-policy: must be one of {', '.join(PULL_POLICIES)}, not {self.image_pull_policy!r}"
        for name in self.image_pull_secrets:
            if re.fullmatch(OBJECT_NAME, name) is None:
                yield f"-image-pull-secret: {name!r} is not the name of a Secret"
        if re.fullmatch(INTERVAL, self.backup_interval) is None:
            yield f"-backup-interval: {self.backup_interval!r} is not a time such as 1h or 30m"
        for flag, value in (("backup-interval", self.backup_interval), ("server-metrics", self.server_metrics)):
            if value and not self.servers:
                yield f"-{flag} is for servers in the cluster, and -servers=0 has none"

    def _gateway_problems(self) -> Iterator[str]:
        taken = {*RESERVED_NAMES, *([ServiceKind.MESH_GATEWAY] if self.mesh_gateway else [])}
        for flag, names in (("ingress", self.ingress_gateways), ("terminating", self.terminating_gateways)):
            for name in names:
                if re.fullmatch(GATEWAY_NAME, name) is None:
                    yield f"-{flag}-gateway: {name!r} must be at most 56 characters of a-z, 0-9 and '-'"
                if name in taken or name.startswith("lictor-"):
                    yield f"-{flag}-gateway: another object already has the name {name!r}"
                taken.add(name)
        for flag, kind in (("mesh-gateway", self.mesh_gateway_service), ("ingress", self.ingress_service)):
            if kind not in SERVICE_TYPES:
                yield f"-{flag}-service: must be one of {', '.join(SERVICE_TYPES)}, not {kind!r}"
        yield from (f"-ingress-port: {port!r} is not a port" for port in self.ingress_ports if not _is_port(port))
        for name in self.terminating_secrets:
            if re.fullmatch(GATEWAY_NAME, name) is None:
                yield f"-terminating-secret: {name!r} must be at most 56 characters of a-z, 0-9 and '-'"
        host, _, port = self.mesh_gateway_address.rpartition(":")
        if self.mesh_gateway_address and not (
            re.fullmatch(r"[A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+]", host) and _is_port(port)
        ):
            yield f"-mesh-gateway-address: {self.mesh_gateway_address!r} is not HOST:PORT"
        for flag, replicas in (("gateway", self.gateway_replicas), ("api-gateway", self.api_gateway_replicas)):
            if not 1 <= replicas <= 100:
                yield f"-{flag}-replicas: must be from 1 to 100"
        for flag, value, needed, gateway in (
            ("mesh-gateway-address", self.mesh_gateway_address, "mesh", self.mesh_gateway),
            ("ingress-port", self.ingress_ports, "ingress", self.ingress_gateways),
            ("terminating-secret", self.terminating_secrets, "terminating", self.terminating_gateways),
        ):
            if value and not gateway:
                yield f"-{flag} needs -{needed}-gateway"

    def template_values(self) -> "TemplateValues":
        """Return the values that the documents are made of."""
        host, _, port = self.mesh_gateway_address.rpartition(":")
        ports = tuple(GatewayPort(port) for port in dict.fromkeys(map(int, self.ingress_ports)) or INGRESS_PORTS)
        secrets = tuple(Volume(name) for name in dict.fromkeys(self.terminating_secrets))
        replicas = self.gateway_replicas
        gateway_pods = msgspec.json.encode(GatewayPods(self.api_gateway_replicas), order="sorted")
        return TemplateValues(
            peering=self.peering,
            has_mesh_gateway=self.mesh_gateway,
            mesh_gateway=MeshGateway(
                name=ServiceKind.MESH_GATEWAY,
                replicas=replicas,
                service_type=self.mesh_gateway_service,
                ports=(GatewayPort(WAN_PORT),),
                wan_source="Static" if host else "Service",
                wan_static=host.strip("[]"),
                wan_port=int(port or WAN_PORT),
            ),
            ingress_gateways=tuple(
                GatewayValues(name=name, replicas=replicas, service_type=self.ingress_service, ports=ports)
                for name in self.ingress_gateways
            ),
            terminating_gateways=tuple(
                GatewayValues(name=name, replicas=replicas, volumes=secrets) for name in self.terminating_gateways
            ),
            image=self.image,
            pull_policy=Conditional(bool(self.image_pull_policy), self.image_pull_policy),
            has_pull_secrets=bool(self.image_pull_secrets),
            pull_secrets=self.image_pull_secrets,
            has_backups=bool(self.backup_interval),
            backup_interval=self.backup_interval,
            server_metrics=self.server_metrics,
            network_policies=self.network_policies,
            gateway_pods_flag=f"-gateway-pods={gateway_pods.decode()}",
            namespace=self.namespace,
            datacenter=self.datacenter,
            addresses=",".join(self.server_addresses) or f"{SERVER}.{self.namespace}.svc",
            servers=self.servers,
            storage=self.storage,
            storage_class=self.storage_class,
            controllers=self.controllers,
            show_in=self.show_in,
            auth_method=self.auth_method,
            api_url=self.api_url or OWN_API,
            own_servers=self.servers > 0,
            several_servers=self.servers > 1,
            several_controllers=self.controllers > 1,
            names_storage=bool(self.storage_class),
            shows=bool(self.show_in),
            gateways=self.gateways or ISTIO in self.replaces,
            replaces_istio=ISTIO in self.replaces,
            replaces_linkerd=LINKERD in self.replaces,
            reviews_all_pods=self.inject_all or LINKERD in self.replaces,
            proxies=self.proxies,
            proxy_resources=dict.fromkeys(DEFAULT_RESOURCES, "") | parse_resources(self.proxy_resources),
            has_node_proxies=self.proxies != "pod",
            node_redirect=self.node_redirect,
            names_selinux_type=bool(self.node_selinux_type),
            selinux_type=self.node_selinux_type,
            skips_apparmor=not self.node_apparmor,
            inject_all=self.inject_all,
            names_transparency=self.transparent is not None,
            transparent=str(self.transparent).lower(),
            omits_accounts=not self.account_identities,
            names_mirroring=self.mirror_namespaces is not None,
            mirror_namespaces=str(self.mirror_namespaces).lower(),
            has_mirror_prefix=bool(self.mirror_prefix),
            mirror_prefix=self.mirror_prefix,
            names_destination=self.destination_namespace != "default",
            destination_namespace=self.destination_namespace,
            sync=self.sync,
            metrics=self.metrics or ISTIO in self.replaces,
        )


def mirroring_problem(prefix: str, destination: str) -> str:
    """Return why the values of -mirror-prefix and -destination-namespace are invalid, or ""."""
    if _NAME.fullmatch(f"{prefix}a") is None:
        return f"-mirror-prefix: no namespace can begin with {prefix!r}"
    if _NAME.fullmatch(destination) is None:
        return f"-destination-namespace: {destination!r} must consist of a-z, 0-9 and '-'"
    return ""


def _is_port(text: str) -> bool:
    return re.fullmatch("[1-9][0-9]{0,4}", text) is not None and int(text) < 1 << 16


class GatewayPort(msgspec.Struct, frozen=True):
    """A port of a gateway's Service."""

    port: int | Expression
    has_node_port: Condition = False
    node_port: int | Expression = 0


class Volume(msgspec.Struct, frozen=True):
    """A Secret or ConfigMap that is mounted in a gateway or a server, which may load it as configuration."""

    name: str
    is_secret: Condition = True
    is_config_map: Condition = False
    is_loaded: Condition = False


class PodValues(msgspec.Struct, frozen=True, kw_only=True):
    """What only the chart's values say about the Pods of a component."""

    resources: Conditional = UNSET
    node_selector: Expression | None = None
    tolerations: Conditional = UNSET
    affinity: Conditional = UNSET
    spread: Conditional = UNSET
    priority_class: Conditional = UNSET
    labels: Expression | None = None
    annotations: Expression | None = None


class GatewayValues(msgspec.Struct, frozen=True, kw_only=True):
    """The values of a mesh, ingress or terminating gateway."""

    name: str
    replicas: int | Expression
    resources: dict[str, Any] | Expression = msgspec.field(default_factory=GATEWAY_RESOURCES.copy)
    pods: PodValues = PodValues()
    service_type: str = ""
    service_annotations: dict[str, str] | Expression = {}
    ports: tuple[GatewayPort, ...] | Loop[GatewayPort] = ()
    volumes: tuple[Volume, ...] | Loop[Volume] = ()


class MeshGateway(GatewayValues, frozen=True, kw_only=True):
    """The values of the mesh gateway; those of `wan` say where other clusters reach it."""

    wan_source: str
    wan_static: str
    wan_port: int | Expression
    container_port: int | Expression = DEFAULT_PORT
    has_host_port: Condition = False
    host_port: int | Expression = 0


class TemplateValues(msgspec.Struct, frozen=True, kw_only=True):
    """The values that the documents are made of, or Helm's expressions in their place."""

    image: str
    pull_policy: Conditional
    has_pull_secrets: Condition
    pull_secrets: tuple[str, ...] | Loop[str]
    namespace: str
    datacenter: str
    addresses: str
    """Where Pods reach the servers."""
    servers: int | Expression
    storage: str
    storage_class: str
    server_pods: PodValues = PodValues()
    server_volumes: tuple[Volume, ...] | Loop[Volume] = ()
    extra_config: Conditional = UNSET
    server_metrics: Condition
    has_backups: Condition
    backup_interval: str
    backup_storage: str = BACKUP_STORAGE
    backup_resources: Conditional = UNSET
    has_backup_secret: Condition = False
    backup_secret: str = ""
    backup_secret_key: str = ""
    network_policies: Condition
    agent_networks: tuple[str, ...] | Loop[str] = ()
    """Where agents outside the cluster are."""
    controllers: int | Expression
    controller_pods: PodValues = PodValues()
    gateway_pods_flag: str | Expression
    node_resources: Conditional = UNSET
    redirector_resources: Conditional = UNSET
    show_in: str
    auth_method: str
    api_url: str
    proxies: str
    proxy_resources: dict[str, str]
    has_node_proxies: Condition
    """Whether nodes have proxies."""
    node_redirect: Condition
    names_selinux_type: Condition
    selinux_type: str
    skips_apparmor: Condition
    own_servers: Condition
    several_servers: Condition
    several_controllers: Condition
    names_storage: Condition
    shows: Condition
    gateways: Condition
    inject_all: Condition
    replaces_istio: Condition
    replaces_linkerd: Condition
    reviews_all_pods: Condition
    """Whether the webhook sees every Pod: it cannot select namespaces by Linkerd's annotation."""
    names_transparency: Condition
    transparent: str
    omits_accounts: Condition
    names_mirroring: Condition
    mirror_namespaces: str
    has_mirror_prefix: Condition
    mirror_prefix: str
    names_destination: Condition
    destination_namespace: str
    sync: Condition
    metrics: Condition
    peering: Condition
    has_mesh_gateway: Condition
    mesh_gateway: MeshGateway
    ingress_gateways: tuple[GatewayValues, ...] | Loop[GatewayValues]
    terminating_gateways: tuple[GatewayValues, ...] | Loop[GatewayValues]
