"""Adds the sidecar proxy to a Pod. Pure: a Pod's document in, another one out.

The proxy is a native sidecar where the cluster supports them: it starts before the Pod's own containers and ends
after them, so Jobs complete, and their first and last requests use the mesh, too. On older clusters it is an ordinary
container.
"""

import copy
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubernetes_controller.annotation_names import (
    EXPOSED,
    GRPC_STATUS,
    LOOPBACK_STATUS,
    MANAGED_BY,
    MANAGER,
    OPEN_PORTS,
    STATUS,
    TRANSPARENT,
    TRANSPARENT_STATUS,
)
from kubernetes_controller.client.objects import LimitRangeItem, Metadata, Pod
from kubernetes_controller.other_meshes.takeover import Replacement, prepare_pod
from kubernetes_controller.pods.annotations import Defaults, PodSettings, parse_annotations
from kubernetes_controller.pods.container_names import (
    GRPC_VOLUME,
    JOIN,
    REDIRECTION,
    SIDECAR,
    TEMPORARY_VOLUME,
    TOKEN_VOLUME,
    WAIT,
    WAIT_FOR_REDIRECTION,
)
from kubernetes_controller.pods.copies import undo_copied_injection
from kubernetes_controller.pods.probes import FIRST_PROBE_PORT, Probes, redirect_probes
from kubernetes_controller.pods.resources import DEFAULT_RESOURCES, GATEWAY_RESOURCES, add_resources
from kubernetes_controller.pods.transparency import BY_DEFAULT, find_obstacle

