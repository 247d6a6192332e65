"""The labels and annotations by which Pods ask Istio and Linkerd for a proxy, and the signs of these meshes. Pure."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kubernetes_controller.client.objects import Metadata

ISTIO, LINKERD = MESHES = "istio", "linkerd"
SIDECAR, AMBIENT, OFF = "sidecar", "ambient", "off"
ISTIO_INJECTION, ISTIO_REVISION = "istio-injection", "istio.io/rev"
ISTIO_INJECT, ISTIO_MODE = "sidecar.istio.io/inject", "istio.io/dataplane-mode"
LINKERD_INJECT = "linkerd.io/inject"
USUAL_SWITCH = {ISTIO: f"the label {ISTIO_INJECTION}=enabled", LINKERD: f"the annotation {LINKERD_INJECT}=enabled"}
_PROXY_CONTAINERS = {"istio-proxy": ISTIO, "linkerd-proxy": LINKERD}
_INJECTORS = {"istio-sidecar-injector": ISTIO, "istio-revision-tag-": ISTIO, "linkerd-proxy-injector": LINKERD}
"""How the names of their MutatingWebhookConfigurations begin."""
_ISTIO_TRUE = ("y", "yes", "true", "on")


class Switch(NamedTuple):
    """A label or annotation that decides whether a Pod is in a mesh: `mode` is SIDECAR, AMBIENT or OFF."""

    mesh: str
    mode: str
    text: str
    """What people wrote, such as `the label istio-injection=enabled`."""
    is_on_pod: bool

    def __str__(self) -> str:
        return self.text if self.is_on_pod else f"{self.text} of its namespace"


def find_switches(pod: Metadata, namespace: Metadata) -> list[Switch]:
    """Return the deciding switch of each mesh that has one for a Pod."""
    sidecar, ambient = next(_istio_sidecar(pod, namespace), None), next(_istio_ambient(pod, namespace), None)
    istio = sidecar if ambient is None or (sidecar is not None and sidecar.mode == SIDECAR) else ambient
    return [switch for switch in (istio, next(_linkerd(pod, namespace), None)) if switch is not None]


def _istio_sidecar(pod: Metadata, namespace: Metadata) -> Iterator[Switch]:
    """Yield Istio's switches for sidecars, the strongest first."""

    def switch(kind: str, key: str, value: str, is_on: bool, is_on_pod: bool) -> Switch:
        return Switch(ISTIO, SIDECAR if is_on else OFF, f"the {kind} {key}={value[:63]}", is_on_pod)

    injection = namespace.labels.get(ISTIO_INJECTION, "")
    own = [
        switch(kind, ISTIO_INJECT, value, value.lower() in _ISTIO_TRUE, True)
        for kind, values in (("label", pod.labels), ("annotation", pod.annotations))
        if (value := values.get(ISTIO_INJECT, ""))
    ]
    if own and own[0].mode == OFF:
        yield own[0]
    if injection:
        yield switch("label", ISTIO_INJECTION, injection, injection == "enabled", False)
    yield from own
    for about in (namespace, pod):
        if revision := about.labels.get(ISTIO_REVISION, ""):
            yield switch("label", ISTIO_REVISION, revision, True, about is pod)


def _istio_ambient(pod: Metadata, namespace: Metadata) -> Iterator[Switch]:
    for about in (pod, namespace):
        if (mode := about.labels.get(ISTIO_MODE)) in (AMBIENT, "none"):
            yield Switch(ISTIO, AMBIENT if mode == AMBIENT else OFF, f"the label {ISTIO_MODE}={mode}", about is pod)


def _linkerd(pod: Metadata, namespace: Metadata) -> Iterator[Switch]:
    for about in (pod, namespace):
        if (value := about.annotations.get(LINKERD_INJECT)) in ("enabled", "ingress", "disabled"):
            mode = OFF if value == "disabled" else SIDECAR
            yield Switch(LINKERD, mode, f"the annotation {LINKERD_INJECT}={value}", about is pod)


def mesh_of_proxy(containers: Iterable[str]) -> str:
    """Return the mesh whose proxy is among a Pod's containers; "" if there is none."""
    return next((_PROXY_CONTAINERS[name] for name in containers if name in _PROXY_CONTAINERS), "")


def running_meshes(webhooks: Iterable[str]) -> frozenset[str]:
    """Return the meshes that still inject proxies, given the names of all MutatingWebhookConfigurations."""
    return frozenset(mesh for name in webhooks for prefix, mesh in _INJECTORS.items() if name.startswith(prefix))
