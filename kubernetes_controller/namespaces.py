"""Which namespace of lictor has the services and entries of a Kubernetes namespace. Pure."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from model.namespaces import stored


class Mirroring(NamedTuple):
    """The installation's settings, which mean what consul-k8s' `connectInject.consulNamespaces` mean."""

    is_enabled: bool = False
    prefix: str = ""
    destination: str = ""
    """The namespace of everything that is not mirrored, in stored form."""


class NamespaceMap:
    """Maps Kubernetes namespaces to lictor's."""

    def __init__(
        self, mirroring: Mirroring = Mirroring(), labels_of: Callable[[str], Mapping[str, str]] = lambda name: {}
    ) -> None:
        """`labels_of` returns the labels of a Kubernetes namespace."""
        self.mirroring = mirroring
        self._labels_of = labels_of

    def is_mirrored(self, namespace: str) -> bool:
        """Return whether a Kubernetes namespace has a namespace to itself."""
        return self.mirroring.is_enabled

    def target(self, namespace: str) -> str:
        """Return lictor's namespace for a Kubernetes namespace, in stored form."""
        if self.is_mirrored(namespace):
            return stored(self.mirroring.prefix + namespace)
        return self.mirroring.destination
