"""Decides whose proxy a Pod gets, and turns another mesh's switches and settings into lictor's. Pure.

The result is written into the Pod at its injection, so that nothing else needs to know other meshes.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.annotation_names import GRPC_AGENT, INJECT, PREFIX, PROXY, STATUS, TEMPLATES, TRANSPARENT
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.other_meshes import switches
from kubernetes_controller.other_meshes.annotations import IDENTITY_PORTS, translate_annotations
from kubernetes_controller.other_meshes.switches import AMBIENT, ISTIO, LINKERD, OFF, Switch
from mesh.services.labels import DEFAULTS, REQUIRES_IDENTITY
from model.go.booleans import BOOLEANS

_AMBIENT_STATUS = "ambient.istio.io/redirection"
_WORDS_FOR_OFF = ("", "false", "no", "n", "off", "disabled", "disable")
_SCRAPE = "prometheus.io/"
UNMERGED_METRICS = f'its own metrics are not merged with those of its proxy without {_SCRAPE}scrape: "true"'


class Replacement(NamedTuple):
    """The meshes that lictor replaces, those that still inject proxies, and the name of the entry with defaults."""

    meshes: Collection[str] = ()
    running: Collection[str] = ()
    entry: str = ""

    @property
    def gateway_classes(self) -> tuple[str, ...]:
        """The classes whose Gateways lictor runs in place of a mesh that is gone."""
        return (ISTIO,) if ISTIO in self.meshes and ISTIO not in self.running else ()


class InjectionDecision(NamedTuple):
    """Whether a Pod gets lictor's proxy; `switch` asks for one, and `reason` says why it is not followed."""

    injects: bool
    switch: Switch | None = None
    reason: str = ""


def other_proxy(pod: Pod) -> str:
    """Return the mesh whose proxy a Pod has, in a container or on its node; "" if there is none."""
    if pod.metadata.annotations.get(_AMBIENT_STATUS) == "enabled":
        return ISTIO
    return switches.mesh_of_proxy(item.name for item in (*pod.spec.containers, *pod.spec.init_containers))


def find_second_proxy(pod: Pod) -> str:
    """Return why a Pod with lictor's proxy is refused: a later webhook has added that of another mesh. Else ""."""
    mesh = other_proxy(pod) if STATUS in pod.metadata.annotations else ""
    return mesh and f"the Pod would have proxies of both lictor and {mesh.title()}: remove the switch of one of them"


def find_unclear_switch(metadata: Mapping[str, Any]) -> str:
    """Return why a Pod without a proxy is refused: its switch is no Boolean, and may be meant to be on. Else ""."""
    annotations = metadata.get("annotations") or {}
    value = annotations.get(INJECT, "").strip()
    if STATUS in annotations or value in BOOLEANS or value.lower() in _WORDS_FOR_OFF:
        return ""
    return f"the annotation {INJECT} must be true or false, not {value[:64]!r}"


def decide(pod: Pod, namespace: Metadata, replacement: Replacement, inject_all: bool = False) -> InjectionDecision:
    """Decide about a Pod. Its own switches come before its namespace's, and at each level lictor's come first."""
    found = switches.find_switches(pod.metadata, namespace)
    honoured = [switch for switch in found if switch.mesh in replacement.meshes]
    asking = next((switch for switch in (*honoured, *found) if switch.mode != OFF), None)
    on_pod = BOOLEANS.get(pod.metadata.annotations.get(INJECT, "").strip())
    on_namespace = BOOLEANS.get(namespace.labels.get(INJECT, ""))
    is_off = bool(honoured) and all(switch.mode == OFF for switch in honoured)
    if on_pod is not None:
        injects = on_pod
    elif is_off and any(switch.is_on_pod for switch in honoured):
        injects = False
    elif on_namespace is not None:
        injects = on_namespace
    elif asking in honoured and asking is not None:
        injects = asking.mesh not in replacement.running
    else:
        injects = inject_all and not is_off
    if mesh := other_proxy(pod):
        is_wanted = injects or (asking in honoured and False not in (on_pod, on_namespace))
        return InjectionDecision(False, asking, _describe_other_proxy(pod, mesh) if is_wanted else "")
    if injects and pod.spec.os is not None and pod.spec.os.name == "windows":
        return InjectionDecision(False, asking, "it runs on Windows, for which lictor has no proxy")
    if pod.spec.host_network or injects or asking is None or False in (on_pod, on_namespace):
        return InjectionDecision(injects and not pod.spec.host_network, asking)
    if asking not in honoured:
        return InjectionDecision(
            False, asking, f"{asking} has no effect unless lictor is installed with -replace={asking.mesh}"
        )
    if asking.mesh in replacement.running:
        hint = f"while it injects proxies, give the namespace the label {INJECT}=true to move it"
        return InjectionDecision(False, asking, f"{asking} is left to {asking.mesh.title()}: {hint}")
    return InjectionDecision(False, asking)


def is_gateway(pod: Pod) -> bool:
    """Return whether a Pod is an injected gateway of Istio."""
    return pod.metadata.annotations.get(TEMPLATES) == "gateway"


