"""The custom resource definitions whose documents become configuration entries or peerings."""

from collections.abc import Iterator

import msgspec

from kubernetes_controller.client.objects import Metadata
from mesh.documents import consul
from mesh.documents.istio import security, services
from mesh.documents.translation import TRANSLATORS

CONDITION_GROUPS = (consul.GROUP, services.GROUP, security.GROUP, "telemetry.istio.io", "extensions.istio.io")
"""Groups whose documents are all for the mesh, and have conditions in their status."""
_LINKERD = ("linkerd.io", "policy.linkerd.io")
ACCEPTOR, DIALER = "PeeringAcceptor", "PeeringDialer"
PEERING_KINDS = (ACCEPTOR, DIALER)


class _ApiStruct(msgspec.Struct, rename="camel", frozen=True):
    pass


class KindNames(_ApiStruct, frozen=True):
    """The names of a kind."""

    kind: str
    plural: str


class Version(_ApiStruct, frozen=True):
    """A version of a kind."""

    name: str
    served: bool = True
    storage: bool = False


class DefinitionSpec(_ApiStruct, frozen=True):
    """The fields of a definition's spec that are read."""

    group: str
    names: KindNames
    versions: list[Version]


class Definition(_ApiStruct, frozen=True):
    """A CustomResourceDefinition."""

    metadata: Metadata
    spec: DefinitionSpec

    @property
    def path(self) -> str:
        """Where all objects of the kind are listed; "" when no version is served."""
        served = sorted(
            (version for version in self.spec.versions if version.served), key=lambda version: not version.storage
        )
        return f"/apis/{self.spec.group}/{served[0].name}/{self.spec.names.plural}" if served else ""

    @property
    def has_effect(self) -> bool:
        """Whether documents of this kind produce entries or peerings."""
        group, kind = self.spec.group, self.spec.names.kind
        return (group, kind) in TRANSLATORS or (group == consul.GROUP and kind in PEERING_KINDS)

    @property
    def is_watched(self) -> bool:
        """Whether its documents are read."""
        return is_watched(self.spec.group, self.spec.names.kind)


def is_watched(group: str, kind: str) -> bool:
    """Return whether a kind has an effect, or its documents need a notice that it has none."""
    return (group, kind) in TRANSLATORS or group in (*CONDITION_GROUPS, *_LINKERD)


def api_groups() -> Iterator[str]:
    """Return the API groups whose documents are read."""
    return iter(dict.fromkeys((*(group for group, _ in TRANSLATORS if "." in group), *CONDITION_GROUPS, *_LINKERD)))
