"""Parses Pod annotations, in the format of consul-k8s.

An invalid annotation is ignored and reported as an event on the Pod: a Pod must not fail to start because of it.
Annotations grant no permissions; those come from the service account.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qsl

import msgspec

from kubernetes_controller.annotation_names import GRPC_AGENT, GRPC_STATUS, META, PREFIX, PROXY, STATUS
from kubernetes_controller.client.objects import Pod
from kubernetes_controller.other_meshes.takeover import asks_for_grpc
from kubernetes_controller.pods.resources import RESOURCES, parse_amount
from mesh.services.metadata import metadata_problem
from mesh.services.ports import MAX_PORTS, is_port_name
from model.go.booleans import BOOLEANS
from model.namespaces import is_valid_name

MAX_UPSTREAMS = 500
MAX_SERVICES = 16
"""Maximum number of services per Pod."""

_MANAGED_ANNOTATIONS = (
    "connect-inject-status",
    "connect-inject-managed-by",
    "transparent-proxy-status",
    "consul-k8s-version",
)
_UNSUPPORTED_ANNOTATIONS = (
    "connect-inject-mount-volume",
    "connect-service-default-port",
    "consul-namespace",
    "merged-metrics-port",
    "use-proxy-health-check",
)

_TARGET_FIELDS = (
    "DestinationType",
    "DestinationName",
    "DestinationNamespace",
    "DestinationPeer",
    "Datacenter",
    "DestinationPort",
)
"""The fields that identify an upstream."""

_SIDECAR_ONLY = (
    "envoy-extra-args",
    "consul-envoy-proxy-concurrency",
    "enable-metrics-merging",
)
"""Annotations that only apply to a sidecar Envoy."""

T = TypeVar("T")


class Defaults(msgspec.Struct, frozen=True):
    """The defaults for Pods without annotations."""

    inject: bool = False
    proxies: str = "pod"
    """The proxy mode: `pod`, `node`, or `both`, in which Pods get a sidecar unless they specify otherwise."""
    transparent: bool = False
    metrics: bool = False
    drain: int = 5


class PodSettings(msgspec.Struct, frozen=True):
    """The proxy and catalog settings from a Pod's annotations."""

    inject: bool = False
    service: str = ""
    """Its name in the mesh; "" means the name of its Kubernetes Service."""
    kubernetes_service: str = ""
    """The only Kubernetes Service to use for this Pod; "" means all."""
    port: int = 0
    ports: tuple[int, ...] = ()
    """All its mesh ports, if an annotation lists them; otherwise the ports of its Kubernetes Service are used."""
    additional_services: dict[str, int] = {}
    """Additional services that the Pod provides, with their ports; each has its own proxy."""
    shared: bool = False
    """Whether it uses its node's proxy."""
    is_grpc: bool = False
    """Whether it is a gRPC program without a proxy."""
    upstreams: tuple[dict[str, Any], ...] = ()
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    transparent: bool = False
    open_ports: tuple[int, ...] = ()
    skipped_ports: tuple[int, ...] = ()
    skipped_networks: tuple[str, ...] = ()
    skipped_users: tuple[int, ...] = ()
    rewrite_probes: bool = True
    proxy_settings: dict[str, Any] = {}
    metrics_port: int = 0
    metrics_path: str = "/metrics"
    service_metrics_port: int = 0
    """The port of the Pod's own metrics, which the proxy appends to its own; 0 disables merging."""
    service_metrics_path: str = "/metrics"
    drain: int = 5
    """Seconds that a terminating Pod keeps serving, so that all callers are updated first."""
    envoy_arguments: tuple[str, ...] = ()
    resources: dict[str, int] = {}
    """The millicores and bytes that override the defaults, by keys such as `limits.cpu`."""
    problems: tuple[str, ...] = ()


class _InvalidValue(ValueError):
    """The reason why a value is invalid."""


def parse_annotations(
    pod: Pod, defaults: Defaults = Defaults(), namespace_labels: Mapping[str, str] | None = None
) -> PodSettings:
    """Parse the annotations of a Pod; its namespace's labels supply defaults for some."""
    return _Parser(pod, namespace_labels or {}).parse(defaults)


