"""Translates the annotations with which Istio and Linkerd configure a Pod's proxy into lictor's. Pure."""

import ipaddress
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping

import yaml

from kubernetes_controller.annotation_names import GRPC_AGENT, PREFIX, TEMPLATES
from kubernetes_controller.other_meshes.switches import ISTIO, ISTIO_INJECT, LINKERD
from model.go.durations import parse_duration

MAX_PORTS = 256
"""Maximum number of ports in ranges; each becomes a rule of the Pod's firewall."""
MAX_NETWORKS = 32
MAX_TEXT = 8192
IDENTITY_PORTS = "config.linkerd.io/proxy-require-identity-inbound-ports"
_DRAIN = "sidecar-proxy-lifecycle-shutdown-grace-period-seconds"
_EXCLUDE = "transparent-proxy-exclude-"
_PREFIXES = {
    ISTIO: ("sidecar.istio.io/", "traffic.sidecar.istio.io/", "proxy.istio.io/", "inject.istio.io/"),
    LINKERD: ("config.linkerd.io/", "config.alpha.linkerd.io/", "config.beta.linkerd.io/"),
}
_Result = Iterable[tuple[str, str]]
"""lictor's annotations without their prefix; under the name "", the parts that have no effect."""


def _same_as(name: str) -> Callable[[str], _Result]:
    return lambda text: [(name, text)]


def _only(*values: str) -> Callable[[str], _Result]:
    """Return the translation of an annotation for which lictor behaves as `values` say."""
    return lambda text: [] if text in values else [("", f"has no effect: it is always {values[0]}")]


def _nothing(text: str) -> _Result:
    return []


def _ports(name: str) -> Callable[[str], _Result]:
    def translate(text: str) -> _Result:
        ports: list[int] = []
        for part in filter(None, map(str.strip, text.split(","))):
            match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", part)
            if match is None:
                raise ValueError(f"{part[:64]!r} is not a port")
            ports += range(int(match[1]), int(match[2] or match[1]) + 1)
            if len(ports) > MAX_PORTS:
                raise ValueError(f"has more than {MAX_PORTS} ports")
        return [(name, ",".join(map(str, ports)))]

    return translate


def _all_networks_but(text: str) -> _Result:
    if text == "*":
        return []
    included = [ipaddress.ip_network(part.strip(), strict=False) for part in text.split(",") if part.strip()]
    if len(included) > MAX_NETWORKS:
        raise ValueError(f"has more than {MAX_NETWORKS} networks")
    remaining = [*_without(ipaddress.ip_network("0.0.0.0/0"), included)]
    remaining += _without(ipaddress.ip_network("::/0"), included)
    return [(f"{_EXCLUDE}outbound-cidrs", ",".join(map(str, remaining)))]


_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _without(network: _Network, others: list[_Network]) -> Iterator[_Network]:
    """Yield the parts of a network that are in none of `others`."""
    overlapping = [other for other in others if other.version == network.version and other.overlaps(network)]
    if not overlapping:
        yield network
    elif all(other.prefixlen > network.prefixlen for other in overlapping):
        for half in network.subnets():
            yield from _without(half, overlapping)


def _envoy_flag(flag: str) -> Callable[[str], _Result]:
    def translate(text: str) -> _Result:
        if re.fullmatch(r"[a-z0-9_:,]+", text) is None:
            raise ValueError(f"{text[:64]!r} is not a log level")
        return [("envoy-extra-args", f"{flag} {text}")]

    return translate


def _proxy_config(text: str) -> Iterator[tuple[str, str]]:
    try:
        config = yaml.safe_load(text)
    except (yaml.YAMLError, RecursionError):
        config = None
    if not isinstance(config, dict):
        raise ValueError("is not a YAML object")
    for name, value in config.items():
        if name == "concurrency" and isinstance(value, int):
            yield "consul-envoy-proxy-concurrency", str(value)
        elif name == "terminationDrainDuration" and isinstance(value, str):
            yield _DRAIN, str(math.ceil(parse_duration(value) / 1e9))
        elif name != "holdApplicationUntilProxyStarts":  # It always is held.
            yield "", f"{str(name)[:64]} has no effect"


