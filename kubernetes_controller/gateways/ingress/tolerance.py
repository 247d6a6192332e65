"""Keeps an upgrade from closing the Ingresses that 0.8 or earlier served despite annotations that it did not know.

The gateway's Service records them once. An annotation that is added later, or one of a new Ingress, is not among them.
"""

import hashlib
from collections.abc import Iterable

from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.ingress.annotations import UNCERTAIN, find_effects
from kubernetes_controller.gateways.objects import Key

TOLERATED = "lictor.io/tolerated-annotations"
"""An annotation of our Services: a `digest` for each such annotation. Those from before 0.9 lack it."""


def digest(ingress: Key, name: str) -> str:
    """Return a short text that stands for an annotation of an Ingress: Kubernetes limits the size of the record."""
    return hashlib.sha256(f"{'/'.join(ingress)} {name}".encode()).hexdigest()[:10]


def find_tolerated(ingresses: Iterable[Resource], service: Service | None) -> frozenset[str]:
    """Return the digests of the unknown annotations that close nothing; `service` is that of the class's gateway."""
    if service is None:
        return frozenset()
    if TOLERATED in service.metadata.annotations:
        return frozenset(service.metadata.annotations[TOLERATED].split())
    return frozenset(
        digest(ingress.metadata.key, name)
        for ingress in ingresses
        for name, effect in find_effects(ingress.metadata.annotations).items()
        if effect in UNCERTAIN
    )