REDIRECTOR = "lictor-redirector"
"""The DaemonSet for which the container `WAIT_FOR_REDIRECTION` waits."""
TOKEN_DIRECTORY = "/var/run/secrets/lictor"
GRPC_DIRECTORY = "/var/run/secrets/lictor-grpc"
_GRPC_VOLUME = {"name": GRPC_VOLUME, "emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}}
_GRPC_MOUNT = {"name": GRPC_VOLUME, "mountPath": GRPC_DIRECTORY}
USER = 5995
"""The proxy's user ID, by which a transparent proxy's own connections are recognized."""
INBOUND_PORT = 20000
READY_PORT = 21000
"""The port of the proxy's readiness endpoint."""
RESERVED_PORTS = (15001, 19000, INBOUND_PORT, 20200, FIRST_PROBE_PORT, READY_PORT)
"""The ports on which a Pod's own proxy listens by default."""
TOKEN_LIFETIME, EXTENDED_TOKEN_LIFETIME = 3600, 3607
"""Seconds. The API server extends the second, which default token volumes have, to a year or until the Pod is deleted.

The node's proxy needs that: it gets a Pod's token only once, and must be able to log in with it again.
"""
NATIVE_SIDECARS, PRESTOP_SLEEP = 29, 30
"""The Kubernetes minor versions that introduced native sidecars and the preStop sleep action."""
DEFAULT_GRACE_PERIOD = 30
"""The default termination grace period of a Pod, in seconds."""
_UNPRIVILEGED: dict[str, Any] = {
    "runAsUser": USER,
    "runAsGroup": USER,
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""The security context of containers that run as the proxy's user."""
_VARIABLE = re.compile(r"[A-Z_.][A-Z0-9_.]*")
"""Matches valid environment variable names."""
METRICS_PORT = 20200
METRICS_FLAG = f"-metrics-port={METRICS_PORT}"
SCRAPE_ANNOTATIONS = {"prometheus.io/scrape": "true", "prometheus.io/port": str(METRICS_PORT)}
"""The flag and the annotations with which Prometheus scrapes a gateway or a node's proxy."""


class Injection(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all Pods of a cluster share."""

    image: str
    pull_policy: str = ""
    pull_secrets: tuple[str, ...] = ()
    """Secrets for pulling the image; each namespace needs its own."""
    servers: str
    """Comma-separated addresses or names of the servers."""
    http_port: int = 8501
    grpc_port: int = 8503
    ca: str = ""
    """The servers' CA certificates (PEM); "" if they do not use TLS."""
    datacenter: str = "dc1"
    auth_method: str = ""
    """The auth method with which the Pod's service account logs in; "" if ACLs are disabled."""
    defaults: Defaults = Defaults()
    prefers_transparent: bool = False
    """Whether proxies are transparent by default, for Pods that can run that way."""
    has_short_tags: bool = False
    """Whether Envoy's metrics have the short set of tags, unless a proxy's configuration says otherwise."""
    node_redirect: bool = False
    """Whether the node's redirector loads the rules of transparent proxies, so that Pods need no NET_ADMIN."""
    minor: int = 37
    """The cluster's version: Kubernetes 1.minor."""
    replaces: tuple[str, ...] = ()
    """The meshes whose switches and defaults apply."""
    running: frozenset[str] = frozenset()
    """Those of them that still inject proxies."""
    resources: dict[str, str] = msgspec.field(default_factory=DEFAULT_RESOURCES.copy)
    """The default requests and limits of a proxy."""
    limit_ranges: tuple[LimitRangeItem, ...] = ()
    """Those of the Pod's namespace, as far as they are known."""

    @property
    def image_fields(self) -> dict[str, str]:
        """The fields of a container that runs the image."""
        return {"image": self.image, **({"imagePullPolicy": self.pull_policy} if self.pull_policy else {})}

    def add_pull_secrets(self, spec: dict[str, Any]) -> None:
        """Let a Pod pull the image, beside its own ones."""
        own = spec.get("imagePullSecrets") or []
        if missing := [{"name": name} for name in self.pull_secrets if {"name": name} not in own]:
            spec["imagePullSecrets"] = [*own, *missing]

    @property
    def replacement(self) -> Replacement:
        """The settings about other meshes."""
        return Replacement(self.replaces, self.running, f"{self.auth_method or 'kubernetes'}-defaults")


def read_pod_settings(
    pod: Mapping[str, Any], injection: Injection, labels: Mapping[str, str] | None = None
) -> PodSettings:
    """Parse a Pod's annotations. Raises msgspec.ValidationError for an invalid Pod."""
    return parse_annotations(msgspec.convert({"metadata": {}, **pod}, Pod), injection.defaults, labels)


def admit(pod: Mapping[str, Any], injection: Injection, namespace: Metadata) -> tuple[dict[str, Any] | None, list[str]]:
    """Return a new Pod with its proxy, None if it stays as it is; and warnings. Raises ValueError."""
    defaults = injection.defaults
    original, warnings = undo_copied_injection(pod)
    pod = original or pod
    prepared, notes = prepare_pod(pod, namespace, injection.replacement, defaults.inject, defaults.proxies)
    warnings += [*notes, *read_pod_settings(prepared or pod, injection, namespace.labels).problems]
    injected = inject(prepared, injection, namespace.labels) if prepared is not None else None
    return injected or original, warnings


def inject(
    pod: Mapping[str, Any], injection: Injection, labels: Mapping[str, str] | None = None
) -> dict[str, Any] | None:
    """Return the Pod with its proxy; None if it needs none or already has one. `labels` are those of its namespace.

    Raises ValueError for an invalid Pod.
    """
    settings = read_pod_settings(pod, injection, labels)
    labels, metadata, spec = labels or {}, pod.get("metadata") or {}, pod.get("spec") or {}
    if not settings.inject or STATUS in (metadata.get("annotations") or {}) or spec.get("hostNetwork"):
        return None
    injected = copy.deepcopy(dict(pod))
    metadata, spec = injected.setdefault("metadata", {}), injected.setdefault("spec", {})
    annotations = metadata["annotations"] = {**(metadata.get("annotations") or {}), STATUS: "injected"}
    annotations.pop(GRPC_STATUS, None)
    if settings.is_grpc:
        annotations[GRPC_STATUS] = "enabled"
    elif injection.prefers_transparent and TRANSPARENT not in annotations and TRANSPARENT not in labels:
        obstacle = find_obstacle(settings, labels, injection.node_redirect)
        annotations[BY_DEFAULT] = obstacle or "true"
        settings = read_pod_settings(pod, injection, {**labels, TRANSPARENT: str(not obstacle)})
    metadata["labels"] = {**(metadata.get("labels") or {}), STATUS: "injected", MANAGED_BY: MANAGER}
    containers = spec["containers"] = list(spec.get("containers") or ())
    init_containers = list(spec.get("initContainers") or ())
    for container in (*init_containers, *containers):
        _set_upstream_variables(container, settings)
        if settings.is_grpc:
            _add_grpc_directory(container)
    probes = Probes([], {})
    if settings.transparent:
        annotations[TRANSPARENT_STATUS] = "enabled"
        annotations[LOOPBACK_STATUS] = "private"
        if not settings.ports:
            annotations[OPEN_PORTS] = msgspec.json.encode(sorted(_list_open_ports(settings))).decode()
        if settings.rewrite_probes:
            lasting = (item for item in init_containers if item.get("restartPolicy") == "Always")
            probes = redirect_probes((*containers, *lasting), settings.open_ports)
            annotations[EXPOSED] = msgspec.json.encode(probes.exposed).decode()
    if settings.metrics_port and not settings.shared:
        prometheus = {"scrape": "true", "path": settings.metrics_path, "port": str(settings.metrics_port)}
        for name, value in prometheus.items():
            annotations.setdefault(f"prometheus.io/{name}", value)
    sidecars = [_sidecar(settings, injection, number) for number in range(len(settings.additional_services) + 1)]
    if settings.shared:
        init_containers = [_join_container(settings, injection), *init_containers]
    elif injection.minor >= NATIVE_SIDECARS:
        native_sidecars = [{**item, "restartPolicy": "Always"} for item in sidecars]
        init_containers = [*native_sidecars, _wait_container(settings, injection), *init_containers]
    else:
        containers += sidecars
    if settings.transparent:
        redirect = _redirect_container(settings, injection, probes)
        if OPEN_PORTS in annotations:  # A Pod's calls to itself stay outside the mesh, as on its loopback address.
            redirect["env"] = [_field_variable("POD_IP", "status.podIP")]
            redirect["args"].append("-exclude-outbound-cidr=$(POD_IP)")
        init_containers = [redirect, *init_containers]
    if init_containers:
        spec["initContainers"] = init_containers
    if injection.minor >= PRESTOP_SLEEP:
        _delay_shutdown(containers, settings.drain, spec.get("terminationGracePeriodSeconds", DEFAULT_GRACE_PERIOD))
    own_volumes = volumes(EXTENDED_TOKEN_LIFETIME if settings.shared else TOKEN_LIFETIME)
    spec["volumes"] = [*(spec.get("volumes") or ()), *own_volumes, *([_GRPC_VOLUME] if settings.is_grpc else ())]
    injection.add_pull_secrets(spec)
    add_resources(spec, pod, injection.resources, settings.resources, injection.limit_ranges)
    return injected


def _sidecar(settings: PodSettings, injection: Injection, number: int) -> dict[str, Any]:
    """Return the proxy container for the Pod's service with this number; 0 is the first one."""
    services = [settings.service, *settings.additional_services]
    flags = [f"-service={services[number]}", f"-number={number}"] if settings.additional_services else []
    if settings.metrics_port and not number:
        flags.append(f"-metrics-path={settings.metrics_path}")
        if settings.service_metrics_port:
            flags.append(f"-service-metrics={settings.service_metrics_port}{settings.service_metrics_path}")
    container = proxy_container(injection, settings.envoy_arguments, flags)
    if settings.is_grpc:
        container["args"].append(f"-grpc-dir={GRPC_DIRECTORY}")
        container["volumeMounts"].append(_GRPC_MOUNT)
    name = f"{SIDECAR}-{number}" if number else SIDECAR
    ready = {"path": "/ready", "port": READY_PORT + number}
    # A busy proxy must not take its Pod out of service: only half a minute without a response counts.
    probe = {"httpGet": ready, "periodSeconds": 2, "timeoutSeconds": 2, "failureThreshold": 15}
    return {**container, "name": name, "readinessProbe": probe}


def _wait_container(settings: PodSettings, injection: Injection) -> dict[str, Any]:
    """Return the init container that exits once the Pod's proxies are running; the other containers start only then.

    A `postStart` hook of the proxy could not do this. Before Kubernetes 1.36, a kubelet reports the Pod's address only
    after the hook, but the proxy is configured only once the Pod has an address.
    """
    return {
        "name": WAIT,
        **injection.image_fields,
        "command": ["lictor"],
        "args": ["kubernetes", "await-proxy", f"-number={len(settings.additional_services)}"],
        "securityContext": _UNPRIVILEGED,
    }


def proxy_container(
    injection: Injection, envoy_arguments: Sequence[str] = (), flags: Sequence[str] = ()
) -> dict[str, Any]:
    """Return a container that runs Envoy; it needs `volumes()`. `flags` are those of `kubernetes proxy`."""
    servers = [
        f"-servers={injection.servers}",
        f"-http-port={injection.http_port}",
        f"-grpc-port={injection.grpc_port}",
        f"-datacenter={injection.datacenter}",
    ]
    defaults = ["-short-stats-tags"] if injection.has_short_tags else []
    container = _login_container(injection, SIDECAR, ["proxy", *servers, *defaults, *flags])
    container["resources"] = GATEWAY_RESOURCES  # A sidecar's are set later.
    if injection.ca:
        container["env"].append({"name": "CONSUL_CACERT_PEM", "value": injection.ca})
    if envoy_arguments:
        container["args"] += ["--", *envoy_arguments]
    return container


def _join_container(settings: PodSettings, injection: Injection) -> dict[str, Any]:
    """Return the init container that registers the Pod with its node's proxy, before anything else runs there."""
    return _login_container(injection, JOIN, ["join-node"])


def _login_container(injection: Injection, name: str, arguments: Sequence[str]) -> dict[str, Any]:
    """Return a container that runs a command of `lictor kubernetes` with the token of the Pod's service account."""
    login = [f"-auth-method={injection.auth_method}"] if injection.auth_method else []
    fields = {
        "POD_NAME": "metadata.name",
        "POD_NAMESPACE": "metadata.namespace",
        "POD_UID": "metadata.uid",
        "NODE_NAME": "spec.nodeName",
    }
    return {
        "name": name,
        **injection.image_fields,
        "command": ["lictor"],
        "args": ["kubernetes", *arguments, *login],
        "env": [_field_variable(*item) for item in fields.items()],
        "volumeMounts": [
            {"name": TOKEN_VOLUME, "mountPath": TOKEN_DIRECTORY, "readOnly": True},
            {"name": TEMPORARY_VOLUME, "mountPath": "/tmp"},
        ],
        "securityContext": _UNPRIVILEGED,
    }


def _field_variable(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def _list_open_ports(settings: PodSettings) -> set[int]:
    return {READY_PORT, settings.metrics_port, *settings.open_ports} - {0}


def _redirect_container(settings: PodSettings, injection: Injection, probes: Probes) -> dict[str, Any]:
    """Return the init container that redirects the Pod's connections through the proxy, or has its node do so."""
    open_ports = _list_open_ports(settings).union(path["ListenerPort"] for path in probes.exposed)
    exclusions = [
        *(f"-exclude-inbound-port={port}" for port in sorted(open_ports)),
        *(f"-exclude-outbound-port={port}" for port in settings.skipped_ports),
        *(f"-exclude-outbound-cidr={network}" for network in settings.skipped_networks),
        *(f"-exclude-uid={user}" for user in settings.skipped_users),
        *(f"-tcp-probe={port}:{target}" for port, target in probes.tcp_ports.items()),
    ]
    if injection.node_redirect:
        arguments = ["kubernetes", "await-redirect", *exclusions]
        return {**_wait_container(settings, injection), "name": WAIT_FOR_REDIRECTION, "args": arguments}
    return {
        "name": REDIRECTION,
        **injection.image_fields,
        "command": ["lictor"],
        "args": [
            "connect",
            "redirect-traffic",
            f"-proxy-uid={USER}",
            f"-proxy-inbound-port={INBOUND_PORT}",
            *exclusions,
        ],
        "securityContext": {
            "runAsUser": 0,
            "runAsGroup": 0,
            "runAsNonRoot": False,
            "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
        },
    }


def volumes(token_lifetime: int = TOKEN_LIFETIME) -> Iterator[dict[str, Any]]:
    """Yield the proxy's volumes; its token is that of the Pod's service account, and is renewed by Kubernetes."""
    token = {"serviceAccountToken": {"path": "token", "expirationSeconds": token_lifetime}}
    yield {"name": TOKEN_VOLUME, "projected": {"sources": [token]}}
    yield {"name": TEMPORARY_VOLUME, "emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}}


def _set_upstream_variables(container: dict[str, Any], settings: PodSettings) -> None:
    """Set the environment variables by which containers find their upstreams, as consul-k8s does."""
    existing = {entry.get("name") for entry in container.get("env") or ()}
    variables = []
    for upstream in settings.upstreams:
        words = upstream["DestinationName"], upstream.get("DestinationPort", "")
        name = "_".join(word for word in words if word).upper().replace("-", "_")
        if _VARIABLE.fullmatch(name) is None:
            continue  # Many versions of Kubernetes would reject the Pod.
        values = {"HOST": upstream.get("LocalBindAddress") or "127.0.0.1", "PORT": str(upstream["LocalBindPort"])}
        for suffix, value in values.items():
            variable = f"{name}_CONNECT_SERVICE_{suffix}"
            if variable not in existing:
                variables.append({"name": variable, "value": value})
    if variables:
        container["env"] = [*(container.get("env") or ()), *variables]


def _add_grpc_directory(container: dict[str, Any]) -> None:
    """Give a container the bootstrap file of gRPC, in place of any that it names, such as Istio's."""
    from mesh.proxyless.bootstrap import EXPERIMENTS, program_environment

    own = {entry.get("name"): entry.get("value", "") for entry in container.get("env") or ()}
    variables = program_environment(GRPC_DIRECTORY, own.get(EXPERIMENTS))
    others = [entry for entry in container.get("env") or () if entry.get("name") not in variables]
    container["env"] = [*({"name": name, "value": value} for name, value in variables.items()), *others]
    container["volumeMounts"] = [*(container.get("volumeMounts") or ()), {**_GRPC_MOUNT, "readOnly": True}]


def _delay_shutdown(containers: list[dict[str, Any]], seconds: int, grace: int) -> None:
    """Keep containers serving for a while after the Pod starts terminating, so that callers have time to notice."""
    seconds = min(seconds, grace - 1)
    for container in containers:
        lifecycle = container.get("lifecycle") or {}
        if seconds > 0 and "preStop" not in lifecycle and not container["name"].startswith(SIDECAR):
            container["lifecycle"] = {**lifecycle, "preStop": {"sleep": {"seconds": seconds}}}


def json_patch(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the changes of a Pod as a JSON patch."""
    operations = []
    for part in ("metadata", "spec"):
        old, new = before.get(part), after[part]
        if old is None:
            operations.append({"op": "add", "path": f"/{part}", "value": new})
            continue
        for name, value in new.items():
            if name not in old:
                operations.append({"op": "add", "path": f"/{part}/{name}", "value": value})
            elif old[name] != value:
                operations.append({"op": "replace", "path": f"/{part}/{name}", "value": value})
    return operations