class _Parser:
    def __init__(self, pod: Pod, labels: Mapping[str, str]) -> None:
        self._pod = pod
        self._labels = labels
        annotations = pod.metadata.annotations
        self._unread = {key.removeprefix(PREFIX): value for key, value in annotations.items() if key.startswith(PREFIX)}
        self._problems: list[str] = []

    def parse(self, defaults: Defaults) -> PodSettings:
        pop, flag = self._pop, self._pop_flag
        additional = self._additional_services()
        metrics = flag("enable-metrics", defaults.metrics)
        metrics_port = pop("prometheus-scrape-port", self._parse_port, 20200)
        has_several = "," in self._unread.get("connect-service", "")
        transparent = flag("transparent-proxy", defaults.transparent)
        shared = self._uses_node_proxy(defaults.proxies, bool(additional), transparent)
        if additional and transparent:
            self._problems.append(f"{PREFIX}transparent-proxy: not supported for a Pod with several services")
        no_ports: tuple[int, ...] = ()
        ports = pop("connect-service-port", self._parse_ports, no_ports)
        port = ports[0] if ports else self._first_port()
        merged = flag("enable-metrics-merging", False)
        service_metrics = pop("service-metrics-port", self._parse_port, port)
        settings = PodSettings(
            inject=flag("connect-inject", defaults.inject),
            additional_services=additional,
            shared=shared,
            service=pop("connect-service", _parse_service, ""),
            kubernetes_service=pop("kubernetes-service", str, ""),
            port=port,
            ports=() if has_several else ports,
            upstreams=self._upstreams(),
            tags=pop("service-tags", split_tags, ()),
            meta=self._meta(),
            transparent=transparent and not additional,
            open_ports=pop("transparent-proxy-exclude-inbound-ports", _parse_port_list, ()),
            skipped_ports=pop("transparent-proxy-exclude-outbound-ports", _parse_port_list, ()),
            skipped_networks=pop("transparent-proxy-exclude-outbound-cidrs", _parse_networks, ()),
            skipped_users=pop("transparent-proxy-exclude-uids", _parse_users, ()),
            rewrite_probes=flag("transparent-proxy-overwrite-probes", True),
            proxy_settings=pop("proxy-config-map", _parse_object, {}),
            metrics_port=metrics_port if metrics else 0,
            metrics_path=pop("prometheus-scrape-path", _parse_path, "/metrics"),
            service_metrics_port=service_metrics if metrics and merged else 0,
            service_metrics_path=pop("service-metrics-path", _parse_path, "/metrics"),
            drain=pop("sidecar-proxy-lifecycle-shutdown-grace-period-seconds", _parse_seconds, defaults.drain),
            envoy_arguments=self._envoy_arguments(),
            resources=self._resources(),
        )
        annotations = self._pod.metadata.annotations
        if GRPC_STATUS in annotations if STATUS in annotations else asks_for_grpc(self._pod):
            settings = self._without_proxy(settings)
        for name in self._unread:
            if name in _UNSUPPORTED_ANNOTATIONS:
                self._problems.append(f"{PREFIX}{name} has no effect")
            elif name not in _MANAGED_ANNOTATIONS and not name.startswith(
                ("sidecar-proxy-lifecycle-", "enable-sidecar-proxy-")
            ):
                self._problems.append(f"{PREFIX}{name} is unknown")
        return msgspec.structs.replace(settings, problems=tuple(self._problems[:20]))

    def _without_proxy(self, settings: PodSettings) -> PodSettings:
        self._problems += (
            f"{PREFIX}{name} has no effect, as {GRPC_AGENT} runs no proxy"
            for name in (*_SIDECAR_ONLY, "connect-service-upstreams", "proxy-config-map", "enable-metrics")
            if PREFIX + name in self._pod.metadata.annotations
        )
        return msgspec.structs.replace(
            settings,
            is_grpc=True,
            shared=False,
            transparent=False,
            additional_services={},
            upstreams=(),
            metrics_port=0,
            envoy_arguments=(),
        )

    def _pop(self, name: str, parse: Callable[[str], T], default: T) -> T:
        text = self._unread.pop(name, "").strip()
        if not text:
            return default
        try:
            return parse(text)
        except ValueError as error:
            self._problems.append(f"{PREFIX}{name}: {error}")
            return default

    def _pop_flag(self, name: str, default: bool) -> bool:
        label = BOOLEANS.get(self._labels.get(PREFIX + name, ""), default)
        return self._pop(name, _parse_bool, label)

    def _uses_node_proxy(self, proxies: str, has_several: bool, transparent: bool) -> bool:
        """Return whether the Pod uses the proxy of its node."""
        annotation = self._pod.metadata.annotations.get(PROXY) or self._labels.get(PROXY, "")
        mode = annotation or ("node" if proxies == "node" else "pod")
        if mode not in ("pod", "node"):
            self._problems.append(f"{PROXY}: must be pod or node, not {annotation[:64]!r}")
        if mode != "node":
            return False
        if proxies == "pod":
            self._problems.append(f"{PROXY}: this cluster has no node proxies: install it with -proxies=both")
            return False
        reason = "a Pod with several services has its own proxies" if has_several else ""
        if transparent and self._pod.spec.host_users is False:
            # The node's proxy is recognized by its user ID. Here that would map to `nobody`, and its connections would
            # loop back to it.
            reason = "a Pod with hostUsers: false and a transparent proxy has one of its own"
        if reason:
            if annotation:
                self._problems.append(f"{PROXY}: {reason}")
            return False
        for name in _SIDECAR_ONLY:
            if self._unread.pop(name, ""):
                self._problems.append(f"{PREFIX}{name} has no effect on a node proxy")
        return True

    def _additional_services(self) -> dict[str, int]:
        """Return the services after the first one with their ports, if the annotations name several."""
        names, ports = (_split(self._unread.get(name, "")) for name in ("connect-service", "connect-service-port"))
        if len(names) < 2:
            return {}
        try:
            if len(names) != len(ports) or len(set(names)) != len(names):
                raise _InvalidValue(f"{len(names)} services need one port each, and distinct names")
            if len(names) > MAX_SERVICES:
                raise _InvalidValue(f"has more than {MAX_SERVICES} services")
            services = [(_parse_service(name), self._parse_port(port)) for name, port in zip(names, ports, strict=True)]
            return dict(services[1:])
        except ValueError as error:
            self._problems.append(f"{PREFIX}connect-service: {error}; only the first one counts")
            return {}

    def _parse_port(self, text: str) -> int:
        port = self._pod.resolve_port(text)
        if not port:
            raise _InvalidValue(f"{text[:64]!r} is neither a port nor the name of one of the Pod's ports")
        return port

    def _parse_ports(self, text: str) -> tuple[int, ...]:
        if len(parts := _split(text)) > MAX_PORTS:
            raise _InvalidValue(f"has more than {MAX_PORTS} ports")
        return tuple(dict.fromkeys(map(self._parse_port, parts)))

    def _first_port(self) -> int:
        return next((port.container_port for container in self._pod.spec.containers for port in container.ports), 0)

    def _meta(self) -> dict[str, str]:
        meta = {}
        for name in [name for name in self._unread if name.startswith(META)]:
            value = self._unread.pop(name)
            value = self._pod.metadata.name if value == "$POD_NAME" else value
            if problem := metadata_problem({name.removeprefix(META): value}):
                self._problems.append(f"{PREFIX}{name}: {problem[:200]}")
            else:
                meta[name.removeprefix(META)] = value
        return meta

    def _envoy_arguments(self) -> tuple[str, ...]:
        words: list[str] = self._pop("envoy-extra-args", lambda text: text.split(), [])
        threads = self._pop("consul-envoy-proxy-concurrency", _parse_seconds, 0)
        return (*words, "--concurrency", str(threads)) if threads else tuple(words)

    def _resources(self) -> dict[str, int]:
        resources: dict[str, int] = {}
        for bound in ("limit", "request"):
            for resource in RESOURCES:
                amount = self._pop(f"sidecar-proxy-{resource}-{bound}", partial(parse_amount, resource), None)
                if amount is not None:
                    resources[f"{bound}s.{resource}"] = amount
        return resources

    def _upstreams(self) -> tuple[dict[str, Any], ...]:
        """Parse each upstream separately: an invalid one does not affect the others."""
        upstreams: list[dict[str, Any]] = []
        taken: set[Any] = set()
        for text in self._unread.pop("connect-service-upstreams", "").replace("\n", ",").split(","):
            if not text.strip():
                continue
            try:
                if len(upstreams) == MAX_UPSTREAMS:
                    raise _InvalidValue(f"has more than {MAX_UPSTREAMS}")
                upstream = self._parse_upstream(text.strip())
                # The catalog rejects a proxy with a duplicate target or address.
                target = tuple(upstream.get(key) for key in _TARGET_FIELDS)
                address = upstream.get("LocalBindAddress") or "127.0.0.1", upstream["LocalBindPort"]
                if not taken.isdisjoint((target, address)):
                    raise _InvalidValue("another upstream has the same port, or the same destination")
                taken |= {target, address}
                upstreams.append(upstream)
            except ValueError as error:
                self._problems.append(f"{PREFIX}connect-service-upstreams: {text.strip()[:200]!r}: {error}")
        return tuple(upstreams)

    def _parse_upstream(self, text: str) -> dict[str, Any]:
        """Parse `name[.namespace]:port[:dc]`, `prepared_query:name:port`, `name.svc[.place.ns|peer|dc]:port`."""
        first, _, remaining = text.partition(":")
        if first == "prepared_query":
            name, _, port = remaining.rpartition(":")
            if not name.strip():
                raise _InvalidValue("must be prepared_query:NAME:PORT")
            return self._with_bind_port({"DestinationType": "prepared_query", "DestinationName": name.strip()}, port)
        port, mark, options = remaining.partition("?" if "?" in remaining.partition(":")[0] else ":")
        options = f"?{options}" if mark == "?" else options
        name, *labels = first.split(".")
        upstream: dict[str, Any] = {"DestinationType": "service", "DestinationName": _parse_service(name.strip())}
        if labels[:1] == ["svc"]:
            upstream |= _parse_location(labels[1:])
        elif labels:
            upstream |= _parse_location([labels[0], "ns", *(word for label in labels[1:] for word in (label, "ap"))])
        return self._with_bind_port(upstream | _parse_options(options), port)

    def _with_bind_port(self, upstream: dict[str, Any], text: str) -> dict[str, Any]:
        port = self._pod.resolve_port(text.strip())
        if not port:
            raise _InvalidValue(f"{text.strip()!r} is not a port; it must end in :PORT")
        return {**upstream, "LocalBindPort": port}


