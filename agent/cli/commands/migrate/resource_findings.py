"""Finds the autoscalers, quotas and LimitRanges that the resources of lictor's containers would affect. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from agent.cli.commands.migrate.findings import DIFFERS, MUST, UNKNOWN, Finding
from kubernetes_controller.client.objects import LimitRangeItem, LimitRangeSpec, Metadata, Pod
from kubernetes_controller.other_meshes.switches import MESHES
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.container_names import SIDECAR, is_injected
from kubernetes_controller.pods.injection import Injection, admit
from kubernetes_controller.pods.resources import DEFAULT_RESOURCES, RESOURCES, format_amount, parse_amount, pod_amounts

_Object = Mapping[str, Any]
_ADVICE = "Change it, or the proxies' resources: by annotations, or with -proxy-resource."


class Workload(NamedTuple):
    """The Pods of one Deployment or the like; `raw` is their template."""

    subject: str
    raw: _Object
    pod: Pod
    namespace: Metadata
    replicas: int


def check_resources(objects: Sequence[tuple[_Object, Metadata]], workloads: Sequence[Workload]) -> Iterator[Finding]:
    """Check the objects of each namespace against its workloads that get a proxy."""
    local: dict[str, list[_Object]] = {}
    for item, about in objects:
        local.setdefault(about.namespace or "default", []).append(item)
    meshed: dict[str, list[Workload]] = {}
    for workload in workloads:
        meshed.setdefault(workload.namespace.name, []).append(workload)
    for name in sorted(meshed):
        yield from _check_namespace(local[name], meshed[name])


def _check_namespace(objects: Sequence[_Object], workloads: Sequence[Workload]) -> Iterator[Finding]:
    namespace = workloads[0].namespace
    try:
        ranges = [msgspec.convert(spec, LimitRangeSpec) for _, spec in _list_specs(objects, "LimitRange")]
        limits = tuple(item for spec in ranges for item in spec.limits or ())
        defaults = Defaults(inject=True, proxies="both")
        injection = Injection(image="", servers="", replaces=MESHES, defaults=defaults, limit_ranges=limits)
        pods = [item._replace(raw=admit(item.raw, injection, namespace)[0] or item.raw) for item in workloads]
        for pod in pods:
            yield from _check_ranges(pod, limits)
        for name, spec in _list_specs(objects, "HorizontalPodAutoscaler"):
            target = f"{spec['scaleTargetRef']['kind']} {namespace.name}/{spec['scaleTargetRef']['name']}"
            yield from (found for pod in pods if pod.subject == target for found in _check_autoscaler(name, spec, pod))
        for name, spec in _list_specs(objects, "ResourceQuota"):
            if not spec.get("scopes") and not spec.get("scopeSelector"):
                yield from _check_quota(f"ResourceQuota {namespace.name}/{name}", spec.get("hard") or {}, pods)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        text = f"has an autoscaler, a quota or a LimitRange that cannot be read: {error}"
        yield Finding(UNKNOWN, f"Namespace {namespace.name}", text)


def _list_specs(objects: Sequence[_Object], kind: str) -> list[tuple[str, Any]]:
    return [(item["metadata"]["name"], item.get("spec") or {}) for item in objects if item.get("kind") == kind]


def _list_injected(pod: Workload) -> dict[str, dict[str, float]]:
    """Return the amounts of lictor's containers, by their names."""
    containers = filter(is_injected, pod.raw["spec"].get("initContainers", ()))
    return {item["name"]: pod_amounts({"containers": [item]}) for item in containers}


def _check_ranges(pod: Workload, limits: Sequence[LimitRangeItem]) -> Iterator[Finding]:
    """Check what the injection does not fit: annotated values, and the Pod's totals."""
    parts = {"Container": _list_injected(pod), "Pod": {"the Pod": pod_amounts(pod.raw["spec"])}}
    for item in limits:
        for part, amounts in parts.get(item.type, {}).items():
            for name in RESOURCES:
                request, limit = amounts.get(f"requests.{name}", 0), amounts.get(f"limits.{name}", 0)
                ratio = item.max_limit_request_ratio.get(name)
                violations = {
                    "min": item.type == "Container" and request < parse_amount(name, item.min.get(name, 0)),
                    "max": name in item.max and limit > parse_amount(name, item.max[name]),
                    "maxLimitRequestRatio": ratio and limit * 1000 > request * parse_amount("cpu", ratio),
                }
                for field in filter(violations.get, violations):
                    sizes = f"requests {format_amount(name, request)} and is limited to {format_amount(name, limit)}"
                    text = f"a LimitRange's {field}.{name} refuses its Pods: with lictor, {part} {sizes}"
                    yield Finding(MUST, pod.subject, text, _ADVICE)


def _check_autoscaler(name: str, spec: _Object, pod: Workload) -> Iterator[Finding]:
    metrics = [item["resource"] for item in spec.get("metrics") or () if item["type"] == "Resource"]
    resources = [item["name"] for item in metrics] if spec.get("metrics") else ["cpu"]
    proxy = _list_injected(pod).get(SIDECAR, {})
    for resource in resources:
        if request := proxy.get(f"requests.{resource}"):
            text = (
                f"the autoscaler {name} counts the {resource} of lictor's proxy, "
                f"which requests {format_amount(resource, request)}, in place of the old proxy's"
            )
            yield Finding(DIFFERS, pod.subject, text, "Check its target, or use a ContainerResource metric.")


def _check_quota(subject: str, hard: _Object, pods: Sequence[Workload]) -> Iterator[Finding]:
    for name, quantity in hard.items():
        key = f"requests.{name}" if name in RESOURCES else name
        if key in DEFAULT_RESOURCES:
            total = sum(pod.replicas * pod_amounts(pod.raw["spec"]).get(key, 0) for pod in pods)
            if total > parse_amount(key, quantity):
                names = ", ".join(pod.subject for pod in pods)
                text = f"allows {quantity} of {name}, but with lictor these need {format_amount(key, total)}: {names}"
                yield Finding(MUST, subject, text, _ADVICE)