_TRANSLATIONS: dict[str, Callable[[str], _Result]] = {
    ISTIO_INJECT: _nothing,
    TEMPLATES: lambda text: [] if text == GRPC_AGENT else [("", f"has no effect other than {GRPC_AGENT}")],
    "proxy.istio.io/config": _proxy_config,
    "sidecar.istio.io/componentLogLevel": _envoy_flag("--component-log-level"),
    "sidecar.istio.io/interceptionMode": _only("REDIRECT"),
    "sidecar.istio.io/logLevel": _envoy_flag("--log-level"),
    "sidecar.istio.io/nativeSidecar": _only("true"),
    "sidecar.istio.io/proxyCPU": _same_as("sidecar-proxy-cpu-request"),
    "sidecar.istio.io/proxyCPULimit": _same_as("sidecar-proxy-cpu-limit"),
    "sidecar.istio.io/proxyMemory": _same_as("sidecar-proxy-memory-request"),
    "sidecar.istio.io/proxyMemoryLimit": _same_as("sidecar-proxy-memory-limit"),
    "sidecar.istio.io/rewriteAppHTTPProbers": _same_as("transparent-proxy-overwrite-probes"),
    "traffic.sidecar.istio.io/excludeInboundPorts": _ports(f"{_EXCLUDE}inbound-ports"),
    "traffic.sidecar.istio.io/excludeOutboundIPRanges": _same_as(f"{_EXCLUDE}outbound-cidrs"),
    "traffic.sidecar.istio.io/excludeOutboundPorts": _ports(f"{_EXCLUDE}outbound-ports"),
    "traffic.sidecar.istio.io/includeInboundPorts": _only("*"),
    "traffic.sidecar.istio.io/includeOutboundIPRanges": _all_networks_but,
    "config.alpha.linkerd.io/proxy-enable-native-sidecar": _only("true"),
    "config.alpha.linkerd.io/proxy-wait-before-exit-seconds": _same_as(_DRAIN),
    "config.beta.linkerd.io/proxy-enable-native-sidecar": _only("true"),
    "config.linkerd.io/default-inbound-policy": _nothing,  # It is translated with the documents, as is the next.
    "config.linkerd.io/opaque-ports": _nothing,
    "config.linkerd.io/proxy-await": _only("enabled"),
    "config.linkerd.io/proxy-cpu-limit": _same_as("sidecar-proxy-cpu-limit"),
    "config.linkerd.io/proxy-cpu-request": _same_as("sidecar-proxy-cpu-request"),
    "config.linkerd.io/proxy-memory-limit": _same_as("sidecar-proxy-memory-limit"),
    "config.linkerd.io/proxy-memory-request": _same_as("sidecar-proxy-memory-request"),
    IDENTITY_PORTS: lambda text: [("", "requires mutual TLS at all ports of the Pod")] if text else [],
    "config.linkerd.io/skip-inbound-ports": _ports(f"{_EXCLUDE}inbound-ports"),
    "config.linkerd.io/skip-outbound-ports": _ports(f"{_EXCLUDE}outbound-ports"),
    "config.linkerd.io/skip-subnets": _same_as(f"{_EXCLUDE}outbound-cidrs"),
}


def translate_annotations(mesh: str, annotations: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return lictor's annotations for those of a mesh, and what has no effect."""
    result: dict[str, str] = {}
    problems: list[str] = []
    for key, text in annotations.items():
        if not key.startswith(_PREFIXES[mesh]):
            continue
        try:
            if len(text) > MAX_TEXT:
                raise ValueError(f"has more than {MAX_TEXT} characters")
            pairs = list(_TRANSLATIONS[key](text.strip())) if key in _TRANSLATIONS else [("", "has no effect")]
        except ValueError as error:
            pairs = [("", f"is ignored: {error}")]
        for name, value in pairs:
            if not name:
                problems.append(f"{key} {value}")
            elif value:
                separator = " " if name == "envoy-extra-args" else ","
                result[PREFIX + name] = separator.join(filter(None, (result.get(PREFIX + name), value)))
    return result, problems