def asks_for_grpc(pod: Pod) -> bool:
    """Return whether a Pod is to be in the mesh by gRPC's own xDS, without a proxy."""
    return GRPC_AGENT in map(str.strip, pod.metadata.annotations.get(TEMPLATES, "").split(","))


def _describe_other_proxy(pod: Pod, mesh: str) -> str:
    if is_gateway(pod):
        return "it is a gateway of Istio, and lictor runs its own in its place: this Deployment is not needed"
    return f"it has a proxy of {mesh.title()}, and gets none of lictor while it has that"


def translate_settings(pod: Pod, namespace: Metadata, meshes: Collection[str]) -> tuple[dict[str, str], list[str]]:
    """Return lictor's annotations for those of the replaced meshes, and what has no effect."""
    result: dict[str, str] = {}
    problems: list[str] = []
    for mesh in meshes:
        inherited = namespace.annotations if mesh == LINKERD else {}
        annotations, ignored = translate_annotations(mesh, {**inherited, **pod.metadata.annotations})
        result |= annotations
        problems += ignored
    return result, problems


def prepare_pod(
    raw: Mapping[str, Any], namespace: Metadata, replacement: Replacement, inject_all: bool, proxies: str
) -> tuple[Mapping[str, Any] | None, list[str]]:
    """Return a Pod with lictor's annotations, None if it gets no proxy; and warnings.

    `inject_all` and `proxies` are the installation's defaults. Raises msgspec.ValidationError for an invalid Pod.
    """
    pod = msgspec.convert({"metadata": {}, **raw}, Pod)
    decision = decide(pod, namespace, replacement, inject_all)
    if not decision.injects or STATUS in pod.metadata.annotations:
        return None, [decision.reason] if decision.reason else []
    metadata = raw.get("metadata") or {}
    annotations, labels = dict(metadata.get("annotations") or {}), dict(pod.metadata.labels)
    for switch in switches.find_switches(pod.metadata, namespace):  # Keep these meshes away from the Pod.
        if switch.mesh == LINKERD:
            annotations[switches.LINKERD_INJECT] = "disabled"
        elif switch.mode == AMBIENT:
            labels.setdefault(switches.ISTIO_MODE, "none")  # A selector may depend on the Pod's own label.
    warnings: list[str] = []
    if replacement.meshes:
        translated, warnings = translate_settings(pod, namespace, replacement.meshes)
        if TRANSPARENT not in namespace.labels:
            translated[TRANSPARENT] = "true"  # Otherwise callers would get past its policies.
        if decision.switch is not None and decision.switch.mode == AMBIENT and PROXY not in namespace.labels:
            translated[PROXY] = "node"
        elif ISTIO in replacement.meshes and proxies != "node" and not asks_for_grpc(pod):
            translated |= _merge_metrics(annotations, warnings)
        annotations = {**translated, **annotations, INJECT: "true"}
        labels[DEFAULTS] = replacement.entry
        if LINKERD in replacement.meshes and {**namespace.annotations, **annotations}.get(IDENTITY_PORTS):
            labels[REQUIRES_IDENTITY] = "true"
    return {**raw, "metadata": {**metadata, "annotations": annotations, "labels": labels}}, warnings


def has_unmerged_metrics(annotations: Mapping[str, str]) -> bool:
    """Return whether Istio would merge a Pod's metrics with its proxy's, and lictor does not.

    No policy guards the merged metrics. So a port or a path is not enough: the Pod has to ask, with the exact word.
    """
    scrape = annotations.get(f"{_SCRAPE}scrape")
    if scrape == "true" or not _may_merge_metrics(annotations):
        return False
    if scrape is None:
        return f"{_SCRAPE}port" in annotations or f"{_SCRAPE}path" in annotations
    return BOOLEANS.get(scrape, False)


def _may_merge_metrics(annotations: Mapping[str, str]) -> bool:
    is_refused = annotations.get("prometheus.istio.io/merge-metrics") == "false"
    return not is_refused and f"{PREFIX}enable-metrics" not in annotations


def _merge_metrics(annotations: dict[str, str], warnings: list[str]) -> dict[str, str]:
    """Return the annotations that serve a Pod's own metrics with its proxy's, as Istio does; removes the Pod's."""
    if not _may_merge_metrics(annotations):
        return {}
    result = {f"{PREFIX}enable-metrics": "true"}
    if has_unmerged_metrics(annotations):
        warnings.append(UNMERGED_METRICS)
        for name in ("scrape", "port", "path"):  # Otherwise Prometheus would not find the proxy's either.
            annotations.pop(_SCRAPE + name, None)
    elif annotations.get(f"{_SCRAPE}scrape") == "true":
        del annotations[f"{_SCRAPE}scrape"]
        result[f"{PREFIX}enable-metrics-merging"] = "true"
        for name in ("port", "path"):
            if value := annotations.pop(_SCRAPE + name, ""):
                result[f"{PREFIX}service-metrics-{name}"] = value
    return result
