"""The requests and limits of injected containers."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kubernetes_controller.client.objects import LimitRangeItem
from kubernetes_controller.manifests.values import InvalidValue, Values
from kubernetes_controller.pods.container_names import SIDECAR
from kubernetes_controller.pods.injection import inject, proxy_container
from kubernetes_controller.pods.offline_injection import InjectError, inject_documents
from kubernetes_controller.pods.resources import parse_amount, parse_resources, pod_amounts
from tests.kubernetes_controller.pods.samples import INJECTION, pod

MI = 1 << 20
SMALL = {"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"cpu": "200m", "memory": "200Mi"}}
GUARANTEED = {"limits": {"cpu": "250m", "memory": "200Mi"}}


def injected(
    own: Any = None, whole: Any = None, changes: tuple[str, ...] = (), limits: Any = None, **annotations: str
) -> Any:
    asked = pod(connect_inject="true", transparent_proxy="true", **annotations)
    asked["spec"] = {"containers": [{"name": "web", "resources": own}], "resources": whole}
    ranges = (msgspec.convert(limits, LimitRangeItem),) if limits else ()
    result = inject(asked, msgspec.structs.replace(INJECTION, resources=parse_resources(changes), limit_ranges=ranges))
    assert result is not None
    return result["spec"]


def sidecar(spec: Any) -> Any:
    return next(item for item in spec["initContainers"] if item["name"] == SIDECAR)


def bounds(container: Any, name: str = "cpu") -> tuple[str | None, ...]:
    return tuple(container["resources"].get(bound, {}).get(name) for bound in ("requests", "limits"))


@pytest.mark.parametrize(("defaulted", "limit"), [("cpu, memory", "1024Mi"), ("ephemeral-storage", "256Mi")])
def test_the_defaults_of_a_limit_range_are_no_wish_to_be_guaranteed(defaulted: str, limit: str) -> None:
    asked = pod(connect_inject="true")
    record = f"LimitRanger plugin set: {defaulted} request for container web; {defaulted} limit for container web"
    asked["metadata"]["annotations"]["kubernetes.io/limit-ranger"] = record
    asked["spec"] = {"containers": [{"name": "web", "resources": GUARANTEED}]}
    assert bounds(sidecar(inject(asked, INJECTION)["spec"]), "memory")[1] == limit


@pytest.mark.parametrize(
    ("key", "quantity", "amount"),
    [
        ("cpu", "100m", 100),
        ("cpu", 0.5, 500),
        ("cpu", "1500u", 2),
        ("memory", "1.5Gi", 1536 * MI),
        ("memory", "2k", 2000),
        ("memory", "1.073741824e+09", 1024 * MI),
        ("memory", "1E", 10**18),
    ],
)
def test_quantities_are_read_as_kubernetes_does(key: str, quantity: object, amount: int) -> None:
    assert parse_amount(key, quantity) == amount


def test_a_sidecar_has_istios_defaults() -> None:
    proxy = sidecar(injected())
    assert (bounds(proxy), bounds(proxy, "memory")) == (("100m", "2"), ("128Mi", "1024Mi"))


@pytest.mark.parametrize(
    ("annotations", "expected", "threads"),
    [
        ({}, ("100m", "2"), "2"),
        ({"sidecar_proxy_cpu_request": "2500m"}, ("2500m", "2500m"), "3"),
        ({"sidecar_proxy_cpu_limit": "50m"}, ("50m", "50m"), "1"),
        ({"sidecar_proxy_cpu_request": "3", "sidecar_proxy_cpu_limit": "1"}, ("3", "3"), "3"),
        ({"sidecar_proxy_cpu_request": "0", "envoy_extra_args": "-l debug"}, ("0", "2"), "2"),
        ({"sidecar_proxy_cpu_limit": "0"}, ("100m", None), None),
        ({"sidecar_proxy_cpu_limit": "1K", "consul_envoy_proxy_concurrency": "7"}, ("100m", "2"), "7"),
    ],
)
def test_other_values_and_the_threads_adapt_to_annotations(annotations: Any, expected: Any, threads: Any) -> None:
    proxy = sidecar(injected(**annotations))
    arguments = proxy["args"]
    assert bounds(proxy) == expected
    assert arguments.count("--") == arguments.count("--concurrency") == bool(threads)
    assert not threads or arguments[-2:] == ["--concurrency", threads]


def test_defaults_can_be_changed_and_removed() -> None:
    spec = injected(changes=("limits.cpu=", "requests.memory=64Mi"))
    assert (bounds(sidecar(spec)), bounds(sidecar(spec), "memory")) == (("100m", None), ("64Mi", "1024Mi"))
    spec = injected(changes=("limits.cpu=", "limits.memory=", "requests.cpu=", "requests.memory="))
    assert [item["resources"] for item in spec["initContainers"]] == [{}, {}, {}]


def test_init_containers_add_nothing_to_the_pods_totals() -> None:
    expected = {"requests.cpu": 120, "requests.memory": 160 * MI, "limits.cpu": 2200, "limits.memory": 1224 * MI}
    assert pod_amounts(injected(SMALL)) == expected


@pytest.mark.parametrize(
    ("options", "cpu"),
    [
        ({}, "500m"),
        ({"sidecar_proxy_cpu_request": "200m"}, "200m"),
        ({"sidecar_proxy_cpu_limit": "1"}, "1"),
        ({"changes": ("limits.cpu=", "requests.cpu=")}, "500m"),
        ({"changes": ("requests.cpu=1",)}, "1"),
    ],
)
def test_a_guaranteed_pod_stays_guaranteed(options: Any, cpu: str) -> None:
    spec = injected(GUARANTEED, **options)
    assert (bounds(sidecar(spec)), bounds(sidecar(spec), "memory")) == ((cpu, cpu), ("256Mi", "256Mi"))
    assert all(item["resources"]["requests"] == item["resources"]["limits"] for item in spec["initContainers"])


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({"max": {"cpu": 1}}, [("20m", "200m"), ("100m", "1")]),
        ({"max": {"cpu": "50m"}}, [("20m", "50m"), ("50m", "50m")]),
        ({"min": {"cpu": "300m"}}, [("300m", "300m"), ("300m", "2")]),
        ({"maxLimitRequestRatio": {"cpu": "10"}}, [("20m", "200m"), ("100m", "1")]),
        ({"maxLimitRequestRatio": {"cpu": "3"}}, [("67m", "200m"), ("167m", "500m")]),
        ({"type": "Pod", "max": {"cpu": 1}}, [("20m", "200m"), ("100m", "2")]),
    ],
)
def test_the_defaults_fit_a_limit_range(limits: Any, expected: Any) -> None:
    assert [bounds(item) for item in injected(SMALL, limits=limits)["initContainers"][:2]] == expected


def test_the_default_limit_of_a_range_does_not_undercut_the_request() -> None:
    assert bounds(sidecar(injected(changes=("limits.cpu=",), limits={"default": {"cpu": "50m"}}))) == ("100m", "100m")


def test_the_resources_of_a_whole_pod_grow_by_the_proxys() -> None:
    spec = injected(whole={"requests": {"cpu": "20m"}, "limits": {"cpu": "1", "hugepages-2Mi": "2Mi"}})
    assert spec["resources"] == {"requests": {"cpu": "120m"}, "limits": {"cpu": "3", "hugepages-2Mi": "2Mi"}}
    grown = {"cpu": "750m", "memory": "456Mi"}
    assert injected(whole=GUARANTEED)["resources"] == {"requests": grown, "limits": grown}


def test_gateways_have_requests() -> None:
    assert proxy_container(INJECTION)["resources"]["requests"].keys() == {"cpu", "memory"}


@pytest.mark.parametrize("change", ["cpu=1", "limits.cpu", "limits.memory=1GB", "limits.cpu=-1"])
def test_an_invalid_default_is_refused(change: str) -> None:
    with pytest.raises(InvalidValue, match="-proxy-resource: '"):
        Values(proxy_resources=(change,)).validate()


def test_an_invalid_quantity_in_a_manifest_is_reported() -> None:
    asked = pod(connect_inject="true") | {"kind": "Pod"}
    asked["spec"]["containers"][0]["resources"] = {"limits": {"cpu": "much"}}
    with pytest.raises(InjectError, match="'much' is not an amount"):
        inject_documents([msgspec.json.encode(asked).decode()], INJECTION)
