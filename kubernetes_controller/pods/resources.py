"""The requests and limits of the containers that the injection adds. Pure.

Autoscalers and quotas need them on every container. Amounts have the keys of a ResourceQuota, such as `limits.cpu`.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any

from kubernetes_controller.client.objects import LimitRangeItem

Amounts = Mapping[str, float]
"""Millicores and bytes; a missing request is 0, and a missing limit is none."""

RESOURCES = ("cpu", "memory")
DEFAULT_RESOURCES = {"requests.cpu": "100m", "requests.memory": "128Mi", "limits.cpu": "2", "limits.memory": "1Gi"}
"""A sidecar's, as in Istio."""
GATEWAY_RESOURCES = {"requests": {"cpu": "100m", "memory": "100Mi"}}
QUANTITY = r"\+?([0-9]{1,64}(?:\.[0-9]{0,64})?|\.[0-9]{1,64})(?:([numkMGTPE]|[KMGTPE]i)|[eE]([+-]?[0-9]{1,2}))?"
_MI = 1 << 20
_LIMIT_RANGER = "kubernetes.io/limit-ranger"
"""The API server's annotation, such as `LimitRanger plugin set: cpu, memory limit for container app`."""
_DEFAULTED = re.compile(r"[:;,] (cpu|memory)[, ]")
_NARROW_LIMITS = {"cpu": 500, "memory": 256 * _MI}
"""Where request and limit must be close, the usual limit would reserve too much, and the usual request starve Envoy."""
_INIT_MINIMUM = {"requests.cpu": 10, "requests.memory": 16 * _MI, "limits.cpu": 100, "limits.memory": 128 * _MI}
"""What our init containers get even if the Pod's own containers have less."""


def parse_amount(key: str, quantity: object) -> int:
    """Return the millicores or bytes of a quantity in Kubernetes' notation, by its key. Raises ValueError."""
    return math.ceil(_parse_quantity(quantity) * (1000 if key.endswith("cpu") else 1))


def _parse_quantity(quantity: object) -> Decimal:
    match = re.fullmatch(QUANTITY, str(quantity))
    if match is None:
        raise ValueError(f"{str(quantity)[:64]!r} is not an amount such as 100m or 64Mi")
    number, suffix, exponent = match.groups("")
    if suffix.endswith("i"):
        return Decimal(number) * (1024 << 10 * "KMGTPE".index(suffix[0]))
    return Decimal(number).scaleb(3 * "num kMGTPE".index(suffix) - 9 if suffix else int(exponent or 0))