def _parse_location(labels: list[str]) -> dict[str, str]:
    """Parse the location of a service from pairs of a name and its kind."""
    location = {}
    names = {"peer": "DestinationPeer", "dc": "Datacenter"}
    for value, kind in zip(labels[::2], labels[1::2], strict=False):
        if kind in names:
            location[names[kind]] = value
        elif kind == "ns" and is_valid_name(value):
            location["DestinationNamespace"] = value
        elif (value, kind) != ("default", "ap"):
            raise _InvalidValue(f"{value}.{kind} is not a location: use NAME.ns, NAME.peer or NAME.dc")
    if len(labels) % 2:
        raise _InvalidValue(f"{labels[-1]!r} needs a suffix: ns, peer or dc")
    return location


def _parse_options(text: str) -> dict[str, Any]:
    """Parse what follows the port: a datacenter, options as in a URL, or both."""
    if not text:
        return {}
    datacenter, _, query = text.partition("?") if "?" in text or "=" not in text else ("", "", text)
    options: dict[str, Any] = {"Datacenter": datacenter.strip()} if datacenter.strip() else {}
    for key, value in parse_qsl(query):
        if key == "local_bind_address":
            options["LocalBindAddress"] = value
        elif key == "mesh_gateway_mode":
            options["MeshGateway"] = {"Mode": value}
        elif key == "destination_port":
            if not is_port_name(value):
                raise _InvalidValue(f"destination_port {value[:64]!r} is not the name of a port")
            options["DestinationPort"] = value
        else:
            raise _InvalidValue(f"there is no option {key!r}")
    return options


