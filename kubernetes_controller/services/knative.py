"""Knative's Services as services behind a terminating gateway. Pure.

Knative's own gateway routes by the host `NAME.NAMESPACE.svc.cluster.local`. So that name is the service's address in
the catalog, and a terminating gateway puts it into each request.
"""

from collections.abc import Container, Iterable, Iterator
from typing import Any

from kubernetes_controller.annotation_names import IGNORE, PREFIX
from kubernetes_controller.client.objects import Service
from mesh.documents.consul import GROUP
from model.go.booleans import parse_boolean

ROUTE = "serving.knative.dev/route"
REVISION = "serving.knative.dev/revision"
"""Labels of the Services that Knative creates; it copies the annotations of its own Service to that of the route."""
PORT = 80
_SPECS = {"ServiceDefaults": {"protocol": "http"}, "ServiceResolver": {"requestTimeout": "600s"}}
"""The timeout is Knative's maximum, so that its own one applies, also to a start."""


def is_exposed_route(service: Service) -> bool:
    """Return whether a Service stands for a route of Knative that asks to be in the catalog."""
    labels = service.metadata.labels
    is_route = ROUTE in labels and REVISION not in labels and labels.get(IGNORE) != "true"
    return is_route and parse_boolean(service.metadata.annotations.get(f"{PREFIX}service-sync", "")) is True


def route_documents(services: Iterable[Service], written: Container[tuple[str, ...]]) -> Iterator[dict[str, Any]]:
    """Yield the documents for the routes, except those that users have `written`: by group, kind, namespace, name."""
    for service in filter(is_exposed_route, services):
        namespace, name = service.metadata.key
        about = {"name": name, "namespace": namespace, "creationTimestamp": service.metadata.creation_timestamp}
        for kind, spec in _SPECS.items():
            if (GROUP, kind, namespace, name) not in written:
                yield {"apiVersion": f"{GROUP}/v1alpha1", "kind": kind, "metadata": about, "spec": dict(spec)}
