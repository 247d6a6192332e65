"""Names the small differences that remain where lictor follows a document of Istio or Linkerd in full. Pure."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from agent.cli.commands.migrate.findings import DIFFERS, Finding
from kubernetes_controller.client.objects import Metadata
from mesh.documents.istio.security import DRY_RUN, GROUP
from mesh.documents.names import ISTIO_ROOT
from mesh.entries.jwt_providers import CLOCK_SKEW

_ADDONS = ("prometheus", "grafana", "kiali")
_RETRIES = ("retry.linkerd.io/http", "retry.linkerd.io/grpc")


class _Object(NamedTuple):
    group: str
    kind: str
    about: Metadata
    spec: Mapping[str, Any]

    def has_item(self, field: str, key: str, value: object) -> bool:
        """Return whether a list in the `spec` has an object with a value."""
        items = self.spec.get(field)
        return isinstance(items, list) and any(isinstance(item, dict) and item.get(key) == value for item in items)


class _Difference(NamedTuple):
    concerns: Callable[[_Object], bool]
    text: str
    advice: str = ""


def _only_observes(item: _Object) -> bool:
    return item.group == GROUP and (item.about.annotations.get(DRY_RUN) == "true" or item.spec.get("action") == "AUDIT")


def _reads_istio_metrics(item: _Object) -> bool:
    is_addon = item.kind == "Deployment" and item.about.namespace == ISTIO_ROOT and item.about.name in _ADDONS
    return is_addon or (item.kind == "Telemetry" and "metrics" in item.spec)


def _retries(item: _Object) -> bool:
    is_profile = item.kind == "ServiceProfile" and item.has_item("routes", "isRetryable", True)
    return is_profile or not item.about.annotations.keys().isdisjoint(_RETRIES)


_DIFFERENCES = (
    _Difference(
        lambda item: item.kind == "RequestAuthentication",
        f"accepts tokens that are up to {CLOCK_SKEW} seconds out of date, where Istio allows 60",
    ),
    _Difference(
        lambda item: item.kind == "PeerAuthentication",
        "x-forwarded-client-cert has two URIs of a caller: that of its service, then the one that Istio has",
    ),
    _Difference(
        lambda item: item.group == GROUP and item.spec.get("action") == "CUSTOM",
        "the authorizer sees lictor's identity of the caller as source.principal, not its service account",
        "Adapt the rules of the authorizer that read it.",
    ),
    _Difference(_only_observes, "its matches have other names in logs and metrics than in Istio"),
    _Difference(
        _reads_istio_metrics,
        'metrics count a TCP connection only when it ends, and name the calling workload only with reporter="source"',
        "Choose that reporter in Istio's dashboards.",
    ),
    _Difference(
        lambda item: item.kind == "Kiali" or (item.kind, item.about.name) == ("Deployment", "kiali"),
        "expects istiod and the container istio-proxy, and lictor has neither",
        "lictor's web UI shows the graph of calls.",
    ),
    _Difference(_retries, "requests with a body over 64 KiB are retried, too"),
    _Difference(
        lambda item: item.kind in ("HTTPRoute", "GRPCRoute") and item.has_item("parentRefs", "kind", "Server"),
        "a request that no route of its Server matches gets 403, not 404",
    ),
)


def check_known_differences(objects: Sequence[tuple[Mapping[str, Any], Metadata]]) -> Iterator[Finding]:
    """Yield one finding for each difference, however many of the objects it concerns."""
    items = [
        _Object(str(raw["apiVersion"]).rpartition("/")[0], str(raw.get("kind")), about, spec)
        for raw, about in objects
        if isinstance(spec := raw.get("spec"), dict)
    ]
    for concerns, text, advice in _DIFFERENCES:
        names = [
            f"{item.kind} {item.about.namespace or 'default'}/{item.about.name}" for item in items if concerns(item)
        ]
        if names:
            yield Finding(DIFFERS, names[0] + (f" and {len(names) - 1} more" if len(names) > 1 else ""), text, advice)