def _parse_service(text: str) -> str:
    name = text.partition(",")[0].strip()
    if (
        not name
        or len(name) > 128
        or not all(character.isalnum() or character in "-_" for character in name)
        or not name.isascii()
    ):
        raise _InvalidValue(f"{name[:128]!r} is not the name of a service")
    return name


def _parse_bool(text: str) -> bool:
    if text not in BOOLEANS:
        raise _InvalidValue(f"must be true or false, not {text[:64]!r}")
    return BOOLEANS[text]


def split_tags(text: str) -> tuple[str, ...]:
    r"""Tags between commas; `\,` is a comma in a tag."""
    parts = text.replace("\\,", "\0").split(",")
    return tuple(part.strip().replace("\0", ",") for part in parts if part.strip())


def _parse_number(text: str, minimum: int, maximum: int, expected: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 12 and minimum <= int(text) <= maximum):
        raise _InvalidValue(f"{text[:64]!r} is not {expected}")
    return int(text)


def _parse_seconds(text: str) -> int:
    return _parse_number(text, 0, 3600, "a number from 0 to 3600")


def _split(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]


def _parse_port_list(text: str) -> tuple[int, ...]:
    return tuple(_parse_number(part, 1, 65535, "a port") for part in _split(text))


def _parse_users(text: str) -> tuple[int, ...]:
    return tuple(_parse_number(part, 0, (1 << 32) - 2, "a numeric user ID") for part in _split(text))


def _parse_path(text: str) -> str:
    if not text.startswith("/") or not text.isascii() or not text.isprintable() or " " in text or len(text) > 512:
        raise _InvalidValue(f"{text[:64]!r} is not a path such as /metrics")
    return text


def _parse_networks(text: str) -> tuple[str, ...]:
    from mesh.redirection import parse_network

    return tuple(str(parse_network(part)) for part in _split(text))


def _parse_object(text: str) -> dict[str, Any]:
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        value = None
    if not isinstance(value, dict):
        raise _InvalidValue("is not a JSON object")
    return value