def format_amount(key: str, amount: float) -> str:
    """Return millicores or bytes in Kubernetes' notation."""
    number = int(amount)
    if key.endswith("cpu"):
        return f"{number}m" if number % 1000 else str(number // 1000)
    return f"{number // _MI}Mi" if number and not number % _MI else str(number)


def parse_resources(changes: Iterable[str]) -> dict[str, str]:
    """Return the defaults with changes such as `limits.cpu=1`; `limits.cpu=` removes one. Raises ValueError."""
    resources = dict(DEFAULT_RESOURCES)
    for change in changes:
        key, equals, quantity = change.partition("=")
        if key not in DEFAULT_RESOURCES or not equals:
            raise ValueError(f"{change[:64]!r} must be NAME=AMOUNT, with one of {', '.join(DEFAULT_RESOURCES)}")
        _parse_quantity(quantity or 0)
        resources[key] = quantity
    return {key: quantity for key, quantity in resources.items() if quantity}


def _compose_resources(amounts: Amounts) -> dict[str, dict[str, str]]:
    """Return the `resources` of a container."""
    resources: dict[str, dict[str, str]] = {}
    for key, amount in amounts.items():
        bound, _, name = key.partition(".")
        resources.setdefault(bound, {})[name] = format_amount(key, amount)
    return resources


def _read_amounts(holder: Mapping[str, Any]) -> dict[str, float]:
    """Return the amounts in the `resources` of a container or a Pod. Raises ValueError."""
    resources = holder.get("resources") or {}
    found = {key: (resources.get(key.split(".")[0]) or {}).get(key.split(".")[1]) for key in DEFAULT_RESOURCES}
    return {key: parse_amount(key, quantity) for key, quantity in found.items() if quantity is not None}


def _with_requests(amounts: Amounts) -> dict[str, float]:
    """Add the requests that Kubernetes takes from the limits."""
    return {**{key.replace("limits", "requests"): amount for key, amount in amounts.items()}, **amounts}


def _list_containers(spec: Mapping[str, Any]) -> list[tuple[Any, bool]]:
    """Return the containers in the order of their start, each with whether it keeps running."""
    init_containers = [(item, item.get("restartPolicy") == "Always") for item in spec.get("initContainers") or ()]
    return [*init_containers, *((item, True) for item in spec.get("containers") or ())]


def pod_amounts(spec: Mapping[str, Any]) -> dict[str, float]:
    """Return a Pod's effective amounts, as the scheduler and quotas count them. Raises ValueError."""
    running: dict[str, float] = {}
    peak: dict[str, float] = {}
    for container, keeps_running in _list_containers(spec):
        for key, amount in _with_requests(_read_amounts(container)).items():
            peak[key] = max(peak.get(key, 0), running.get(key, 0) + amount)
            running[key] = running.get(key, 0) + amount * keeps_running
    return {**_with_requests(_read_amounts(spec)), **peak, **_read_amounts(spec)}


def _is_guaranteed(spec: Mapping[str, Any]) -> bool:
    own = (_with_requests(_read_amounts(container)) for container, _ in _list_containers(spec))
    parts = [pod_amounts(spec)] if _read_amounts(spec) else list(own)
    pairs = [(part.get(f"requests.{name}"), part.get(f"limits.{name}")) for part in parts for name in RESOURCES]
    return bool(pairs) and all(limit and request == limit for request, limit in pairs)


def _has_default_amounts(pod: Mapping[str, Any]) -> bool:
    """Return whether a LimitRange has filled in CPU or memory. Such a Pod is Guaranteed by nobody's choice."""
    record = ((pod.get("metadata") or {}).get("annotations") or {}).get(_LIMIT_RANGER, "")
    return _DEFAULTED.search(record) is not None


def _fit(wanted: Amounts, fixed: Amounts, ranges: Sequence[LimitRangeItem]) -> dict[str, float]:
    """Return valid amounts near the `wanted` ones within the ranges; those that are `fixed` override both."""
    result: dict[str, float] = {}
    for name in RESOURCES:
        request_key, limit_key = f"requests.{name}", f"limits.{name}"
        low = max((parse_amount(name, item.min[name]) for item in ranges if name in item.min), default=0)
        high = min((parse_amount(name, item.max[name]) for item in ranges if name in item.max), default=math.inf)
        request = fixed.get(request_key, min(max(wanted.get(request_key, 0), low), high))
        # Kubernetes would add a range's default limit, even if that is below the request.
        default = min((parse_amount(name, item.default[name]) for item in ranges if name in item.default), default=high)
        limit = min(max(wanted.get(limit_key) or default, request), high)
        if ratios := [item.max_limit_request_ratio[name] for item in ranges if name in item.max_limit_request_ratio]:
            ratio = max(1.0, float(min(map(_parse_quantity, ratios))))
            limit = min(limit, max(int(request * ratio), 0 if fixed.get(request_key) else _NARROW_LIMITS[name]))
            request = fixed.get(request_key, max(request, math.ceil((fixed.get(limit_key) or limit) / ratio)))
        limit = fixed.get(limit_key, limit) or math.inf
        request = fixed.get(request_key, min(request, limit))
        if request or request_key in wanted or request_key in fixed:
            result[request_key] = request
        if limit < math.inf:
            result[limit_key] = max(limit, request)
    return result


def add_resources(
    spec: dict[str, Any],
    pod: Mapping[str, Any],
    defaults: Mapping[str, str],
    annotated: Amounts,
    ranges: Sequence[LimitRangeItem],
) -> None:
    """Set the resources of the containers that `spec` has and the original `pod` lacks. Raises ValueError."""
    original = pod.get("spec") or {}
    ranges = [item for item in ranges if item.type == "Container"]
    # As a limit, a request that is meant to be small would starve the proxy.
    requests = (key for key in annotated if key.replace("requests", "limits") not in annotated)
    is_small = any(annotated[key] < parse_amount(key, DEFAULT_RESOURCES[key]) for key in requests)
    if _is_guaranteed(original) and not _has_default_amounts(pod) and not is_small:
        ranges.append(LimitRangeItem(max_limit_request_ratio=dict.fromkeys(RESOURCES, 1)))
    proxy = _with_requests(_fit({key: parse_amount(key, text) for key, text in defaults.items()}, annotated, ranges))
    # Init containers that need no more than the Pod's own containers add nothing to its effective amounts.
    own = pod_amounts(original)
    init = {key: min(amount, max(own.get(key, 0), _INIT_MINIMUM[key])) for key, amount in proxy.items()}
    init = _fit(init | {key: proxy[key] for key in proxy if key.startswith("limits") and key not in own}, {}, ranges)
    names = {container.get("name") for container, _ in _list_containers(original)}
    added = [item for item in _list_containers(spec) if item[0].get("name") not in names]
    for container, is_proxy in added:
        container["resources"] = _compose_resources(proxy if is_proxy else init)
        if is_proxy and "limits.cpu" in proxy and not any(x.startswith("--concurrency") for x in container["args"]):
            # Envoy would start a thread for each core of the node, and be throttled.
            separator = [] if "--" in container["args"] else ["--"]
            container["args"] += [*separator, "--concurrency", str(math.ceil(proxy["limits.cpu"] / 1000))]
    # The Pod's own `resources` must cover all its containers, so they grow by what is added.
    proxies = sum(is_proxy for _, is_proxy in added)
    for key in _with_requests(_read_amounts(original)):
        bound, _, name = key.partition(".")
        first, each = (part.get(key, part.get(f"requests.{name}", 0)) for part in (init, proxy))
        total = format_amount(key, max(own[key], first) + proxies * each)
        spec["resources"][bound] = {**(spec["resources"].get(bound) or {}), name: total}
